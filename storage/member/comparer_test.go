package member_test

import (
	"context"
	"fmt"
	"io/fs"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/member"
)

// damage changes the last byte of every version of a key in a closed member's state, as a bug or a faulty
// disk would.
func (n *node) damage(key string) {
	n.c.t.Helper()
	db, err := engine.Open(engine.Config{
		FS: n.fs, Dir: "data/state", CacheBytes: 1 << 20, MemTableBytes: 1 << 20,
		Clock: clock.Real{}, Logger: slog.New(slog.DiscardHandler),
		Fatal: func(err error) { panic(err) },
	})
	require.NoError(n.c.t, err)
	it, err := db.NewIter(&engine.IterOptions{})
	require.NoError(n.c.t, err)
	damaged := 0
	for ok := it.First(); ok; ok = it.Next() {
		prefix, _, _, err := engine.SplitVersion(it.Key())
		if err != nil || len(prefix) < 3 || prefix[2] != 'k' || string(prefix[3:]) != key {
			continue
		}
		v, err := it.ValueAndErr()
		require.NoError(n.c.t, err)
		v = append([]byte{}, v...)
		v[len(v)-1] ^= 1
		require.NoError(n.c.t, db.Set(append([]byte{}, it.Key()...), v, engine.NoSync))
		damaged++
	}
	require.NoError(n.c.t, it.Close())
	require.Positive(n.c.t, damaged)
	require.NoError(n.c.t, db.Flush())
	require.NoError(n.c.t, db.Close())
}

// TestCompare checks that Compare identifies the member with damaged data.
func TestCompare(t *testing.T) { simulate(t, testCompare) }

func testCompare(t *testing.T) {
	c := newCluster(t, 3, withStableLeader)
	for i := range 40 {
		c.nodes[i%3].put(fmt.Sprintf("%s/%d", groupKeys[i%4], i), "value")
	}
	for _, n := range c.nodes {
		got, err := n.Compare(t.Context())
		require.NoError(t, err)
		require.Len(t, got.Compared, 3)
		require.Empty(t, got.Missing)
		require.Empty(t, got.Different)
		require.Equal(t, c.nodes[0].Revision(), got.Revision)
	}

	// Compact, and stop one member. Compare must report that member as missing, not as different.
	c.nodes[0].do(&evaluate.Compact{Revision: c.nodes[0].Revision()})
	bad := c.nodes[1]
	id := bad.id()
	bad.close()
	var got member.Comparison
	var err error
	c.eventually(func() bool {
		got, err = c.nodes[0].Compare(t.Context())
		require.NoError(t, err)
		return len(got.Compared) == 2
	}, "the compaction does not take effect")
	require.Equal(t, []uint64{id}, got.Missing)
	require.Empty(t, got.Different)

	bad.damage(fmt.Sprintf("%s/%d", groupKeys[2], 2))
	c.open(bad)
	for _, n := range c.nodes {
		c.eventually(func() bool {
			got, err = n.Compare(t.Context())
			require.NoError(t, err)
			return len(got.Missing) == 0
		}, "the restarted member was not compared")
		require.Equal(t, []uint64{id}, got.Different)
	}

	got, err = bad.CompareSelf(t.Context())
	require.NoError(t, err)
	require.Contains(t, got.Different, id)

	// If only two members are compared and they differ, neither has a majority.
	c.nodes[2].close()
	got, err = c.nodes[0].Compare(t.Context())
	require.NoError(t, err)
	require.Equal(t, got.Compared, got.Different)
	require.True(t, got.IsTie())
}

// hangingCopyFS is a disk that hangs when the state is copied for a hash.
type hangingCopyFS struct {
	engine.FS
	hang func()
}

func (f hangingCopyFS) MkdirAll(dir string, perm fs.FileMode) error {
	if strings.Contains(dir, "checkpoints/") {
		f.hang()
	}
	return f.FS.MkdirAll(dir, perm)
}

