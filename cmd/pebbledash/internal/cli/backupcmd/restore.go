package backupcmd

import (
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/connect"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/display"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/historycmd"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/subcommand"
	"github.com/pebbledash/pebbledash/gateway/historyclient"
	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/pkg/bytesize"
	"github.com/pebbledash/pebbledash/storage/backup"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/route"
)

// backupRestoreFlags are the flags of "backup restore".
type backupRestoreFlags struct {
	restoreFlags
	at, line, namespace, snapshot string
	dryRun                        bool
	scratch                       *string
	decrypter                     historycmd.Decrypter
}

func newBackupRestore(environ []string, version string) *cobra.Command {
	cmd := subcommand.New("restore --at=MOMENT | <ID> | latest", "Restore a backup or a point in time into a data directory for a new cluster")
	cmd.Long = `Creates a data directory for a member of a new cluster. The new cluster has the backup's keys
(with their revisions), leases, users, roles, quotas and raft groups. "latest" restores
the newest moment. If several backup lines might be meant, the command shows what each holds, and
asks for --line.

If the cluster has several members, restore each one to the same revision, absolute time or backup
ID, with the same --initial-cluster and --initial-cluster-token. Do not use a relative time such
as "now" or "10 minutes ago": it means a different moment on each run, and members restored to
different moments refuse to connect to each other.

With --namespace, the command creates no data directory. It prints the namespace's objects as
manifests, like "pebbledash history manifests":

    pebbledash backup restore --at="3 hours ago" -n shop > shop.yaml

With --to-snapshot, it writes the moment as a snapshot file that etcd can restore.

If a file is lost, damaged or archived, the command uses other backups and changes that lead to
the same moment. If there are none, it names the nearest moments that can be restored.`
	repoFlags := connect.AddRepositoryFlags(cmd, environ)
	fs := cmd.Flags()
	f := backupRestoreFlags{restoreFlags: restoreFlags{version: version}, scratch: connect.AddScratchFlag(cmd)}
	f.add(fs)
	fs.StringVar(&f.at, "at", "", "Moment: "+historyclient.MomentHelp+". \"now\" means the newest moment in the repository.")
	fs.StringVar(&f.line, "line", "", "Backup line to restore from, if more than one might be meant. "+
		"A line is one unbroken sequence of revisions; \"backup list\" shows the lines.")
	fs.StringVarP(&f.namespace, "namespace", "n", "", "Print the objects in this namespace as manifests, instead of "+
		"creating a data directory.")
	fs.StringVar(&f.snapshot, "to-snapshot", "", "Write this new, unencrypted file in etcd's snapshot format, instead of creating a data directory.")
	fs.BoolVar(&f.dryRun, "dry-run", false, "Only read and check the files for the moment, and print the --line and --at that select it.")
	historycmd.AddPrefixFlag(fs, &f.etcdPrefix, "With --namespace, it chooses among several control planes. "+
		"With --to-snapshot, the file has only this control plane.")
	f.decrypter.AddFlag(fs)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		switch {
		case len(args) > 1:
			return subcommand.UsageError{Err: fmt.Errorf("expected one backup ID, but got %d arguments", len(args))}
		case len(args) == 1 && f.at != "":
			return subcommand.UsageError{Err: errors.New("--at cannot be combined with a backup ID")}
		case len(args) == 0 && strings.TrimSpace(f.at) == "":
			return subcommand.UsageError{Err: fmt.Errorf("specify what to restore: give a backup ID or the word %q, or set --at", backup.Latest)}
		case f.line != "" && f.at == "" && args[0] != backup.Latest:
			return subcommand.UsageError{Err: errors.New("--line needs --at")}
		}
		return f.run(cmd, environ, repoFlags, args)
	}
	return cmd
}

func (f *backupRestoreFlags) run(cmd *cobra.Command, environ []string, repoFlags *connect.RepositoryFlags, args []string) error {
	at, err := historyclient.ParseMoment(f.at, time.Now())
	if err != nil {
		return subcommand.UsageError{Err: fmt.Errorf("--at: %w", err)}
	}
	cfg, err := f.config()
	if err != nil {
		return err
	}
	return repoFlags.ReadData(cmd.Context(), func(r *backup.Repository, c *backup.Catalog) error {
		p, err := connect.ChoosePlan(cmd, *f.scratch, r, c, func() (*backup.Plan, error) { return f.plan(cmd, c, args, at) })
		if err != nil {
			return err
		}
		if f.dryRun {
			return printReadable(cmd, c, p)
		}
		return c.Try(cmd.Context(), p, func(p *backup.Plan) error {
			connect.WarnOfDetour(cmd, p)
			switch {
			case f.namespace != "":
				return f.printNamespace(cmd, environ, r, p)
			case f.snapshot != "":
				return f.writeSnapshot(cmd, r, p)
			}
			return f.restoreDataDir(cmd, r, p, c.GreatestRevision(), cfg)
		})
	})
}

