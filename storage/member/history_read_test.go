package member_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/history"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/route"
)

// versions calls Member.Versions, and returns the response header and each version as text.
func (n *node) versions(r *member.VersionsRequest) (h member.VersionsHead, all []string, err error) {
	err = n.Versions(n.c.t.Context(), r,
		func(head *member.VersionsHead) error {
			h = *head
			return nil
		},
		func(v *member.PastVersion) error {
			require.WithinDuration(n.c.t, clock.Real{}.Now(), v.Time, time.Hour)
			text := fmt.Sprintf("%s@%d %s", v.Key, v.Rev.Main, v.Value)
			if v.Tombstone {
				text = fmt.Sprintf("%s@%d deleted", v.Key, v.Rev.Main)
			}
			all = append(all, text)
			return nil
		})
	return h, all, err
}

// TestVersions compares the members' history with what was written, after compactions and restarts.
func TestVersions(t *testing.T) { simulate(t, testVersions) }

func testVersions(t *testing.T) {
	c := newCluster(t, 3, func(cfg *member.Config) {
		withStableLeader(cfg)
		withHistory(cfg)
		// Larger deletes are bulk deletes.
		cfg.MaxListedKeys = 2
	})
	type version struct {
		rev        int64
		key, value string
	}
	var written []version
	rng := rand.New(rand.NewPCG(3, 5))
	keys := []string{
		"/registry/pods/shop/a", "/registry/pods/shop/b", "/registry/pods/shopping/a", "/registry/deployments/shop/a",
		"/registry/namespaces/shop", "/registry/namespaces/other", "/registry/example.com/widgets/shop/w", "/other",
	}
	there := map[string]bool{}
	for i := range 150 {
		n := c.nodes[rng.IntN(3)]
		key := keys[rng.IntN(len(keys))]
		v := version{key: key, value: fmt.Sprint(i)}
		if there[key] && rng.IntN(4) == 0 {
			v.value = "deleted"
			v.rev = n.do(&evaluate.DeleteRange{Key: []byte(key)}).Revision
		} else {
			v.rev = n.put(key, v.value)
		}
		there[key] = v.value != "deleted"
		written = append(written, v)
		if i%25 == 24 {
			rev := n.do(&evaluate.DeleteRange{Key: []byte("/registry/"), End: []byte("/registry0")}).Revision
			for _, key := range keys {
				if there[key] && strings.HasPrefix(key, "/registry/") {
					written = append(written, version{rev, key, "deleted"})
					there[key] = false
				}
			}
		}
		if i%20 == 0 {
			n.do(&evaluate.Compact{Revision: v.rev - int64(rng.IntN(3))})
		}
		if i%60 == 30 {
			require.NoError(t, n.CompactWait(t.Context(), n.Compacted()))
			n.close()
			c.open(n)
		}
	}
	c.requireSameData()
	first := written[0].rev
	last := written[len(written)-1].rev
	want := func(is func(string) bool, from, to int64) (all []string) {
		sorted := slices.Clone(written)
		slices.SortStableFunc(sorted, func(a, b version) int { return strings.Compare(a.key, b.key) })
		for i, v := range sorted {
			current := i+1 == len(sorted) || sorted[i+1].key != v.key || sorted[i+1].rev > from
			if is(v.key) && v.rev <= to && (v.rev > from || (current && v.value != "deleted")) {
				all = append(all, fmt.Sprintf("%s@%d %s", v.key, v.rev, v.value))
			}
		}
		return all
	}
	for range 60 {
		from := first + rng.Int64N(last-first)
		to := from + rng.Int64N(last-from+1)
		if rng.IntN(3) == 0 {
			to = from
		}
		n := c.nodes[rng.IntN(3)]
		r := &member.VersionsRequest{Key: []byte("/registry/"), End: []byte("/registry0"), From: member.Moment{Revision: from}, To: member.Moment{Revision: to}}
		h, got, err := n.versions(r)
		require.NoError(t, err)
		require.Equal(t, member.VersionsHead{Revision: last, From: from, To: to}, h)
		require.Equal(t, want(func(key string) bool { return strings.HasPrefix(key, "/registry/") }, from, to), got)

		r.ChangedOnly = true
		_, got, err = n.versions(r)
		require.NoError(t, err)
		require.Equal(t, want(func(key string) bool {
			return strings.HasPrefix(key, "/registry/") &&
				slices.ContainsFunc(written, func(v version) bool { return v.key == key && from < v.rev && v.rev <= to })
		}, from, to), got)

		r.Namespace = "shop"
		r.ChangedOnly = false
		_, got, err = n.versions(r)
		require.NoError(t, err)
		require.Equal(t, want(func(key string) bool { return strings.Contains(key, "/shop/") || key == "/registry/namespaces/shop" }, from, to), got)

		r.Start = []byte(keys[rng.IntN(len(keys))])
		_, got, err = n.versions(r)
		require.NoError(t, err)
		require.Equal(t, want(func(key string) bool {
			return (strings.Contains(key, "/shop/") || key == "/registry/namespaces/shop") && key >= string(r.Start)
		}, from, to), got)

		_, got, err = n.versions(&member.VersionsRequest{Key: []byte(keys[0]), Serializable: true})
		require.NoError(t, err)
		require.Equal(t, want(func(key string) bool { return key == keys[0] }, 0, last), got)
	}

	n := c.nodes[0]
	for r, want := range map[*member.VersionsRequest]error{
		{Key: []byte("a"), From: member.Moment{Revision: last + 1}}:                                    mvcc.ErrFutureRevision,
		{Key: []byte("a"), From: member.Moment{Revision: last}, To: member.Moment{Revision: last - 1}}: member.ErrFromAfterTo,
	} {
		_, _, err := n.versions(r)
		require.ErrorIs(t, err, want)
	}
	enough := errors.New("enough")
	require.ErrorIs(t, n.Versions(t.Context(), &member.VersionsRequest{Key: []byte(keys[0])},
		func(*member.VersionsHead) error { return nil }, func(*member.PastVersion) error { return enough }), enough)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	require.Error(t, n.Versions(ctx, &member.VersionsRequest{Key: []byte(keys[0])}, nil, nil))
}

