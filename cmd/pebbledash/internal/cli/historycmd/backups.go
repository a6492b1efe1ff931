package historycmd

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/spf13/cobra"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/connect"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/subcommand"
	"github.com/pebbledash/pebbledash/gateway/historyclient"
	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/pkg/terminal"
	"github.com/pebbledash/pebbledash/storage/backup"
)

// BackupFlagNames lists the flags that need --repository.
const BackupFlagNames = connect.AccessFlagNames + "line scratch-dir "

// backupFlags are the flags with which a command reads its moments from backups.
type backupFlags struct {
	repository    *connect.RepositoryFlags
	line, scratch *string
}

// addBackups adds --repository and the flags that go with it.
func (f *historyFlags) addBackups(cmd *cobra.Command) {
	fs := cmd.Flags()
	f.backups = &backupFlags{repository: connect.AddRepositoryFlags(cmd, f.environ), scratch: connect.AddScratchFlag(cmd)}
	f.backups.line = fs.String("line", "", "Backup line to read, if more than one might be meant; see \"backup list\".")
	fs.Lookup("repository").Usage = "Read the past from these backups instead of the history: a directory, or s3://bucket/prefix."
	fs.BoolVar(&f.skipClusterCheck, "skip-cluster-check", false, "Go on if nothing shows that the backups are those of "+
		"this cluster, because the namespace kube-system is missing or unreadable.")
}

// usesBackups reports whether --repository is set. Its variable does not count, because a shell may have it for "backup".
func (f *historyFlags) usesBackups() bool { return f.backups != nil && f.set.Changed("repository") }

// earlierMomentError asks [historyFlags.read] to begin again, at an earlier revision of the backups.
type earlierMomentError struct{ revision int64 }

func (e earlierMomentError) Error() string {
	return fmt.Sprintf("the command needs revision %d", e.revision)
}

// read is like [historyFlags.open], but obeys --repository. The reader is valid until fn returns.
func (f *historyFlags) read(cmd *cobra.Command, start, end string, targets []target, fn func(*historyReader) error) error {
	if f.usesBackups() {
		return f.readBackups(cmd, start, end, targets, fn)
	}
	names := BackupFlagNames
	if !f.isWriting {
		names += "skip-cluster-check"
	}
	if name := subcommand.FirstSet(f.set, names); name != "" {
		return subcommand.UsageError{Err: fmt.Errorf("--%s works only with --repository", name)}
	}
	hr, err := f.open(cmd, start, end, targets)
	if err != nil {
		return err
	}
	defer hr.close()
	return fn(hr)
}

func (f *historyFlags) readBackups(cmd *cobra.Command, start, end string, targets []target, fn func(*historyReader) error) error {
	if strings.TrimSpace(f.backups.repository.Location) == "" {
		return subcommand.UsageError{Err: errors.New("--repository must not be empty; give it a value, or leave it out")}
	}
	member, err := f.newReader(cmd, start, end)
	if err != nil {
		return err
	}
	if member.from == nil {
		return subcommand.UsageError{Err: errors.New("--repository needs a moment; use a value such as " + historyclient.MomentHelp)}
	}
	if err := f.decrypter.load(cmd); err != nil {
		return err
	}
	run := backupRun{cmd: cmd, flags: f, moments: []*historypb.Moment{member.from}}
	endsNow := start != end && (member.to == nil || historyclient.IsNow(end))
	if start != end && !endsNow {
		run.moments = append(run.moments, member.to)
	}
	// A command that reads only backups must work while the cluster is down.
	if endsNow || subcommand.FirstSet(f.set, connect.ClientFlagNames+"consistency") != "" {
		if err := f.dial(cmd, member); err != nil {
			return fmt.Errorf("cannot ask a member, to compare it with the backups: %w", err)
		}
		defer member.close()
		run.identify = sync.OnceValues(func() (*clusterIdentity, error) { return f.identify(member, cmd.ErrOrStderr(), targets) })
	} else if name := subcommand.FirstSet(f.set, "context kubeconfig"); name != "" {
		return subcommand.UsageError{Err: fmt.Errorf("--%s cannot be combined with --repository", name)}
	}
	for {
		err := run.restore(func(states []*restoredState) error {
			source := &backupSource{start: states[0]}
			if endsNow {
				source.member = member
			} else if len(states) > 1 {
				source.end = states[1]
			}
			hr, err := f.openBackups(cmd.Context(), source, targets)
			if err != nil {
				return err
			}
			return fn(hr)
		})
		earlier, ok := errors.AsType[earlierMomentError](err)
		if !ok {
			return err
		}
		run.moments[0] = revisionMoment(earlier.revision)
	}
}

