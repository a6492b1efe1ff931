package member_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/peer"
)

// TestBulkDeletes checks that large deletions are carried out as bulk deletes, and that the members stay identical. It
// deletes keys across groups in three ways: by range, in a transaction, and by revoking a lease.
func TestBulkDeletes(t *testing.T) { simulate(t, testBulkDeletes) }

func testBulkDeletes(t *testing.T) {
	const keys = 400
	c := newCluster(t, 3, func(cfg *member.Config) {
		withStableLeader(cfg)
		cfg.MaxListedKeys = 20
	})
	key := func(resource string, i int) []byte { return fmt.Appendf(nil, "/registry/%s/%04d", resource, i) }
	resources := []string{"events", "minions", "pods"}
	for i, n := range c.nodes {
		n.do(&evaluate.LeaseGrant{ID: int64(i + 1), TTL: 1000})
		fill := func() {
			for at := 0; at < keys; at += 100 {
				txn := &evaluate.Txn{}
				for j := at; j < at+100; j++ {
					for _, r := range resources {
						txn.Success = append(txn.Success, &evaluate.Put{Key: key(r, j), Value: []byte("v"), Lease: int64(i + 1)})
					}
				}
				n.do(txn)
			}
		}
		left := func() int64 {
			res, err := n.Read(t.Context(), &evaluate.Range{Key: []byte("/registry/"), End: []byte("/registry0"), CountOnly: true}, false, evaluate.TableVersion{})
			require.NoError(t, err)
			return res.Count
		}
		all := &evaluate.DeleteRange{Key: []byte("/registry/"), End: []byte("/registry0")}

		fill()
		before := n.Revision()
		res := n.do(all)
		require.EqualValues(t, len(resources)*keys, res.Deleted)
		require.Equal(t, before+1, res.Revision)
		require.Zero(t, left())
		require.Equal(t, before+2, n.put(string(key("pods", 7)), "again"))
		require.EqualValues(t, 1, left())
		require.EqualValues(t, 1, n.do(all).Deleted)

		fill()
		txn := &evaluate.Txn{}
		for _, r := range resources {
			txn.Success = append(txn.Success, &evaluate.DeleteRange{Key: key(r, 0), End: key(r, 100)}, &evaluate.DeleteRange{Key: key(r, 200)})
		}
		res = n.do(txn)
		for j, r := range res.Responses {
			require.Equal(t, []int64{100, 1}[j%2], r.Deleted)
		}
		require.EqualValues(t, len(resources)*(keys-101), left())
		n.do(&evaluate.LeaseRevoke{ID: int64(i + 1)})
		require.Zero(t, left())
		require.Empty(t, leaseKeys(t, n, int64(i+1)))
	}
	for _, n := range c.nodes {
		c.eventually(func() bool { return n.sink.bulkRevisions() > 0 }, n.name+" published no bulk delete")
	}
	c.requireSameData()
	rev := c.nodes[0].Revision()
	c.nodes[0].do(&evaluate.Compact{Revision: rev})
	for _, n := range c.nodes {
		c.eventually(func() bool { return n.Compacted() == rev }, "no compaction")
		require.NoError(t, n.CompactWait(t.Context(), rev))
	}
}

func leaseKeys(t *testing.T, n *node, id int64) [][]byte {
	t.Helper()
	keys, err := n.LeaseKeys(id)
	require.NoError(t, err)
	return keys
}

// TestForwardedResponseSizeLimit checks that a forwarded request fails, and has no effect, if its answer is too long to
// send back. The same request succeeds if it is sent directly to the leader.
func TestForwardedResponseSizeLimit(t *testing.T) { simulate(t, testForwardedResponseSizeLimit) }

func testForwardedResponseSizeLimit(t *testing.T) {
	c := newCluster(t, 3, func(cfg *member.Config) {
		withStableLeader(cfg)
		cfg.MaxAnswerBytes = 1000
	})
	leader := c.leader()
	var other *node
	for _, n := range c.nodes {
		if n != leader {
			other = n
		}
	}
	for i := range 10 {
		other.put(fmt.Sprintf("k%d", i), strings.Repeat("v", 100))
	}
	all := &evaluate.DeleteRange{Key: []byte("k"), End: []byte("l"), PrevKV: true}
	txn := &evaluate.Txn{Success: []evaluate.Op{&evaluate.Put{Key: []byte("x")}, &evaluate.Range{Key: []byte("k"), End: []byte("l")}}}
	before := leader.Revision()
	for _, op := range []evaluate.Op{all, txn} {
		_, err := other.Do(t.Context(), op, evaluate.TableVersion{})
		require.ErrorIs(t, err, evaluate.ErrAnswerTooLong)
	}
	_, err := other.Do(t.Context(), &evaluate.Put{Key: []byte("k"), Value: make([]byte, peer.MaxPayloadBytes)}, evaluate.TableVersion{})
	require.ErrorIs(t, err, member.ErrTooLargeToForward)
	require.Equal(t, before, leader.Revision())
	require.Len(t, leader.do(all).PrevKVs, 10)
}