// TestEachVersion: a full scan sees the latest writes, does not fill the block cache, and leaves no files.
func TestEachVersion(t *testing.T) { simulate(t, testEachVersion) }

func testEachVersion(t *testing.T) {
	c := newCluster(t, 1, func(cfg *member.Config) { cfg.CacheBytes = 8 << 20 })
	n := c.nodes[0]
	rng := rand.New(rand.NewPCG(1, 1))
	want := map[string]int64{}
	for i := range 200 {
		value := make([]byte, 5000)
		for i := range value {
			value[i] = byte(rng.Uint32())
		}
		key := fmt.Sprintf("/registry/pods/shop/%d", i)
		want[key] = n.put(key, string(value))
	}
	before := n.CachedBytes()
	got := map[string]int64{}
	require.NoError(t, n.EachVersion(t.Context(), func(v *mvcc.Version) error {
		got[string(v.Key)] = v.Rev.Main
		require.Len(t, v.Value, 5000)
		return nil
	}))
	require.Equal(t, want, got)
	require.InDelta(t, before, n.CachedBytes(), 100_000)
	names, err := n.fs.List("data/checkpoints")
	require.NoError(t, err)
	require.Empty(t, names)

	// A scan normally reads a Pebble checkpoint of the state. Make checkpoints fail, and check that the scan works
	// without one.
	require.NoError(t, n.fs.RemoveAll("data/checkpoints"))
	f, err := n.fs.Create("data/checkpoints", "")
	require.NoError(t, err)
	require.NoError(t, f.Close())
	count := 0
	most := int64(0)
	require.NoError(t, n.EachVersion(t.Context(), func(*mvcc.Version) error {
		count++
		most = max(most, n.CachedBytes())
		return nil
	}))
	require.Len(t, want, count)
	require.Greater(t, most, before+100_000, "the scan did not go through the block cache")
	require.InDelta(t, before, n.CachedBytes(), 100_000, "the cache has grown")
}

