package member_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/route"
)

// TestLargeHashDoesNotFillBlockCache checks that hashing a large state does not fill the block cache.
func TestLargeHashDoesNotFillBlockCache(t *testing.T) {
	simulate(t, testLargeHashDoesNotFillBlockCache)
}

func testLargeHashDoesNotFillBlockCache(t *testing.T) {
	c := newCluster(t, 1, func(cfg *member.Config) { cfg.CacheBytes = 8 << 20 })
	n := c.nodes[0]
	rng := rand.New(rand.NewPCG(1, 1))
	for i := range 300 {
		value := make([]byte, 5000)
		for i := range value {
			value[i] = byte(rng.Uint32())
		}
		n.put(fmt.Sprintf("/registry/pods/shop/%d", i%200), string(value))
	}
	rev := n.Revision()
	n.put("/registry/events/later", "x")
	hash := func(rev int64) member.HashResult {
		cached := n.CachedBytes()
		res, err := n.HashKV(t.Context(), rev)
		require.NoError(t, err)
		require.Less(t, n.CachedBytes(), cached+100_000) // An LSM compaction may shrink the cache.
		return res
	}
	// Call EachVersion only for its side effect: it flushes the memtables.
	require.NoError(t, n.EachVersion(t.Context(), func(*mvcc.Version) error { return nil }))
	// A compaction must not change the hash at the compacted revision.
	head := hash(0)
	before := hash(rev)
	n.compact(rev)
	require.Equal(t, before, hash(rev))
	_, err := n.HashKV(t.Context(), rev-1)
	require.ErrorIs(t, err, mvcc.ErrCompacted)

	compacted := hash(0)
	require.NotEqual(t, head.Hash, compacted.Hash)
	// HashKV normally reads a Pebble checkpoint of the state. Make checkpoints fail, and expect the same hash.
	require.NoError(t, n.fs.RemoveAll("data/checkpoints"))
	f, err := n.fs.Create("data/checkpoints", "")
	require.NoError(t, err)
	require.NoError(t, f.Close())
	read, err := n.HashKV(t.Context(), 0)
	require.NoError(t, err)
	require.Equal(t, compacted, read)
}

// TestHashAtTheCompactedRevision checks that the hash at a revision stays the same after the store is compacted at that
// revision and scrubbed.
func TestHashAtTheCompactedRevision(t *testing.T) {
	runWithBothRouteTables(t, func(t *testing.T, routes *route.Table) {
		t.Helper()
		m := start(t, engine.NewMem(), routes)
		prefixes := []string{"/registry/events/", "/registry/leases/", "/registry/pods/", "k"}
		compact := func() {
			rev := m.Revision()
			do(t, m, &evaluate.Put{Key: []byte("later"), Value: []byte("x")})
			before, err := m.HashKV(t.Context(), rev)
			require.NoError(t, err)
			do(t, m, &evaluate.Compact{Revision: rev})
			require.NoError(t, m.CompactWait(t.Context(), rev))
			for range 2 {
				after, err := m.HashKV(t.Context(), rev)
				require.NoError(t, err)
				require.Equal(t, before, after, "revision %d", rev)
			}
			above, err := m.HashKV(t.Context(), rev+1)
			require.NoError(t, err)
			require.Equal(t, rev, above.CompactRevision)
			_, err = m.HashKV(t.Context(), rev-1)
			require.ErrorIs(t, err, mvcc.ErrCompacted)
		}
		// Run several rounds, to cover versions that have survived an earlier compaction.
		for round := range 3 {
			for i := range 60 {
				key := fmt.Appendf(nil, "%s%d", prefixes[i%4], i%7)
				do(t, m, &evaluate.Put{Key: key, Value: fmt.Append(nil, round, i)})
				if i%5 == 0 {
					do(t, m, &evaluate.DeleteRange{Key: key})
				}
			}
			compact()
		}
		// Finally, check the hash with all keys deleted.
		do(t, m, &evaluate.DeleteRange{Key: []byte{0}, End: []byte{0xff}})
		compact()
		require.NoError(t, m.Close())
	})
}

// polledContext counts the calls of Err, which a scan of the store makes.
type polledContext struct {
	context.Context
	polls int
}

func (c *polledContext) Err() error {
	c.polls++
	return c.Context.Err()
}

// HashKV must not mistake the position of an interrupted scrub for a compaction.
func TestHashAfterInterruptedScrub(t *testing.T) {
	m := start(t, engine.NewMem(), nil)
	for i := range 10 {
		do(t, m, &evaluate.Put{Key: []byte("k"), Value: fmt.Append(nil, i)})
	}
	for i := range 50 { // Make enough changes for a scan to poll its context.
		do(t, m, manyPuts(100*i, 100))
	}
	const interruptedAt = 5
	m.CompactWithoutScrub(interruptedAt)
	require.NoError(t, m.CompactWait(t.Context(), interruptedAt))
	require.EqualValues(t, interruptedAt, m.Scrubbed())

	rev := m.Revision()
	ctx := &polledContext{Context: t.Context()}
	require.NoError(t, m.SaveHashTail(ctx, rev))
	require.Zero(t, ctx.polls, "the store was read for a useless checksum")
	do(t, m, &evaluate.Compact{Revision: rev})
	got, err := m.HashKV(t.Context(), rev)
	require.NoError(t, err)
	require.Equal(t, rev, got.CompactRevision)
	want, _, err := m.Hash(t.Context())
	require.NoError(t, err)
	require.Equal(t, want, got.Hash)
	require.NoError(t, m.Close())
}

// A compaction that waits for a lagging group must not affect the hash, even if a copy of the state is hashed.
func TestHashBeforePendingCompaction(t *testing.T) { simulate(t, testHashBeforePendingCompaction) }

func testHashBeforePendingCompaction(t *testing.T) {
	n := newCluster(t, 1, withStableLeader).nodes[0]
	rev := n.do(&evaluate.Put{Key: []byte("k"), Value: make([]byte, 100_000)}).Revision
	want, err := n.HashKV(t.Context(), 0)
	require.NoError(t, err)
	n.CompactAhead(rev + 1)
	got, err := n.HashKV(t.Context(), 0)
	require.NoError(t, err)
	require.Equal(t, want, got)
}

// One group's snapshot can be compacted past the other groups. A hash of the newest revision must wait for them.
func TestHashBetweenSnapshots(t *testing.T) { simulate(t, testHashBetweenSnapshots) }

func testHashBetweenSnapshots(t *testing.T) {
	n := newCluster(t, 1, withStableLeader).nodes[0]
	n.NotifyRestoring(n.put("k", "1") + 1)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	_, err := n.HashKV(ctx, 0)
	require.ErrorIs(t, err, context.Canceled)
	rev := n.put("k", "2")
	n.CompactWithoutScrub(rev) // Applying the snapshot also compacts the group's store.
	got, err := n.HashKV(t.Context(), 0)
	require.NoError(t, err)
	require.Equal(t, rev, got.HashRevision)
}
