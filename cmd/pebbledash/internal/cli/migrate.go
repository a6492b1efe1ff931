package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/display"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/subcommand"
	"github.com/pebbledash/pebbledash/gateway/migrate"
	"github.com/pebbledash/pebbledash/pkg/bytesize"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/member"
)

// snapshotFiles matches the files in --work-dir that hold snapshots of the old cluster.
const snapshotFiles = "pebbledash-migrate-*.db*"

// leftoverHint tells the user which files to delete after abandoning a migration.
const leftoverHint = "delete any files " + snapshotFiles + " in --work-dir, because they hold the old cluster's data"

// migrateFlags are the flags of "migrate" and its subcommands.
type migrateFlags struct {
	from       sideFlags
	to         destinationFlags
	resources  resourceFlags
	workDir    string
	force      bool
	allowsOpen bool
}

func (f *migrateFlags) add(fs *pflag.FlagSet) {
	f.from.add(fs, "from", "the cluster to migrate")
	f.to.add(fs)
	f.resources.add(fs)
	fs.BoolVar(&f.allowsOpen, "allow-open-destination", false, "Copy into a cluster that other machines can read without a certificate or a login, "+
		"although the old one demands one.")
	fs.StringVar(&f.workDir, "work-dir", ".", "Directory for temporary files: the old cluster's snapshot, and changes "+
		"that arrive during the copy. An interrupted command can leave a snapshot there ("+snapshotFiles+"). "+
		"The next run uses or deletes it.")
}

func (f *migrateFlags) config(cmd *cobra.Command, environ []string) (cfg migrate.Config, show *migrateProgress, err error) {
	show = &migrateProgress{line: display.NewLiveLine(cmd.ErrOrStderr()), clock: clock.Real{}}
	cfg = migrate.Config{AllowsOpenDestination: f.allowsOpen, WorkDir: f.workDir, Clock: clock.Real{}, Report: show.report, OnRetry: show.retrying}
	if environ, err = f.completeSource(cmd, environ); err != nil {
		return cfg, show, err
	}
	if cfg.From, err = f.from.endpoint(); err != nil {
		return cfg, show, err
	}
	if cfg.To, err = f.to.endpoint(cmd, environ); err != nil {
		return cfg, show, err
	}
	if err := f.resources.apply(cmd.Flags(), &f.from, &cfg); err != nil {
		return cfg, show, subcommand.UsageError{Err: err}
	}
	return cfg, show, os.MkdirAll(f.workDir, 0o700)
}

// newMigrateCommand returns the command "migrate".
func newMigrateCommand(environ []string) *cobra.Command {
	cmd := subcommand.New("migrate", "Move a running etcd or Pebbledash, or single resources of it, into a running Pebbledash")
	cmd.Long = `Copies a live cluster into an empty, running Pebbledash cluster and keeps the copy in
sync. It copies all keys with their revisions, the history since the last compaction,
leases and users. It runs until you stop it. Run it again to continue.

The new cluster is at --to, or at etcdctl's flags and variables, or else on this machine. If
$ETCDCTL_ENDPOINTS is in --from, the variables describe the old cluster instead.

With --from-overrides it merges the etcds that kube-apiserver uses for single resources.
With --resources it moves only those resources, and the new cluster may already serve others.

When it reports "in step", stop the clients that write to the old cluster, run
"pebbledash migrate finish" with the same flags, and point the clients to the new cluster.`
	cmd.Args = subcommand.NoArguments
	var f migrateFlags
	f.add(cmd.Flags())
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		cfg, show, err := f.config(cmd, environ)
		if err != nil {
			return err
		}
		show.hint = "stop the clients that write to the old cluster, then run pebbledash migrate finish with the same flags"
		err = migrate.Run(cmd.Context(), cfg)
		show.end()
		if cmd.Context().Err() != nil {
			_, err = fmt.Fprintln(cmd.OutOrStdout(), "stopped; the migration is not finished: run the same command to continue\n"+
				"if you give up instead, "+leftoverHint)
		}
		if (errors.Is(err, migrate.ErrFinished) && show.wasInStep) || errors.Is(err, migrate.ErrTakenOver) {
			_, err = fmt.Fprintln(cmd.OutOrStdout(), err)
		}
		return err
	}
	cmd.AddCommand(newMigrateFinish(environ), newMigrateStatus(environ), newMigrateAbort(environ))
	return cmd
}