// TestVersionsDropped runs a compaction during a read of versions. If the member keeps a history, the reader
// still gets every version. Otherwise the read fails with ErrVersionsDropped.
func TestVersionsDropped(t *testing.T) { simulate(t, testVersionsDropped) }

func testVersionsDropped(t *testing.T) {
	for _, with := range []bool{true, false} {
		c := newCluster(t, 1, func(cfg *member.Config) {
			if with {
				withHistory(cfg)
			}
		})
		n := c.nodes[0]
		c.eventually(func() bool { return n.Formats() == group.NewestFormats }, "the level does not rise")
		first := n.put("/registry/pods/a/0", "")
		var last int64
		for i := range 100 {
			last = n.put(fmt.Sprintf("/registry/pods/a/%d", i%5), strings.Repeat("x", 3000))
		}
		r := &member.VersionsRequest{
			Key: []byte("/registry/pods/"), End: []byte("/registry/pods0"), From: member.Moment{Revision: first}, SmallBatches: true,
		}
		count := 0
		err := n.Versions(t.Context(), r, func(*member.VersionsHead) error { return nil }, func(*member.PastVersion) error {
			if count++; count == 1 {
				n.do(&evaluate.Compact{Revision: last})
				return n.CompactWait(t.Context(), last)
			}
			return nil
		})
		if with {
			require.NoError(t, err)
			require.Equal(t, 101, count)
		} else {
			require.ErrorIs(t, err, member.ErrVersionsDropped)
			require.Less(t, count, 100)
		}
	}
}

// frozenClock is a clock that always shows the same time.
type frozenClock struct {
	clock.Real
	now time.Time
}

func (c *frozenClock) Now() time.Time { return c.now }

// TestHistoryStartWithEqualTimestamps freezes the clock, so that all versions get the same timestamp. After dropping
// some of them, the history must report correctly from which revision it is complete.
func TestHistoryStartWithEqualTimestamps(t *testing.T) {
	now := &frozenClock{now: clock.Real{}.Now()}
	c := newCluster(t, 1, func(cfg *member.Config) { cfg.Clock = now })
	n := c.nodes[0]
	c.eventually(func() bool { return n.Formats() == group.NewestFormats }, "the level does not rise")
	rng := rand.New(rand.NewPCG(1, 2))
	storm := func(times int) (last int64) {
		for range times {
			value := ""
			for range 30 {
				value += fmt.Sprint(rng.Uint64())
			}
			last = n.put("/registry/pods/a", value)
		}
		n.compact(last)
		return last
	}
	begin := storm(10)
	n.close()
	c.configure = func(cfg *member.Config) {
		cfg.Clock = now
		withHistory(cfg)
		cfg.History.MaxBytes = 10 << 10
	}
	c.open(n)
	storm(1000)
	r := &member.VersionsRequest{Key: []byte("/registry/pods/"), End: []byte("/registry/pods0")}
	first := int64(0)
	require.NoError(t, n.Versions(t.Context(), r, func(h *member.VersionsHead) error {
		require.Greater(t, h.Since, begin+100)
		return nil
	}, func(v *member.PastVersion) error {
		if first == 0 {
			first = v.Rev.Main
		}
		return nil
	}))
	require.Greater(t, first, begin+100)
}

// compact compacts at rev, and waits until the versions are deleted.
func (n *node) compact(rev int64) {
	n.do(&evaluate.Compact{Revision: rev})
	require.NoError(n.c.t, n.CompactWait(n.c.t.Context(), rev))
}

// TestDeletedDuringAGap turns the history off, deletes some keys, and turns it on again. The history has missed the
// deletions, but must not show the keys as still existing.
func TestDeletedDuringAGap(t *testing.T) { simulate(t, testDeletedDuringAGap) }

