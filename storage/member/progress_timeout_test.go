package member

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

// TestLargeDeletesWaitForProgress checks that a large delete waits as long as the sequencer is reachable and makes
// progress.
func TestLargeDeletesWaitForProgress(t *testing.T) {
	const (
		first = 6 * time.Second
		step  = time.Second
	)
	for _, c := range []struct {
		name   string
		worked []int64
		waits  time.Duration
	}{
		{"no progress", []int64{7, 7}, first + step},
		{"progress stops", []int64{7, 8, 9, 20, 20}, first + 4*step},
		{"the sequencer is gone", []int64{7, 8}, first + 2*step},
		{"no sequencer", nil, first + step},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				began := clock.Real{}.Now()
				waitForIdle(t.Context(), clock.Real{}, first, step, func(context.Context) (n int64, err error) {
					if len(c.worked) == 0 {
						return 0, errors.New("nobody answers")
					}
					n, c.worked = c.worked[0], c.worked[1:]
					return n, nil
				})
				require.Equal(t, c.waits, clock.Real{}.Since(began))
			})
		})
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	waitForIdle(ctx, clock.Real{}, time.Hour, step, nil)
}