func newMigrateFinish(environ []string) *cobra.Command {
	cmd := subcommand.New("finish", "Compare the two clusters, and end the migration")
	cmd.Long = `Waits until the new cluster has received every change from the old cluster. Then it compares all
key versions and leases, copies the users, and ends the migration. After that, the new cluster
accepts writes. With --from-overrides or --resources it compares the keys of those resources, and
copies what is missing. It prints the flags for kube-apiserver. If it is interrupted, run it again.

The command fails if the old cluster still receives writes; expiring leases do not count as writes.
It also fails if the data uses more than 90% of any quota in the new cluster.`
	cmd.Args = subcommand.NoArguments
	var f migrateFlags
	f.add(cmd.Flags())
	cmd.Flags().BoolVar(&f.force, "force", false, "Finish even if the old cluster is still receiving writes. Writes "+
		"that have not been copied yet are lost.")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		cfg, show, err := f.config(cmd, environ)
		if err != nil {
			return err
		}
		printAdmitted(cmd.Context(), cmd.ErrOrStderr(), cfg.To)
		done, err := migrate.Finish(cmd.Context(), cfg, f.force)
		show.end()
		if err != nil {
			return err
		}
		if cfg.OnlyResources {
			err = printOverrides(cmd.Context(), cmd.OutOrStdout(), cfg, done)
		} else {
			err = printFinished(cmd, cfg, done)
		}
		if done.LostRevisions > 0 {
			err = errors.Join(err, fmt.Errorf("the old cluster received writes after the final comparison; "+
				"these writes are missing from the new cluster (revisions lost: %d)", done.LostRevisions))
		}
		if done.UsersChanged {
			err = errors.Join(err, errors.New("users or roles changed in the old cluster after they were copied; repeat that change in the new cluster"))
		}
		return err
	}
	return cmd
}

// printFinished prints the result of a whole cluster's migration, and the flags for kube-apiserver.
func printFinished(cmd *cobra.Command, cfg migrate.Config, done migrate.FinishResult) error {
	users := "there are no users"
	if done.UsersCopied {
		users = "users and roles were copied"
	}
	text := fmt.Sprintf("finished: both clusters are at revision %d (compacted at %d), have hash %x at revision %d, and hold %d leases; %s\n",
		done.Revision, done.Compacted, done.Hash, done.HashRevision, done.Leases, users)
	without := ""
	if len(done.Resources) > 0 {
		text = fmt.Sprintf("finished: the main cluster was copied up to revision %d\n%s", done.Revision, describeMoves(done.Resources))
		without = ", without overrides for these resources"
	}
	_, err := fmt.Fprintf(cmd.OutOrStdout(), "%spoint the clients to the new cluster now, and do not switch them back; start kube-apiserver with this flag%s:\n"+
		"    --etcd-servers=%s\n", text, without, strings.Join(cfg.To.URLs, ","))
	if cfg.To.User == "" {
		cfg.To.User = cfg.From.User // The new cluster has the old one's users.
		cfg.To.Password = cfg.From.Password
	}
	warnOfMigratedQuotas(cmd.Context(), cmd.ErrOrStderr(), cfg.From, cfg.To)
	return err
}

// askTimeout is the time that "migrate status" and "migrate abort" allow per endpoint of the new cluster.
const askTimeout = 10 * time.Second

// newMigrateRequestCommand returns a command that makes one request to the new cluster and prints the answer.
func newMigrateRequestCommand(environ []string, use, short string, request func(context.Context, migrate.Endpoint) (string, error)) *cobra.Command {
	cmd := subcommand.New(use, short)
	cmd.Args = subcommand.NoArguments
	var to destinationFlags
	to.add(cmd.Flags())
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		e, err := to.endpoint(cmd, environ)
		if err != nil {
			return err
		}
		ctx, cancel := context.WithTimeout(cmd.Context(), (askTimeout+e.DialTimeout)*time.Duration(max(len(e.URLs), 1)))
		defer cancel()
		text, err := request(ctx, e)
		if err != nil {
			return err
		}
		_, err = fmt.Fprintln(cmd.OutOrStdout(), text)
		return err
	}
	return cmd
}