// A comparison omits a member that is connected but never finishes its hash.
func TestCompareOmitsHangingMember(t *testing.T) {
	hung, hangs := context.WithCancel(t.Context())
	defer hangs()
	var slow string
	c := newCluster(t, 3, func(cfg *member.Config) {
		if slow == "" {
			slow = cfg.Name
			cfg.CacheBytes = 1 << 20
			cfg.FS = hangingCopyFS{cfg.FS, func() {
				hangs()
				<-t.Context().Done()
			}}
		}
	})
	at := slices.IndexFunc(c.nodes, func(n *node) bool { return n.name == slow })
	n := c.nodes[(at+1)%3]
	n.put("too large to be hashed in place", strings.Repeat("v", 1<<17))
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	for _, compare := range []func(context.Context) (member.Comparison, error){n.Compare, n.CompareSelf} {
		c.eventually(func() bool {
			got, err := compare(ctx)
			require.NoError(t, err)
			require.Contains(t, got.Missing, c.nodes[at].id())
			require.Empty(t, got.Different)
			return hung.Err() != nil && len(got.Compared) == 2
		}, "the members do not connect")
	}
}

// newDamagedCluster returns a cluster of three, whose first member has a damaged key.
func newDamagedCluster(t *testing.T) *cluster {
	t.Helper()
	c := newCluster(t, 3, nil)
	bad := c.nodes[0]
	bad.put("k", "v")
	bad.put("other", "v")
	c.requireSameData()
	bad.close()
	bad.damage("k")
	c.open(bad)
	return c
}

// A member that is starting can compare its data with other members, even if their compacted revisions differ.
func TestCompareSelfAcrossCompactions(t *testing.T) { simulate(t, testCompareSelfAcrossCompactions) }

func testCompareSelfAcrossCompactions(t *testing.T) {
	c := newDamagedCluster(t)
	bad := c.nodes[0]
	for i, n := range c.nodes[1:] {
		n.CompactWithoutScrub(n.Revision() - int64(i))
	}
	for _, n := range c.nodes {
		c.eventually(func() bool {
			got, err := n.CompareSelf(t.Context())
			require.NoError(t, err)
			return len(got.Compared) > 1 && slices.Contains(got.Different, n.id()) == (n == bad)
		}, "the member is not compared")
	}
}

// Two members have different hashes. The third member must break the tie, although it has compacted at a different
// revision.
func TestCompareBreaksATie(t *testing.T) { simulate(t, testCompareBreaksATie) }

func testCompareBreaksATie(t *testing.T) {
	c := newDamagedCluster(t)
	bad := c.nodes[0]
	healthy := c.nodes[1]
	third := c.nodes[2]
	third.CompactWithoutScrub(third.Revision() - 1)
	c.eventually(func() bool { return healthy.IsConnected(bad.id()) && healthy.IsConnected(third.id()) }, "the members do not connect")
	got, err := healthy.Compare(t.Context())
	require.NoError(t, err)
	require.Equal(t, []uint64{bad.id()}, got.Different)
}

// While HashKV runs, the store is compacted past the revision being hashed. If the caller did not ask for a
// specific revision, the call must still succeed.
func TestHashOvertakenByCompaction(t *testing.T) {
	var overtake atomic.Pointer[func()]
	c := newCluster(t, 1, func(cfg *member.Config) {
		cfg.FS = hangingCopyFS{cfg.FS, func() {
			if fn := overtake.Swap(nil); fn != nil {
				(*fn)()
			}
		}}
	})
	n := c.nodes[0]
	n.put("too large to be hashed in place", strings.Repeat("v", 1<<17))
	overtake.Store(new(func() { n.do(&evaluate.Compact{Revision: n.put("k", "v")}) }))
	res, err := n.HashKV(t.Context(), 0)
	require.NoError(t, err)
	require.Nil(t, overtake.Load())
	require.Equal(t, n.Revision(), res.HashRevision)
}