func testDeletedDuringAGap(t *testing.T) {
	c := newCluster(t, 1, withHistory)
	n := c.nodes[0]
	c.eventually(func() bool { return n.Formats() == group.NewestFormats }, "the level does not rise")
	const (
		gone  = "/registry/pods/a/gone"
		again = "/registry/pods/a/again"
		stays = "/registry/pods/a/stays"
	)
	old := n.put(stays, "old")
	for _, key := range []string{gone, again, gone, again} {
		n.put(key, "old")
	}
	n.compact(n.put("other", ""))

	reopen := func(configure func(*member.Config), from, to string) {
		n.close()
		require.NoError(t, n.fs.Rename(from, to))
		c.configure = configure
		c.open(n)
	}
	reopen(nil, "data/history", "aside")
	n.do(&evaluate.DeleteRange{Key: []byte(again), End: []byte(stays)})
	n.compact(n.put("other", ""))
	reopen(withHistory, "aside", "data/history")

	at := member.Moment{Revision: n.put("other", "")}
	n.put(again, "new")
	n.compact(n.put(stays, "new"))
	h, got, err := n.versions(&member.VersionsRequest{Key: []byte("/registry/pods/"), End: []byte("/registry/pods0"), From: at, To: at})
	require.NoError(t, err)
	require.Equal(t, at.Revision-1, h.Since)
	require.Equal(t, []string{fmt.Sprintf("%s@%d old", stays, old)}, got)
}

// TestDeletedAfterClockStep sets the clock back, so that a tombstone is stored in an earlier period than the versions
// before it. A read that skips that period must not show the key.
func TestDeletedAfterClockStep(t *testing.T) { simulate(t, testDeletedAfterClockStep) }

func testDeletedAfterClockStep(t *testing.T) {
	now := new(jumpingClock)
	c := newCluster(t, 1, func(cfg *member.Config) {
		withHistory(cfg)
		cfg.Clock = now
		cfg.History.Retention = 24 * time.Hour
	})
	n := c.nodes[0]
	c.eventually(func() bool { return n.Formats() == group.NewestFormats }, "the level does not rise")
	const (
		gone  = "/registry/pods/a/gone"
		stays = "/registry/pods/a/stays"
	)
	now.ahead.Store(int64(45 * time.Minute))
	old := n.put(stays, "old")
	n.put(gone, "1")
	n.compact(n.put(gone, "2"))

	now.ahead.Store(0)
	n.do(&evaluate.DeleteRange{Key: []byte(gone)})
	n.compact(n.put("other", ""))

	now.ahead.Store(int64(100 * time.Minute))
	at := member.Moment{Revision: n.put("other", "")}
	// This version is also replaced in an earlier period, but it did exist at the moment.
	now.ahead.Store(int64(60 * time.Minute))
	n.compact(n.put(stays, "new"))

	var times []time.Time
	require.NoError(t, n.Versions(t.Context(), &member.VersionsRequest{Key: []byte(gone)},
		func(*member.VersionsHead) error { return nil },
		func(v *member.PastVersion) error {
			times = append(times, v.Time)
			return nil
		}))
	require.Len(t, times, 3)
	require.Greater(t, times[1].Sub(times[2]), 30*time.Minute, "the tombstone is not dated before the previous version")

	_, got, err := n.versions(&member.VersionsRequest{Key: []byte("/registry/pods/"), End: []byte("/registry/pods0"), From: at, To: at})
	require.NoError(t, err)
	require.Equal(t, []string{fmt.Sprintf("%s@%d old", stays, old)}, got)
}

// The history of a resource with a retention of 0 begins at the last compaction.
func TestSinceWithoutRetention(t *testing.T) { simulate(t, testSinceWithoutRetention) }

