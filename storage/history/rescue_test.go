package history_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/history"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

const mib = 1 << 20

func newMemberOnDisk(t *testing.T, h *timeline) (*member, *smallDisk) {
	t.Helper()
	m := newMember(t, h, nil)
	m.close()
	disk := &smallDisk{FS: m.fs, left: 1 << 30}
	m.cfg.FS = disk
	m.open()
	return m, disk
}

func TestLackOfSpaceDeletesOnlyWhatSaves(t *testing.T) {
	h := newTimeline(1)
	m, disk := newMemberOnDisk(t, h)
	for range 20 {
		h.writeValue(10*time.Minute, func() string { return h.randomDigits(20_000) }, "/registry/pods/a")
	}
	m.scrubAll()
	before := m.trimmed()
	used, err := m.history.DiskUsage()
	require.NoError(t, err)
	for _, disk.left = range []uint64{400 * mib, 64 * mib, 10 * mib} {
		require.NoError(t, m.history.Rescue(t.Context()))
		require.Equal(t, before, m.trimmed(), "%d bytes are free", disk.left)
	}

	disk.left = 64*mib - used/4
	require.NoError(t, m.history.Rescue(t.Context()))
	after := m.trimmed()
	require.Less(t, len(after), len(before))
	require.Greater(t, len(after), len(before)/2)
	require.Equal(t, before[len(before)-len(after):], after)
	m.checkComplete("/registry/pods/a")
}

func TestShortLackOfSpaceLeavesNoGap(t *testing.T) {
	h := newTimeline(1)
	m, disk := newMemberOnDisk(t, h)
	disk.left = 400 * mib
	round := func() history.Reach {
		for range 10 {
			h.writeValue(time.Second, func() string { return string(make([]byte, mib)) }, "/registry/pods/a")
		}
		m.scrubAll()
		return m.history.Reach(mvcc.CoreGroup, m.store.CompleteFrom())
	}
	require.Empty(t, round().Gaps)
	round()
	round()
	require.Len(t, round().Gaps, 1, "the history stops adding")
}

// repeatScrubs restarts the member as after a crash that has lost the progress of all scrubs.
func (m *member) repeatScrubs() {
	m.t.Helper()
	m.close()
	require.NoError(m.t, m.fs.RemoveAll("state"))
	m.open()
	m.apply()
}

func TestCrashDuringLackOfSpaceWidensNoGap(t *testing.T) {
	h := newTimeline(1)
	m, disk := newMemberOnDisk(t, h)
	write := func() {
		for range 5 {
			h.write(time.Minute, "/registry/pods/a")
		}
	}
	write()
	m.scrubAll()
	exact := h.rev
	disk.left = 100 * mib
	write()
	m.scrubAll()
	write()
	m.repeatScrubs()
	m.scrubAll()
	require.Equal(t, []history.Interval{{From: exact, To: h.rev}}, m.history.Reach(mvcc.CoreGroup, m.store.CompleteFrom()).Gaps)
}

// Whatever the free space does, each revision that the history claims is exact.
func TestReachIsExactDespiteLackOfSpace(t *testing.T) {
	numGaps := 0
	for seed := range uint64(20) {
		h := newTimeline(seed)
		m, disk := newMemberOnDisk(t, h)
		isLossy := seed%2 == 0
		for range 10 {
			for range 1 + h.rng.IntN(8) {
				h.write(time.Minute, fmt.Sprint("/registry/pods/", h.rng.IntN(6)))
			}
			h.compact(h.rev)
			m.apply()
			if h.rng.IntN(4) == 0 {
				m.repeatScrubs()
			}
			m.scrub(1, func() bool {
				disk.left = []uint64{1 << 30, 100 * mib}[h.rng.IntN(2)]
				if isLossy && h.rng.IntN(10) == 0 {
					disk.left = 20 * mib
				}
				return true
			})
			reach := m.history.Reach(mvcc.CoreGroup, m.store.CompleteFrom())
			require.True(t, isLossy || reach.From == 0, "seed %d: the history begins at %d", seed, reach.From)
			numGaps += len(reach.Gaps)
			there := m.read(all, time.Time{}, farFuture, true)
			current := map[string]*version{}
			for _, v := range h.all {
				current[v.key] = v
				rev := v.rev.Main
				if rev < reach.From || slices.ContainsFunc(reach.Gaps, func(g history.Interval) bool { return g.From < rev && rev < g.To }) {
					continue
				}
				for _, c := range current {
					if c.value != deleted || c.rev.Main > reach.From {
						require.Contains(t, there, c.String(), "seed %d, revision %d, %+v", seed, rev, reach)
					}
				}
			}
		}
	}
	require.Positive(t, numGaps)
}