// openBackups is like [historyFlags.open] for a source whose moments are restored.
func (f *historyFlags) openBackups(ctx context.Context, source *backupSource, targets []target) (*historyReader, error) {
	if !f.hasPrefix {
		prefix, err := PlaneIn(ctx, source.start.Restored, f.etcdPrefix)
		if err == nil {
			err = f.setPrefix(prefix, targets)
		}
		if err != nil {
			return nil, err
		}
	}
	source.gaps = map[string]bool{}
	hr := &historyReader{ctx: ctx, backups: source, from: revisionMoment(source.start.plan.Revision)}
	return hr, f.resolveNames(hr, targets)
}

// backupRun restores the moments of one command.
type backupRun struct {
	cmd   *cobra.Command
	flags *historyFlags
	// moments has one moment, or the two ends of a period.
	moments []*historypb.Moment
	// identify is nil if the command asks no member.
	identify func() (*clusterIdentity, error)
	// cluster is the result of identify, or nil.
	cluster *clusterIdentity
}

// restore calls fn with the state of each moment.
func (run *backupRun) restore(fn func([]*restoredState) error) error {
	ctx := run.cmd.Context()
	flags := run.flags.backups
	return flags.repository.ReadData(ctx, func(r *backup.Repository, c *backup.Catalog) (err error) {
		// Ask after the catalog is read. Otherwise a backup follower might be ahead of the answer.
		if run.identify != nil {
			if run.cluster, err = run.identify(); err != nil {
				return err
			}
		}
		var plans []*backup.Plan
		for _, at := range run.moments {
			p, err := connect.ChoosePlan(run.cmd, *flags.scratch, r, c, func() (*backup.Plan, error) { return run.planAt(c, at) })
			if err == nil {
				err = run.cluster.checkPoint(p.Point)
			}
			if err != nil {
				return err
			}
			fmt.Fprintf(run.cmd.ErrOrStderr(), "note: reading revision %d from the backups of line %s\n", p.Revision, terminal.EscapeLine(p.Line))
			plans = append(plans, p)
		}
		if plans[0].Revision > plans[len(plans)-1].Revision {
			return errors.New("the start of the interval is after its end")
		}
		var restoreRest func(states []*restoredState) error
		restoreRest = func(states []*restoredState) error {
			if len(states) == len(plans) {
				// A pager or a question may wait for long, and must not keep the backup follower from pruning.
				if err := flags.repository.Unlock(); err != nil {
					return err
				}
				return fn(states)
			}
			return c.Try(ctx, plans[len(states)], func(p *backup.Plan) error {
				connect.WarnOfDetour(run.cmd, p)
				return connect.WithRestored(run.cmd, *flags.scratch, r, p, func(restored *backup.Restored) error {
					state := &restoredState{restored, p}
					if err := run.cluster.checkState(ctx, state); err != nil {
						return err
					}
					return restoreRest(append(slices.Clip(states), state))
				})
			})
		}
		return restoreRest(nil)
	})
}

// planAt returns the plan for a moment. If several lines might be meant, the cluster may tell which one is its past.
func (run *backupRun) planAt(c *backup.Catalog, at *historypb.Moment) (*backup.Plan, error) {
	ctx := run.cmd.Context()
	p, err := connect.PlanAt(ctx, c, *run.flags.backups.line, at)
	choice, ok := errors.AsType[*backup.AmbiguousError](err)
	if !ok || run.cluster == nil || historyclient.IsNowMoment(at) {
		return p, err
	}
	var past []*backup.Plan
	for _, l := range choice.Lines {
		if !l.Covers(connect.PointOf(at)) {
			continue
		}
		p, lineErr := connect.PlanAt(ctx, c, l.Name, at)
		if lineErr != nil {
			return nil, errors.Join(lineErr, err)
		}
		if run.cluster.checkPoint(p.Point) == nil {
			past = append(past, p)
		}
	}
	if len(past) != 1 {
		return nil, err
	}
	return past[0], nil
}