func (f *backupRestoreFlags) plan(cmd *cobra.Command, c *backup.Catalog, args []string, at *historypb.Moment) (*backup.Plan, error) {
	if len(args) == 1 && f.line == "" {
		return c.Find(args[0])
	}
	return connect.PlanAt(cmd.Context(), c, f.line, at)
}

// printReadable checks that p's moment can be restored, and prints the flags that select it.
func printReadable(cmd *cobra.Command, c *backup.Catalog, p *backup.Plan) error {
	p, err := c.Readable(cmd.Context(), p)
	if err != nil {
		return err
	}
	connect.WarnOfDetour(cmd, p)
	fmt.Fprintf(cmd.ErrOrStderr(), "%v of cluster %s can be restored from %s\n", p.Point, p.Backup.ClusterID, bytesize.Etcd(p.Bytes()))
	_, err = fmt.Fprintf(cmd.OutOrStdout(), "--line=%s --at=%d\n", p.Line, p.Revision)
	return err
}

// writeSnapshot carries out the restore plan p in a scratch directory, and saves the result in etcd's format.
func (f *backupRestoreFlags) writeSnapshot(cmd *cobra.Command, r *backup.Repository, p *backup.Plan) error {
	err := writeNewFile(f.snapshot, func(out io.Writer) error {
		return connect.WithScratch(cmd, *f.scratch, p.Bytes(), func(s backup.Scratch, _ *display.Progress) error {
			return r.WithRestored(cmd.Context(), p, s, func(restored *backup.Restored) error {
				if f.etcdPrefix == "" {
					return restored.WriteSnapshot(cmd.Context(), out, "")
				}
				prefix, err := historycmd.PlaneIn(cmd.Context(), restored, f.etcdPrefix)
				if err != nil {
					return err
				}
				return restored.WriteSnapshot(cmd.Context(), out, prefix.Root())
			})
		})
	})
	if err == nil {
		_, err = fmt.Fprintf(cmd.OutOrStdout(), "wrote %v of backup line %s to %s\n", p.Point, p.Line, f.snapshot)
	}
	return err
}

// restoreDataDir carries out the restore plan p. given is the greatest revision that clients are known to have seen.
func (f *restoreFlags) restoreDataDir(cmd *cobra.Command, r *backup.Repository, p *backup.Plan, given int64, cfg member.RestoreConfig) (err error) {
	if cfg.RaiseAbove > 0 {
		cfg.RaiseAbove = max(cfg.RaiseAbove, given)
	}
	if cfg.BumpRevision > 0 && cfg.BumpRevision <= given-p.Revision {
		return fmt.Errorf("--bump-revision=%d would give revisions again: the repository has reached revision %d; "+
			"leave out this flag and --mark-compacted, and the cluster chooses a safe revision", cfg.BumpRevision, given)
	}
	if cfg.Routes, err = route.Decode(p.Backup.Routes); err != nil {
		return err
	}
	bar := display.NewProgress(cmd.ErrOrStderr(), "restore", p.Bytes())
	cfg.Files = &member.BackupFiles{Repository: r, Plan: p, Progress: bar.Add}
	res, err := f.restore(cmd.Context(), cfg)
	bar.End()
	if err != nil {
		return err
	}
	noteRaise(cmd.ErrOrStderr(), &cfg)
	label := "backup " + p.Backup.ID
	if len(p.Segments) > 0 {
		label = fmt.Sprintf("%v of backup line %s (from %s and %d segments of changes)", p.Point, p.Line, label, len(p.Segments))
	}
	_, err = fmt.Fprintf(cmd.OutOrStdout(), "restored %s to %s: member %s of cluster %s, revision %d, compacted at %d, %s\n",
		label, cfg.Dir, member.FormatID(res.MemberID), member.FormatID(res.ClusterID), res.Revision, res.Compacted, bytesize.Etcd(p.Bytes()))
	return err
}

// printNamespace carries out the restore plan p in a scratch directory, and prints a namespace's objects as manifests.
func (f *backupRestoreFlags) printNamespace(cmd *cobra.Command, environ []string, r *backup.Repository, p *backup.Plan) error {
	return historycmd.PrintRestored(cmd, environ, f.etcdPrefix, f.namespace, &f.decrypter, p, func(read func(*backup.Restored) error) error {
		return connect.WithRestored(cmd, *f.scratch, r, p, read)
	})
}
