package history_test

import (
	"errors"
	"fmt"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/history"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// newBusyMember returns a member with two slots of compacted changes. Each has enough of them for three goroutines.
// onCreate is called for each new table of the history.
func newBusyMember(t *testing.T, onCreate func() error) *member {
	t.Helper()
	before := runtime.GOMAXPROCS(12)
	t.Cleanup(func() { runtime.GOMAXPROCS(before) })
	h := newTimeline(1)
	for range 2 {
		h.time = h.time.Add(time.Hour)
		for range 500 {
			var keys []string
			for _, i := range h.rng.Perm(50)[:7] {
				keys = append(keys, fmt.Sprint("/registry/pods/a/", i))
			}
			h.write(time.Millisecond, keys...)
		}
	}
	h.compact(h.rev)
	m := newMember(t, h, func(cfg *history.Config) {
		cfg.FS = engine.WrapFaulty(engine.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
			if op.Kind == errorfs.OpCreate && strings.Contains(op.Path, "incoming") {
				return onCreate()
			}
			return nil
		}))
	})
	m.apply()
	return m
}

func TestOneGroupIsCopiedInParallel(t *testing.T) {
	// The scrub ends only if three tables are being created at the same time.
	var numTables atomic.Int64
	met := make(chan struct{})
	m := newBusyMember(t, func() error {
		if numTables.Add(1) == 3 {
			close(met)
		}
		select {
		case <-met:
			return nil
		case <-clock.Real{}.After(time.Minute):
			return errors.New("the other parts have not started")
		}
	})
	m.scrub(1000, nil)
	require.Zero(t, m.history.FailedSaves.Load())
	require.EqualValues(t, 6, numTables.Load())
	require.Equal(t, m.h.want(func(*version) bool { return true }), m.read(all, time.Time{}, farFuture, true))
	usage, err := m.history.Usage(t.Context())
	require.NoError(t, err)
	require.Len(t, m.read(all, time.Time{}, farFuture, false), int(usage["pods"].Versions))
	covered := m.history.Covered(mvcc.CoreGroup)
	require.Len(t, covered, 1)
	require.Equal(t, m.h.rev, covered[0].To)
}

func TestFailedPartLeavesGap(t *testing.T) {
	var numTables atomic.Int64
	m := newBusyMember(t, func() error {
		if numTables.Add(1) == 2 {
			return errorfs.ErrInjected
		}
		return nil
	})
	m.scrub(1000, nil)
	require.EqualValues(t, 1, m.history.FailedSaves.Load())
	require.Empty(t, m.history.Covered(mvcc.CoreGroup))
	left, err := m.cfg.FS.List("history/incoming")
	require.NoError(t, err)
	require.Empty(t, left)
}

// A failed database ends the goroutine that uses it.
func TestExitedPartDeletesNothing(t *testing.T) {
	var numTables atomic.Int64
	m := newBusyMember(t, func() error {
		if numTables.Add(1) == 2 {
			runtime.Goexit()
		}
		return nil
	})
	require.Error(t, m.store.Scrub(1000, func() bool { return true }))
	require.Zero(t, m.store.Scrubbed())
	m.scrub(1000, nil)
	require.Equal(t, m.h.want(func(*version) bool { return true }), m.read(all, time.Time{}, farFuture, true))
}