func newMigrateStatus(environ []string) *cobra.Command {
	return newMigrateRequestCommand(environ, "status", "Show the progress of a migration", func(ctx context.Context, to migrate.Endpoint) (string, error) {
		st, err := migrate.Status(ctx, to)
		if err != nil {
			return "", err
		}
		from := fmt.Sprintf("%s (cluster %s)", st.GetSource().GetName(), member.FormatID(st.GetSource().GetClusterId()))
		switch {
		case st.On:
			text := fmt.Sprintf("a migration from %s is in progress; this cluster is at revision %d, compacted at %d", from, st.Header.Revision, st.CompactRevision)
			if st.NoRoom != "" {
				text += "\ncannot finish: " + st.NoRoom
			}
			return text, nil
		case st.Users.GetOutdated():
			return "no migration is running", nil // The cluster serves no keys.
		}
		moves, err := migrate.Moves(ctx, to, st.FinishedRevision)
		text := describeMoves(moves)
		for _, prefix := range st.Source.GetOverrides() {
			if !slices.ContainsFunc(moves, func(m migrate.Move) bool { return m.Prefix == prefix }) {
				text += prefix + " is not merged in; run \"pebbledash migrate finish\" again\n"
			}
		}
		if st.FinishedRevision > 0 {
			text = fmt.Sprintf("the migration from %s was finished at revision %d\n%s", from, st.FinishedRevision, text)
		}
		return cmp.Or(strings.TrimSpace(text), "no migration is running"), err
	})
}

func newMigrateAbort(environ []string) *cobra.Command {
	var dryRun bool
	cmd := newMigrateRequestCommand(environ, "abort", "Abort a migration. The new cluster keeps the data copied so far", func(ctx context.Context, to migrate.Endpoint) (string, error) {
		if !dryRun {
			return "the migration was aborted; empty the new cluster before you start another migration\n" + leftoverHint, migrate.Abort(ctx, to)
		}
		st, err := migrate.Status(ctx, to)
		if err == nil && !st.On {
			err = errors.New("no migration is running")
		}
		return fmt.Sprintf("would abort the migration from %s at revision %d", st.GetSource().GetName(), st.GetHeader().GetRevision()), err
	})
	cmd.Flags().BoolVar(&dryRun, "dry-run", false, "Only show the migration that would be aborted.")
	return cmd
}

// migrateProgress shows the progress of a migration.
type migrateProgress struct {
	line  *display.LiveLine
	clock clock.Clock
	// hint tells the user what to do next. It is shown while the two clusters are in sync.
	hint string
	// wasInStep is set once the two clusters have been in sync.
	wasInStep bool
	// phase and revision are the values that were last shown.
	phase    migrate.Phase
	revision int64
}

func (p *migrateProgress) report(now migrate.Progress) {
	p.wasInStep = p.wasInStep || now.Phase == migrate.InStep
	at := p.clock.Now()
	if now.Phase == p.phase && !p.line.Due(at) {
		return
	}
	var rate float64
	if now.Phase == p.phase {
		rate = float64(now.Revision-p.revision) / at.Sub(p.line.ShownAt).Seconds()
	}
	p.phase = now.Phase
	p.revision = now.Revision
	text := string(now.Phase)
	done := now.Revision
	total := now.SourceRevision
	switch now.Phase {
	case migrate.Fetching:
		done = now.Bytes
		total = now.TotalBytes
		text += fmt.Sprintf(": %s of %s", bytesize.Etcd(now.Bytes), bytesize.Etcd(now.TotalBytes))
	case migrate.Copying:
		text += fmt.Sprintf(" %s: %d keys", now.Prefix, now.Keys)
	case migrate.InStep:
		total = 0
		text += fmt.Sprintf(" at revision %d, lag 0 revisions / %d ms", now.Revision, now.Lag.Milliseconds())
		if now.SpaceWarning != "" {
			text = fmt.Sprintf("cannot finish the migration (now at revision %d): %s", now.Revision, now.SpaceWarning)
		} else if p.hint != "" {
			text += "; " + p.hint
		}
	case migrate.Replaying, migrate.CatchUp:
		text += fmt.Sprintf(": revision %d of %d, %d behind, %.0f/s", now.Revision, now.SourceRevision, now.SourceRevision-now.Revision, rate)
	}
	switch {
	case !now.SilentSince.IsZero():
		text = fmt.Sprintf("the old cluster has not answered since %s; the new one is at revision %d", migrate.FormatTime(now.SilentSince), now.Revision)
	case now.SourceWarning != "":
		text += "; " + now.SourceWarning
	}
	share := -1.0
	if total > 0 {
		share = float64(done) / float64(total)
	}
	p.line.Show(at, share, text)
}

func (p *migrateProgress) retrying(err error) {
	p.end()
	_, _ = fmt.Fprintf(p.line.Out, "trying again: %v\n", err)
}

// end finishes the progress line.
func (p *migrateProgress) end() {
	p.line.End()
	p.phase = ""
}
