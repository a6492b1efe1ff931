package history_test

import (
	"cmp"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/seeds"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/history"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// trimModel is a member with random limits, whose trims are checked against sizes that the test measures itself.
type trimModel struct {
	*member
	resources []string
	// scratch gives its format to the sstables that measure sizes.
	scratch *engine.DB
	// scrubs holds the number of the scrub that copied each version to the history.
	scrubs map[mvcc.Revision]int
	// compressible is set if some values compress well. A cut for the total limit can then delete much more, because it
	// assumes that all versions compress alike.
	compressible bool
}

// stored returns the versions in the history.
func (m *trimModel) stored(resource string) (all []*version) {
	found := map[mvcc.Revision]bool{}
	require.NoError(m.t, m.history.Read(m.t.Context(), prefix("/registry/"+resource+"/"), time.Time{}, farFuture, func(v *mvcc.Version) error {
		found[v.Rev] = true
		return nil
	}))
	return slices.DeleteFunc(slices.Clone(m.h.all), func(v *version) bool { return !found[v.rev] })
}

// obsoleteAt returns the time that decides the slot of v.
func (v *version) obsoleteAt() time.Time {
	if v.value == deleted {
		return v.at
	}
	return v.replacedAt
}

// size returns the size on disk of one resource's versions. It writes an sstable for each slot. If perScrub is set, it
// writes one for each slot and scrub, which takes more space.
func (m *trimModel) size(versions []*version, perScrub bool) (n int64) {
	tables := map[[2]int64][]*version{}
	for _, v := range versions {
		at := [2]int64{v.obsoleteAt().Truncate(history.UsageResolution).Unix()}
		if perScrub {
			at[1] = int64(m.scrubs[v.rev])
		}
		tables[at] = append(tables[at], v)
	}
	fs := engine.NewMem()
	for _, rows := range tables {
		slices.SortFunc(rows, func(a, b *version) int { return cmp.Or(cmp.Compare(a.key, b.key), cmp.Compare(b.rev.Main, a.rev.Main)) })
		w, err := engine.NewTableWriter(m.scratch, fs, "table")
		require.NoError(m.t, err)
		for _, v := range rows {
			require.NoError(m.t, w.Set(engine.AppendVersion([]byte(v.key), v.rev.Main, 0), fmt.Append(nil, v.rev.Main, v.value)))
		}
		require.NoError(m.t, w.Close())
		info, err := fs.Stat("table")
		require.NoError(m.t, err)
		n += info.Size()
	}
	return n
}

// write adds a burst or a steady series of writes, and scrubs them into the history.
func (m *trimModel) write(values map[string]func() string, keys map[string]int) {
	h := m.h
	pause := []time.Duration{20 * time.Millisecond, 200 * time.Millisecond, 10 * time.Second}[h.rng.IntN(3)]
	busy := m.resources[h.rng.IntN(len(m.resources))]
	for n, bytes := 50+h.rng.IntN(500), 0; n > 0 && bytes < 1<<20; n-- {
		r := busy
		if h.rng.IntN(5) == 0 {
			r = m.resources[h.rng.IntN(len(m.resources))]
		}
		h.writeValue(pause, values[r], fmt.Sprintf("/registry/%s/%d", r, h.rng.IntN(keys[r])))
		bytes += len(h.all[len(h.all)-1].value)
	}
	m.scrubAll()
	for _, v := range h.all {
		if m.scrubs[v.rev] == 0 && !v.obsoleteAt().IsZero() {
			m.scrubs[v.rev] = int(h.rev)
		}
	}
}

// trim trims the history, and checks that it has deleted enough, and not too much.
func (m *trimModel) trim() {
	t := m.t
	sinceBefore := map[string]time.Time{}
	before := map[string][]*version{}
	for _, r := range m.resources {
		sinceBefore[r], _ = m.history.Since(prefix("/registry/" + r + "/"))
		before[r] = m.stored(r)
	}
	// The countdown ends a trim that loops.
	require.NoError(t, m.history.Trim(&countdownContext{t.Context(), 1000}))

	var total, usableTotal int64
	var unexplained []string
	for _, r := range m.resources {
		limits, own := m.cfg.Resources[r]
		if !own {
			limits = m.cfg.Limits
		}
		since, _ := m.history.Since(prefix("/registry/" + r + "/"))
		after := m.stored(r)
		for _, v := range before[r] {
			if v.obsoleteAt().After(since) {
				require.True(t, slices.Contains(after, v), "%s is missing at revision %d", v.key, v.rev.Main)
			}
		}
		size := m.size(after, false)
		total += size
		require.LessOrEqual(t, size, limits.MaxBytes*11/10, "%s is over its limit", r)

		// Readers use only the versions from the reported start on.
		usable := m.size(slices.DeleteFunc(slices.Clone(after), func(v *version) bool { return v.obsoleteAt().Before(since) }), true)
		usableTotal += usable
		if since.After(sinceBefore[r]) && since.After(m.h.time.Add(-limits.Retention)) &&
			(!own || usable < limits.MaxBytes/3 || m.size(before[r], true) < limits.MaxBytes*3/4) {
			unexplained = append(unexplained, fmt.Sprintf("%s: limit %d, had %d (%d versions), has %d (%d versions), usable %d", r,
				limits.MaxBytes, m.size(before[r], true), len(before[r]), m.size(after, true), len(after), usable))
		}
	}
	require.LessOrEqual(t, total, m.cfg.Limits.MaxBytes*11/10, "the history is over its limit")
	fairShare := m.cfg.Limits.MaxBytes / 3
	if m.compressible {
		fairShare /= 5
	}
	if usableTotal < fairShare {
		require.Empty(t, unexplained, "too much was deleted: %d of %d bytes are left, %d usable", total, m.cfg.Limits.MaxBytes, usableTotal)
	}
}

// TestRandomTrims checks the size limits with random resources, limits, values and rates of writes.
func TestRandomTrims(t *testing.T) {
	runs := uint64(6)
	if testing.Short() {
		runs = 2
	}
	scratch, err := engine.Open(engine.Config{
		Dir: "scratch", FS: engine.NewMem(), Packed: true, CacheBytes: 1 << 20, MemTableBytes: 256 << 10,
		Logger: slog.New(slog.DiscardHandler), Fatal: func(err error) { panic(err) },
	})
	require.NoError(t, err)
	defer func() { require.NoError(t, scratch.Close()) }()
	first := seeds.First()
	for seed := first; seed < first+runs; seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Logf("PEBBLEDASH_SEED=%d go test ./storage/history -run TestRandomTrims/^%[1]d$", seed)
			h := newTimeline(seed)
			pick := func(from ...int) int { return from[h.rng.IntN(len(from))] }
			values := map[string]func() string{}
			keys := map[string]int{}
			m := &trimModel{scratch: scratch, scrubs: map[mvcc.Revision]int{}}
			m.member = newMember(t, h, func(cfg *history.Config) {
				cfg.Limits.MaxBytes = int64(pick(300<<10, 1<<20, 1<<30))
				for _, r := range []string{"pods", "nodes", "secrets", "jobs", "roles"}[:1+h.rng.IntN(5)] {
					bytes := pick(20, 500, 2000, 8000)
					randomPercent := pick(5, 100, 100)
					values[r] = func() string {
						return h.randomDigits(bytes*randomPercent/100) + strings.Repeat("x", bytes*(100-randomPercent)/100)
					}
					m.compressible = m.compressible || randomPercent < 100
					keys[r] = pick(3, 30, 300)
					if h.rng.IntN(3) > 0 {
						cfg.Resources[r] = history.Limits{
							Retention: time.Duration(pick(1, 24, 72)) * time.Hour, MaxBytes: int64(pick(50<<10, 200<<10, 600<<10, 1<<30)),
						}
					}
					t.Logf("%s: %d keys of %d bytes, %d%% random, limits %v", r, keys[r], bytes, randomPercent, cfg.Resources[r])
				}
			})
			m.resources = slices.Sorted(maps.Keys(keys))
			for range 10 {
				m.write(values, keys)
				if h.rng.IntN(5) == 0 {
					require.NoError(t, m.state.Flush())
					m.close()
					m.open()
				}
				if h.rng.IntN(4) > 0 {
					m.trim()
				}
			}
		})
	}
}