func testSinceWithoutRetention(t *testing.T) {
	c := newCluster(t, 1, func(cfg *member.Config) {
		withHistory(cfg)
		cfg.History.Resources = map[string]history.Limits{"secrets": {}}
	})
	n := c.nodes[0]
	c.eventually(func() bool { return n.Formats() == group.NewestFormats }, "the level does not rise")
	n.put("/registry/secrets/a/b", "1")
	n.put("/registry/pods/a/b", "1")
	last := n.put("/registry/secrets/a/b", "2")
	n.compact(last)
	for resource, since := range map[string]int64{"secrets": last, "pods": 0} {
		h, _, err := n.versions(&member.VersionsRequest{Key: []byte("/registry/" + resource + "/"), End: []byte("/registry/" + resource + "0")})
		require.NoError(t, err)
		require.Equal(t, since, h.Since, resource)
	}

	// This history does not keep Secrets. So a read of all resources must fail if Secrets are compacted during the
	// read. The next read succeeds, and lists "secrets" in NotKept.
	all := &member.VersionsRequest{Key: []byte("/registry/"), End: []byte("/registry0"), From: member.Moment{Revision: last}}
	err := n.Versions(t.Context(), all, func(h *member.VersionsHead) error {
		require.Empty(t, h.NotKept)
		n.compact(n.put("/registry/secrets/a/b", "3"))
		return nil
	}, func(*member.PastVersion) error { return nil })
	require.ErrorIs(t, err, member.ErrVersionsDropped)
	h, _, err := n.versions(all)
	require.NoError(t, err)
	require.Equal(t, []string{"secrets"}, h.NotKept)
}

// A read at a time before the oldest timestamp must be reported as incomplete.
func TestTimeBeforeTheTimestamps(t *testing.T) { simulate(t, testTimeBeforeTheTimestamps) }

func testTimeBeforeTheTimestamps(t *testing.T) {
	now := new(jumpingClock)
	c := newCluster(t, 1, func(cfg *member.Config) { cfg.Clock = now })
	n := c.nodes[0]
	c.eventually(func() bool { return n.Formats() == group.NewestFormats }, "the level does not rise")
	first := n.put("/registry/idle/a", "")
	began := now.Now()
	for range 48 {
		now.ahead.Add(int64(time.Hour))
		n.put("/registry/pods/a/b", "")
	}
	n.compact(first)
	isComplete := func(hours time.Duration) bool {
		r := &member.VersionsRequest{Key: []byte("/registry/pods/a/c"), From: member.Moment{Time: began.Add(hours * time.Hour)}}
		h, _, err := n.versions(r)
		require.NoError(t, err)
		return h.From >= h.Since
	}
	c.eventually(func() bool { return !isComplete(5) }, "the answer for a forgotten time is called complete")
	require.True(t, isComplete(30))
}

// After a snapshot restore, a group has no timestamps until its first write. The member must not mistake such a group
// for a gap in the history: a read of all keys must return every version.
func TestHistoryWithQuietRestoredGroup(t *testing.T) {
	routes, err := route.Parse(route.DefaultResourceGroups, "/registry")
	require.NoError(t, err)
	source := start(t, engine.NewMem(), routes)
	fs := engine.NewMem()
	defer source.Close()
	put := func(m *member.Member, key string) int64 { return do(t, m, &evaluate.Put{Key: []byte(key)}).Revision }
	put(source, "/registry/pods/a/quiet")
	put(source, "/registry/pods/a/quiet")
	_, err = member.Restore(t.Context(), restoreConfig(t, save(t, source), fs, routes))
	require.NoError(t, err)

	m := start(t, fs, routes, withHistory)
	defer m.Close()
	require.Eventually(t, func() bool { return m.Formats() == group.NewestFormats }, testTimeout, time.Millisecond)
	first := put(m, "/registry/secrets/a/busy")
	last := put(m, "/registry/secrets/a/busy")
	do(t, m, &evaluate.Compact{Revision: last})
	require.NoError(t, m.CompactWait(t.Context(), last))
	var revisions []int64
	require.NoError(t, m.Versions(t.Context(), &member.VersionsRequest{Key: []byte{0}, End: []byte{0}},
		func(h *member.VersionsHead) error { require.LessOrEqual(t, h.Since, first); return nil },
		func(v *member.PastVersion) error { revisions = append(revisions, v.Rev.Main); return nil }))
	require.Equal(t, []int64{2, 3, first, last}, revisions)
}
