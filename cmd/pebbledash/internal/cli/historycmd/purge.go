package historycmd

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/connect"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/display"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/subcommand"
	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/terminal"
	"github.com/pebbledash/pebbledash/storage/backup"
)

// purgePollInterval is how often "history purge" asks for the members' progress.
const purgePollInterval = 500 * time.Millisecond

// purgeRun holds the state of one run of "history purge".
type purgeRun struct {
	cmd                         *cobra.Command
	flags                       historyFlags
	repository                  *connect.RepositoryFlags
	yes, dryRun, allowUnmatched bool
}

// newHistoryPurge returns the "history purge" command.
func newHistoryPurge(environ []string) *cobra.Command {
	cmd := subcommand.New("purge RESOURCE|OBJECT...", "Erase the old values of objects from the files of all members")
	cmd.Long = `Erases the values of all replaced and deleted versions of some objects from the files of all
members. Current values stay, so change or delete a leaked Secret first. Only root may purge.

    pebbledash history purge secrets -A                # after turning on encryption at rest
    pebbledash history purge secrets/db -n shop        # after a leak

It shows what each argument matches, and fails if one matches nothing. Repeating a purge succeeds.
The store is compacted at its current revision, and every member rewrites its files while it serves.
A member that is down does so when it returns. Backups are not changed: with --repository the command
lists those that may still have the values.`
	p := &purgeRun{cmd: cmd, flags: historyFlags{isWriting: true, acceptsUnknown: true}, repository: connect.AddRepositoryFlags(cmd, environ)}
	fs := cmd.Flags()
	p.flags.addForMembers(cmd, environ)
	fs.Lookup("repository").Usage = "Repository of backups to check: a directory, or s3://bucket/prefix. [$PEBBLEDASH_REPOSITORY]"
	fs.Lookup("namespace").Usage = "Namespace of the objects."
	fs.BoolVarP(&p.flags.allNamespaces, "all-namespaces", "A", false, "Purge the resource in all namespaces.")
	fs.BoolVarP(&p.yes, "yes", "y", false, "Do not ask for confirmation.")
	fs.BoolVar(&p.dryRun, "dry-run", false, "Only show what would be erased, and check that every member could erase it.")
	fs.BoolVar(&p.allowUnmatched, "allow-unmatched", false, "Also purge what this member's history does not know. "+
		"Other members and unused parts of files may still have its values.")
	p.flags.decrypter.AddFlag(fs)
	fs.Lookup("encryption-provider-config").Usage = "kube-apiserver's file of the same flag, to look up custom resources whose definitions are encrypted."
	cmd.RunE = func(_ *cobra.Command, args []string) error { return p.run(args) }
	return cmd
}

func (p *purgeRun) run(args []string) error {
	f := &p.flags
	if len(args) == 0 {
		return subcommand.UsageError{Err: errors.New("specify a resource or an object, such as secrets or secrets/db")}
	}
	if name := subcommand.FirstSet(f.set, connect.AccessFlagNames); name != "" && !p.hasRepository() {
		return subcommand.UsageError{Err: fmt.Errorf("--%s needs --repository", name)}
	}
	targets, err := f.targets(args)
	if err != nil {
		return err
	}
	hr, err := f.open(p.cmd, "", "", targets)
	if err != nil {
		return err
	}
	defer hr.close()
	client := historypb.NewPurgeClient(hr.conn)
	switch _, err := client.Progress(hr.ctx, &historypb.PurgeProgressRequest{}); {
	case status.Code(err) == codes.Unimplemented:
		return errors.New("the server cannot purge, and is probably etcd")
	case isForbidden(err):
		return errors.New("permission denied: only users with the role root may purge")
	case err != nil:
		return connect.MemberError{Err: err}
	}
	matches, err := p.match(hr, targets)
	if err != nil {
		return err
	}
	if err := p.show(matches); err != nil {
		return err
	}
	canAllErase, err := p.check(client, matches)
	if err != nil {
		return err
	}
	if !p.dryRun {
		return p.purge(client, matches) // The others can erase their values meanwhile.
	}
	if canAllErase {
		fmt.Fprintf(p.cmd.OutOrStdout(), "would erase %d old values; nothing was changed\n", matches.numOld())
	} else {
		err = errors.New("some members or copies would keep the values; see above; nothing was changed")
	}
	return errors.Join(err, p.listBackups())
}

