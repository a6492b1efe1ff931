package cli

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/gateway/objects"
	"github.com/pebbledash/pebbledash/gateway/objects/search"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/terminal"
	"github.com/pebbledash/pebbledash/storage/backup"
)

// purgePollInterval is how often "history purge" asks for the members' progress.
const purgePollInterval = 500 * time.Millisecond

// purgeRun holds the state of one run of "history purge".
type purgeRun struct {
	cmd        *cobra.Command
	flags      historyFlags
	repository *repositoryFlags
	yes        bool
}

// newHistoryPurge returns the "history purge" command.
func newHistoryPurge(environ []string) *cobra.Command {
	cmd := newSubcommand("purge RESOURCE|OBJECT...", "Erase the old values of objects from the files of all members")
	cmd.Long = `Erases the values of all replaced and deleted versions of some objects from the files of all
members. Current values stay, so change or delete a leaked Secret first. Only root may purge.

    pebbledash history purge secrets -A                # after turning on encryption at rest
    pebbledash history purge secrets/db -n shop        # after a leak

The store is compacted at its current revision, and every member rewrites its files while it serves.
A member that is down does so when it returns. Backups are not changed: with --repository the command
lists those that may still have the values.`
	p := &purgeRun{cmd: cmd, repository: addRepositoryFlags(cmd, environ)}
	fs := cmd.Flags()
	p.flags.addForMembers(cmd, environ)
	fs.Lookup("repository").Usage = "Repository of backups to check: a directory, or s3://bucket/prefix. [$PEBBLEDASH_REPOSITORY]"
	fs.Lookup("namespace").Usage = "Namespace of the objects."
	fs.BoolVarP(&p.flags.allNamespaces, "all-namespaces", "A", false, "Purge the resource in all namespaces.")
	fs.BoolVarP(&p.yes, "yes", "y", false, "Do not ask for confirmation.")
	cmd.RunE = func(_ *cobra.Command, args []string) error { return p.run(args) }
	return cmd
}

func (p *purgeRun) run(args []string) error {
	f := &p.flags
	if len(args) == 0 {
		return usageError{errors.New("specify a resource or an object, such as secrets or secrets/db")}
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
		return errors.New("the server cannot purge, because it is etcd or an older Pebbledash; upgrade it")
	case isForbidden(err):
		return errors.New("permission denied: only users with the role root may purge")
	case err != nil:
		return memberError{err}
	}
	request, err := p.prepare(hr, targets)
	if err != nil {
		return err
	}
	started, err := client.Start(hr.ctx, request)
	if err != nil {
		return memberError{err}
	}
	fmt.Fprintf(p.cmd.OutOrStdout(), "purging the versions that were replaced up to revision %d; the members continue if you stop this command\n", started.Revision)
	err = p.await(client, started.Number)
	return errors.Join(err, p.listBackups())
}

// prepare checks the selection, and asks for confirmation.
func (p *purgeRun) prepare(hr *historyReader, targets []target) (*historypb.StartPurgeRequest, error) {
	request := &historypb.StartPurgeRequest{}
	var names []string
	for _, t := range targets {
		if t.end != "" && t.kubeNamespace != "" && p.flags.namespace == "" {
			return nil, usageError{fmt.Errorf("set --namespace or --all-namespaces to say which %s to purge", t.resource)}
		}
		// A key is taken as it is, because the files can have its bytes when the history has long forgotten it.
		if !slices.Contains(p.flags.args, t.key) && t.end == "" {
			if err := hr.checkExists(t, fmt.Errorf("no such object: %s; to purge it anyway, give its key, %s", &t, printable([]byte(t.key)))); err != nil {
				return nil, err
			}
		}
		request.Ranges = append(request.Ranges, &historypb.KeyRange{Key: []byte(t.key), RangeEnd: []byte(t.end)})
		if t.fallback != nil && t.end == "" {
			request.Ranges = append(request.Ranges, &historypb.KeyRange{Key: []byte(t.fallback.key)})
		}
		names = append(names, printable([]byte(t.key)))
	}
	if err := p.warnOfPlainSecrets(hr, targets); err != nil || p.yes {
		return request, err
	}
	ok, err := askYes(p.cmd, fmt.Sprintf("Erase the old values of %s? No undo can bring them back.", strings.Join(names, ", ")))
	if err == nil && !ok {
		err = errors.New("nothing was purged; confirm, or add --yes")
	}
	return request, err
}

// warnOfPlainSecrets warns of selected Secrets whose current value is not encrypted.
func (p *purgeRun) warnOfPlainSecrets(hr *historyReader, targets []target) error {
	reader, plain := *hr, map[string]bool{}
	reader.decrypter = nil
	targets = slices.DeleteFunc(slices.Clone(targets), func(t target) bool { return !search.ObjectRefOf(p.flags.prefix, []byte(t.key)).IsSecret() })
	_, err := reader.distinctVersions(targets, func(_ target, v *historypb.Version) error {
		if plain[string(v.Key)] = true; v.Deleted || objects.IsEncrypted(v.Value) {
			delete(plain, string(v.Key))
		}
		return nil
	})
	if err == nil && len(plain) > 0 {
		fmt.Fprintf(p.cmd.ErrOrStderr(), "warning: current values stay, and %d of these Secrets are not encrypted, such as %s\n",
			len(plain), p.flags.shortKey(slices.Min(slices.Collect(maps.Keys(plain)))))
	}
	return err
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
			return fmt.Errorf("the purge continues, but its progress is unknown; run the command again: %w", memberError{err})
		}
		if slices.ContainsFunc(progress.Members, func(m *historypb.MemberPurgeProgress) bool { return m.Finished < number && m.Problem == "" }) {
			continue
		}
		for _, m := range progress.Members {
			outcome := "erased"
			if m.Finished < number {
				outcome, err = "NOT ERASED: "+m.Problem, errors.New("some members still have the values; see above")
			}
			fmt.Fprintln(p.cmd.OutOrStdout(), terminal.EscapeLine("member "+m.Name+": "+outcome))
		}
		return err
	}
}

// listBackups names the backups that may have the values. That is every backup so far: a full backup copies a member's
// files, with the deleted bytes in them.
func (p *purgeRun) listBackups() error {
	out := p.cmd.OutOrStdout()
	const remedy = "Back up into a new repository from now on, and delete the old one when you can do without it."
	if p.repository.location == "" && p.repository.getenv("PEBBLEDASH_REPOSITORY") == "" {
		_, err := fmt.Fprintln(out, "All earlier snapshots and backups may still have the values; \"backup list\" names the backups.\n"+remedy)
		return err
	}
	return p.repository.read(p.cmd.Context(), func(_ *backup.Repository, c *backup.Catalog) error {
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
