package connect

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"time"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/backup"
)

const (
	// lockWait bounds the wait for a repository that is in use. A follower locks it for each backup and prune, so a
	// command cannot choose a moment at which it is free.
	lockWait = time.Minute
	// The pauses between attempts grow, because each attempt costs several requests to a bucket.
	firstLockPause = 100 * time.Millisecond
	maxLockPause   = 2 * time.Second
)

// WhileInUse repeats attempt while it fails with [backup.ErrInUse], for up to a minute. It announces the wait on stderr.
func WhileInUse[T any](ctx context.Context, stderr io.Writer, attempt func(context.Context) (T, error)) (T, error) {
	var clk clock.Real
	began := clk.Now()
	for pause := firstLockPause; ; pause = min(2*pause, maxLockPause) {
		result, err := attempt(ctx)
		if !errors.Is(err, backup.ErrInUse) || clk.Since(began) >= lockWait {
			return result, err
		}
		if pause == firstLockPause {
			fmt.Fprintf(stderr, "the repository is in use; waiting up to %v for it\n", lockWait)
		}
		// Two processes that lock a bucket at the same moment can both fail. Random pauses separate them.
		if clock.Sleep(ctx, clk, pause/2+rand.N(pause/2)) != nil {
			return result, errors.Join(context.Cause(ctx), err)
		}
	}
}