// check fails if the cluster would refuse the purge. It warns of each member that could not carry it out now.
func (p *purgeRun) check(client historypb.PurgeClient, matches purgeMatches) (canAllErase bool, err error) {
	progress, err := client.Progress(p.cmd.Context(), &historypb.PurgeProgressRequest{Ranges: matches.ranges(), Check: true})
	if err != nil {
		return false, connect.MemberError{Err: err}
	}
	canAllErase = true
	for _, m := range progress.Members {
		if m.Problem != "" {
			canAllErase = false
			fmt.Fprintln(p.cmd.ErrOrStderr(), terminal.EscapeLine("warning: member "+m.Name+" cannot erase the values now: "+m.Problem))
		}
	}
	for _, problem := range progress.Unreached {
		canAllErase = false
		fmt.Fprintln(p.cmd.ErrOrStderr(), terminal.EscapeLine("warning: the purge does not reach a copy: "+problem))
	}
	if progress.HasSource {
		fmt.Fprintln(p.cmd.ErrOrStderr(), "warning: this store is a copy, and the purge does not reach its source; "+
			"compact and defragment an etcd, or purge a Pebbledash")
	}
	return canAllErase, nil
}

// purge asks for confirmation, erases the values, and reports the outcome.
func (p *purgeRun) purge(client historypb.PurgeClient, matches purgeMatches) error {
	if !p.yes {
		if ok, err := display.AskYes(p.cmd, fmt.Sprintf("Erase %d old values? No undo can bring them back.", matches.numOld())); !ok {
			return cmp.Or(err, errors.New("nothing was purged; confirm, or add --yes"))
		}
	}
	started, err := client.Start(p.cmd.Context(), &historypb.StartPurgeRequest{Ranges: matches.ranges()})
	if err != nil {
		return connect.MemberError{Err: err}
	}
	out := p.cmd.OutOrStdout()
	fmt.Fprintf(out, "purging the versions that were replaced up to revision %d; the members continue if you stop this command\n", started.Revision)
	if err = p.await(client, started.Number); err == nil {
		fmt.Fprintln(out, matches.outcome())
	}
	fmt.Fprintln(out, "Restart every kube-apiserver: its watch cache may still serve the old values.")
	return errors.Join(err, p.listBackups())
}

func (p *purgeRun) hasRepository() bool {
	return p.repository.Location != "" || p.repository.Getenv("PEBBLEDASH_REPOSITORY") != ""
}

// await waits until each member has finished the purge or has a problem.
func (p *purgeRun) await(client historypb.PurgeClient, number int64) error {
	ticker := clock.Real{}.NewTicker(purgePollInterval)
	defer ticker.Stop()
	ctx := p.cmd.Context()
	for {
		select {
		case <-ticker.C():
		case <-ctx.Done():
			return ctx.Err()
		}
		progress, err := client.Progress(ctx, &historypb.PurgeProgressRequest{})
		if err != nil {
			return fmt.Errorf("the purge continues, but its progress is unknown; run the command again: %w", connect.MemberError{Err: err})
		}
		if slices.ContainsFunc(progress.Members, func(m *historypb.MemberPurgeProgress) bool { return m.Finished < number && m.Problem == "" }) {
			continue
		}
		for _, m := range progress.Members {
			outcome := "erased"
			if m.Finished < number {
				outcome = "NOT ERASED: " + m.Problem
				err = errors.New("some members still have the values; see above")
			}
			fmt.Fprintln(p.cmd.OutOrStdout(), terminal.EscapeLine("member "+m.Name+": "+outcome))
		}
		for _, problem := range progress.Unreached {
			fmt.Fprintln(p.cmd.OutOrStdout(), terminal.EscapeLine("NOT ERASED: "+problem))
			err = cmp.Or(err, errors.New("other copies may still have the values; see above"))
		}
		return err
	}
}

// listBackups names the backups that may have the values. That is every backup so far: a full backup copies a member's
// files, with the deleted bytes in them.
func (p *purgeRun) listBackups() error {
	out := p.cmd.OutOrStdout()
	const remedy = "Back up into a new repository from now on, and delete the old one when you can do without it."
	if !p.hasRepository() {
		_, err := fmt.Fprintln(out, "All earlier snapshots and backups may still have the values; \"backup list\" names the backups.\n"+remedy)
		return err
	}
	return p.repository.Read(p.cmd.Context(), func(_ *backup.Repository, c *backup.Catalog) error {
		lines := []string{fmt.Sprintf("These %d backups may still have the values, and so may incremental backups on top of them:", len(c.IDs))}
		lines = append(lines, c.IDs...)
		for _, l := range c.Lines {
			if len(l.Segments) > 0 {
				lines = append(lines, fmt.Sprintf("%d segments of changes in the line %s", len(l.Segments), terminal.EscapeLine(l.Name)))
			}
		}
		_, err := fmt.Fprintf(out, "%s\n%s\n", strings.Join(lines, "\n    "), remedy)
		return err
	})
}
