package autocompact

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// rig wraps a runner for tests. Its fake store gains ten revisions per minute.
type rig struct {
	*runner
	clk        *clock.Manual
	start      time.Time
	leads      bool
	compactErr error
	compacted  []int64
}

func newRig(period time.Duration, revisions int64) *rig {
	start := time.Unix(1_000_000, 0)
	r := &rig{clk: clock.NewManual(start), start: start, leads: true}
	r.runner = newRunner(Config{
		Period: period, Revisions: revisions, Clock: r.clk, Logger: slog.New(slog.DiscardHandler),
		Leads:    func() bool { return r.leads },
		Revision: r.revision,
		Compact: func(_ context.Context, rev int64) error {
			if r.compactErr == nil {
				r.compacted = append(r.compacted, rev)
			}
			return r.compactErr
		},
	})
	return r
}

func (r *rig) revision() int64 { return 1 + 10*int64(r.clk.Since(r.start)/time.Minute) }

// advance moves the clock tick by tick, and returns the revisions that were compacted meanwhile.
func (r *rig) advance(t *testing.T, d time.Duration) []int64 {
	t.Helper()
	r.compacted = nil
	for ; d > 0; d -= r.tick {
		r.clk.Advance(r.tick)
		r.sample()
		r.compact(t.Context())
	}
	return r.compacted
}

func TestPeriodic(t *testing.T) {
	// History older than the period is compacted, once per period.
	r := newRig(10*time.Minute, 0)
	require.Empty(t, r.advance(t, 9*time.Minute))
	require.Empty(t, r.advance(t, time.Minute), "revision 1 is never compacted")
	require.Equal(t, []int64{11, 111, 211}, r.advance(t, 30*time.Minute))

	// If the retention is longer than an hour, the store is compacted every hour.
	r = newRig(24*time.Hour, 0)
	require.Empty(t, r.advance(t, 24*time.Hour))
	require.Equal(t, []int64{61, 661}, r.advance(t, 2*time.Hour))

	// The period need not be a multiple of the tick, which is six minutes here.
	r = newRig(65*time.Minute, 0)
	require.Empty(t, r.advance(t, 66*time.Minute))
	require.Equal(t, []int64{61}, r.advance(t, 6*time.Minute))
}

func TestRevisions(t *testing.T) {
	r := newRig(0, 100)
	require.Empty(t, r.advance(t, 10*time.Minute))
	require.Equal(t, []int64{51, 101}, r.advance(t, 10*time.Minute))
}

// Only the leader compacts. A new leader uses the revisions that it sampled while it was a follower.
func TestOnlyTheLeaderCompacts(t *testing.T) {
	r := newRig(10*time.Minute, 0)
	r.leads = false
	require.Empty(t, r.advance(t, 35*time.Minute))
	r.leads = true
	require.Equal(t, []int64{261}, r.advance(t, time.Minute))
}

func TestFailures(t *testing.T) {
	r := newRig(10*time.Minute, 0)
	r.compactErr = errors.New("no leader")
	require.Empty(t, r.advance(t, 30*time.Minute))
	r.compactErr = nil
	require.Equal(t, []int64{211}, r.advance(t, time.Minute), "the next tick must retry")

	// A revision that a client has already compacted counts as done.
	r.compactErr = mvcc.ErrCompacted
	r.advance(t, 10*time.Minute)
	r.compactErr = nil
	require.Empty(t, r.advance(t, 9*time.Minute))
}

// A migration refuses compactions. That is no reason for a warning, and the first tick after the migration compacts.
func TestMigration(t *testing.T) {
	var log bytes.Buffer
	r := newRig(10*time.Minute, 0)
	r.Logger = slog.New(slog.NewTextHandler(&log, nil))
	r.compactErr = evaluate.ErrMigrating
	r.advance(t, 30*time.Minute)
	require.Empty(t, log.String())
	r.compactErr = nil
	require.Equal(t, []int64{211}, r.advance(t, time.Minute))
}

func TestRunEnds(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	r := newRig(10*time.Minute, 0)
	go func() {
		defer close(done)
		Run(ctx, r.Config)
	}()
	r.clk.WaitForTimers(1)
	cancel()
	<-done
}
