package connect

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/display"
	"github.com/pebbledash/pebbledash/gateway/historyclient"
	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/storage/backup"
)

// AddScratchFlag registers --scratch-dir.
func AddScratchFlag(cmd *cobra.Command) *string {
	return cmd.Flags().String("scratch-dir", "", "Directory with room for a temporary copy of the store. "+
		"Only the running command can decrypt the copy. (default $TMPDIR)")
}

// WithScratch calls fn with a private temporary directory in parent, and a progress bar for totalBytes.
func WithScratch(cmd *cobra.Command, parent string, totalBytes int64, fn func(backup.Scratch, *display.Progress) error) error {
	// Catch SIGPIPE. Otherwise a write to a closed stdout or stderr would kill the process before it cleans up.
	brokenPipe := make(chan os.Signal, 1)
	signal.Notify(brokenPipe, syscall.SIGPIPE)
	defer signal.Stop(brokenPipe)
	return backup.WithScratch(parent, func(s backup.Scratch) error {
		bar := display.NewProgress(cmd.ErrOrStderr(), cmd.Name(), totalBytes)
		defer bar.End()
		s.Progress = bar.Add
		return fn(s, bar)
	})
}

// WithRestored carries out the plan p in a scratch directory in parent, and calls fn with the result.
func WithRestored(cmd *cobra.Command, parent string, r *backup.Repository, p *backup.Plan, fn func(*backup.Restored) error) error {
	return WithScratch(cmd, parent, p.Bytes(), func(s backup.Scratch, bar *display.Progress) error {
		return r.WithRestored(cmd.Context(), p, s, func(restored *backup.Restored) error {
			bar.End()
			return fn(restored)
		})
	})
}

// PlanAt returns the plan that restores a moment. A nil moment, or "now", is the newest one. The line may be empty.
func PlanAt(ctx context.Context, c *backup.Catalog, line string, at *historypb.Moment) (*backup.Plan, error) {
	if at == nil || historyclient.IsNowMoment(at) {
		return c.Newest(line)
	}
	return c.At(ctx, line, PointOf(at))
}

// PointOf converts a moment for a [backup.Catalog].
func PointOf(at *historypb.Moment) backup.Point {
	return backup.Point{Revision: at.GetRevision(), Time: time.UnixMilli(at.GetTime())}
}

// ChoosePlan returns the result of choose, and tells the user what else might have been meant.
func ChoosePlan(cmd *cobra.Command, scratch string, r *backup.Repository, c *backup.Catalog, choose func() (*backup.Plan, error)) (*backup.Plan, error) {
	p, err := choose()
	if choice, ok := errors.AsType[*backup.AmbiguousError](err); ok {
		// Without a scratch directory, the error still shows each line's size.
		_ = WithScratch(cmd, scratch, 0, func(s backup.Scratch, _ *display.Progress) error {
			choice.CountKeys(cmd.Context(), r, s)
			return nil
		})
	}
	if err != nil {
		return nil, err
	}
	for _, id := range c.IDs {
		if err := c.Damaged[id]; err != nil && id > p.Backup.ID {
			fmt.Fprintf(cmd.ErrOrStderr(), "warning: ignoring a later backup: %v\n", err)
		}
	}
	return p, nil
}

// WarnOfDetour names the unusable files that p avoids.
func WarnOfDetour(cmd *cobra.Command, p *backup.Plan) {
	for _, err := range p.Avoided {
		fmt.Fprintf(cmd.ErrOrStderr(), "warning: using other files, because one is unusable: %v\n", err)
	}
}
