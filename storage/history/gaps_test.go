package history_test

import (
	"fmt"
	"slices"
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

// checkCovered checks that no version is missing in the intervals that Store.Covered reports. It returns the number of
// versions that are missing outside those intervals.
func (m *member) checkCovered() (missing int) {
	m.t.Helper()
	there := m.read(all, time.Time{}, farFuture, true)
	covered := m.history.Covered(mvcc.CoreGroup)
	newer := map[string]int64{}
	for _, v := range slices.Backward(m.h.all) {
		by, replaced := newer[v.key]
		newer[v.key] = v.rev.Main
		if !replaced || slices.Contains(there, v.String()) {
			continue
		}
		missing++
		require.False(m.t, slices.ContainsFunc(covered, func(i history.Interval) bool { return i.From < by && by <= i.To }),
			"%s, which revision %d has replaced, is missing in %v", v, by, covered)
	}
	return missing
}

// TestHistoryEnabledAfterScrub creates a history after some versions have already been scrubbed. The history must not
// claim to have those versions.
func TestHistoryEnabledAfterScrub(t *testing.T) {
	h := newTimeline(1)
	m := newMember(t, h, nil)
	for range 2 {
		for range 10 {
			h.write(time.Minute, "/registry/pods/a", "/registry/pods/b")
		}
		h.compact(h.rev)
		m.apply()
		m.scrub(5, nil)
		if m.checkCovered() == 0 {
			require.NoError(t, m.state.Flush()) // Flush, or the restart would replay the whole log.
			m.close()
			require.NoError(t, m.fs.RemoveAll("history"))
			m.open()
		}
	}
	require.Positive(t, m.checkCovered())
	require.Len(t, m.history.Covered(mvcc.CoreGroup), 1)
}

// TestFailedScrubPartLeavesGap scrubs one revision in several parts, and makes the history fail to store one part. The
// history must report the revision as incomplete, although the later parts succeed.
func TestFailedScrubPartLeavesGap(t *testing.T) {
	h := newTimeline(1)
	m := newMember(t, h, nil)
	m.close()
	var fail atomic.Bool
	m.cfg.FS = engine.WrapFaulty(m.fs, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpCreate && strings.Contains(op.Path, "incoming") && fail.Swap(false) {
			return errorfs.ErrInjected
		}
		return nil
	}))
	m.open()
	var keys []string
	for i := range 200 {
		keys = append(keys, fmt.Sprintf("/registry/pods/%03d", i))
	}
	h.write(time.Minute, keys...)
	h.write(time.Minute, keys...)
	h.compact(h.rev)
	m.apply()
	fail.Store(true)
	m.scrub(1, nil)
	require.EqualValues(t, 1, m.history.FailedSaves.Load())
	require.Positive(t, m.checkCovered())
	require.Len(t, m.read(all, time.Time{}, farFuture, false), int(m.history.Versions.Load()))
	h.write(time.Minute, keys...)
	h.compact(h.rev)
	m.apply()
	missing := m.checkCovered()
	m.scrub(1, nil)
	require.Equal(t, missing, m.checkCovered())
}

// TestClockSkew covers revision times that are ahead of the member's clock, and times that go backwards.
func TestClockSkew(t *testing.T) {
	t.Run("ahead", func(t *testing.T) {
		h := newTimeline(1)
		m := newMember(t, h, nil)
		h.write(time.Minute, "/registry/pods/a", "/registry/pods/b")
		h.write(8*time.Minute, "/registry/pods/b")
		h.write(2*time.Minute, "/registry/pods/a")
		h.time = h.time.Add(-90 * time.Second) // For the member, the last write now lies in the future.
		h.compact(h.rev)
		m.apply()
		m.scrub(1000, nil)
		require.Zero(t, m.history.FailedSaves.Load())
		require.Zero(t, m.checkCovered())
	})
	t.Run("back", func(t *testing.T) {
		h := newTimeline(1)
		m := newMember(t, h, nil)
		h.write(15*time.Minute, "/registry/pods/a")
		h.write(-10*time.Minute, "/registry/pods/a")
		for range 17 {
			h.write(time.Hour, "/registry/pods/a")
		}
		h.compact(3)
		m.apply()
		m.scrub(1000, nil)
		h.compact(h.rev)
		m.apply()
		m.scrub(1000, nil)
		require.Zero(t, m.checkCovered())
		// ReadSince must find each version when it is given a time just before the version was replaced.
		for _, v := range h.all[:len(h.all)-1] {
			found := false
			find := func(r *mvcc.Version) error {
				found = found || r.Rev == v.rev
				return nil
			}
			require.NoError(t, m.history.ReadSince(t.Context(), all, v.replacedAt.Add(-time.Second), find, find))
			require.True(t, found, "%s, replaced at %s", v, v.replacedAt)
		}
	})
}

// TestLimitsChange restarts a member with different limits. If the earlier limits made the history drop some
// versions, the history must not claim to have those versions after the restart.
func TestLimitsChange(t *testing.T) {
	f := newRetentionFixture(t)
	long := history.Limits{Retention: 3 * day, MaxBytes: 1 << 30}
	short := history.Limits{Retention: 2 * time.Hour, MaxBytes: 1 << 30}
	for i, limits := range []map[string]history.Limits{
		{"secrets": {}, "pods": short}, {"nodes": long}, {"secrets": long, "pods": long}, {}, {"nodes": {}, "pods": long}, {"nodes": long},
	} {
		require.NoError(t, f.state.Flush()) // Flush, or the restart would replay the whole log.
		f.close()
		f.cfg.Resources = limits
		f.open()
		f.apply()
		for range 2 {
			for key := range retentions {
				if l, own := limits[strings.Split(key, "/")[2]]; !own || l != (history.Limits{}) {
					f.checkComplete(key)
				}
			}
			f.simulate(30)
			require.NoError(t, f.history.Trim(t.Context()))
		}
		if i == 2 {
			f.checkAge("/registry/pods/a", 3*day)
		}
	}
}

// A member starts before its clock is set. Afterwards, the history must not claim to have the versions that it deleted.
func TestStartWithUnsetClock(t *testing.T) {
	m := newMember(t, newTimeline(7), func(cfg *history.Config) { cfg.Limits.MaxBytes = 100 << 10 })
	m.writeBurst(500)
	require.NoError(t, m.history.Trim(t.Context()))
	before, _ := m.history.Since(all)
	require.NotZero(t, before)

	m.close()
	m.cfg.Clock = clock.NewManual(time.Unix(30, 0))
	m.open()
	m.apply() // This also sets the clock.
	after, _ := m.history.Since(all)
	require.Equal(t, before.UnixMilli(), after.UnixMilli())
}
