package convert

import (
	"fmt"
	"math/rand/v2"
	"os"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// writeRandomly sends n requests of all kinds. Many fail, and are in etcd's log nevertheless.
func (c *cluster) writeRandomly(i int, seed uint64, n int) {
	client := c.client(i)
	ctx := c.ctx()
	r := rand.New(rand.NewPCG(seed, 0))
	key := func() string {
		return fmt.Sprintf("/registry/%s/n/%d", []string{"pods", "secrets"}[r.IntN(2)], r.IntN(8))
	}
	first := must(client.Put(ctx, "first", "")).Header.Revision
	// Older etcds skip a transaction's reads on all members but one. If such a read fails, their members diverge.
	var maxReadRevision int64
	if len(c.members) == 1 {
		maxReadRevision = int64(n)
	}
	var op func(depth int) clientv3.Op
	op = func(depth int) clientv3.Op {
		value := strconv.Itoa(r.IntN(3))
		if depth > 0 && r.IntN(2) == 0 {
			how := []string{"=", "!=", "<", ">"}[r.IntN(4)]
			return clientv3.OpTxn([]clientv3.Cmp{[]clientv3.Cmp{
				clientv3.Compare(clientv3.Value(key()), how, value),
				clientv3.Compare(clientv3.Value(key()).WithRange(key()), how, value),
				clientv3.Compare(clientv3.Version(key()), how, r.IntN(3)),
				clientv3.Compare(clientv3.ModRevision(key()), how, r.IntN(n)),
				clientv3.Compare(clientv3.CreateRevision(key()), how, r.IntN(n)),
				clientv3.Compare(clientv3.LeaseValue(key()), how, r.IntN(3)),
			}[r.IntN(6)]}, []clientv3.Op{op(depth - 1), op(depth - 1)}, []clientv3.Op{op(depth - 1)})
		}
		return []clientv3.Op{
			clientv3.OpDelete(key()), clientv3.OpDelete(key(), clientv3.WithRange(key())),
			clientv3.OpGet(key(), clientv3.WithRev(min(r.Int64N(int64(n)), maxReadRevision))),
			clientv3.OpPut(key(), "", clientv3.WithIgnoreValue()), clientv3.OpPut(key(), value, clientv3.WithIgnoreLease()),
			clientv3.OpPut(key(), value, clientv3.WithLease(clientv3.LeaseID(r.IntN(4)))),
		}[min(r.IntN(10), 5)]
	}
	for range n {
		switch r.IntN(25) {
		case 0, 1, 2:
			_, _ = pb.NewLeaseClient(client.ActiveConnection()).LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: 1 + r.Int64N(3), TTL: 5000 + r.Int64N(99)})
		case 3:
			_, _ = client.Revoke(ctx, clientv3.LeaseID(1+r.IntN(3)))
		case 4:
			_, _ = client.Compact(ctx, 1+r.Int64N(first))
		default:
			_, _ = client.Do(ctx, op(2))
		}
	}
}

// onlyInLog runs fn, kills the sole member, and leaves its database without the writes of fn.
func (c *cluster) onlyInLog(fn func()) {
	c.stop(0)
	db := must(os.ReadFile(c.path(0, "member/snap/db")))
	c.swapAll(c.etcd)
	fn()
	require.NoError(c.t, c.members[0].Kill())
	require.NoError(c.t, os.WriteFile(c.path(0, "member/snap/db"), db, 0o600))
}

func TestReplayMatchesEtcd(t *testing.T) {
	for seed, n := range []int{2000, 12, 300} {
		t.Run(strconv.Itoa(n), func(t *testing.T) {
			c := newCluster(t, 1, "--bcrypt-cost=4")
			c.swapAll(c.etcd)
			c.writeRandomly(0, 99, 100)
			if client := c.client(0); n == 300 {
				must(client.UserAdd(c.ctx(), "root", "root"))
				must(client.UserGrantRole(c.ctx(), "root", "root"))
				must(client.AuthEnable(c.ctx()))
				c.user = "root"
			}
			var want []string
			c.onlyInLog(func() {
				c.writeRandomly(0, uint64(seed), n)
				client := c.client(0)
				must(pb.NewMaintenanceClient(client.ActiveConnection()).Alarm(c.ctx(),
					&pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, Alarm: pb.AlarmType_NOSPACE, MemberID: 1}))
				_, err := client.Put(c.ctx(), "refused", "")
				require.Error(t, err)
				want = c.dump(0)
			})
			require.Regexp(t, `added \d\d+ entries`, c.run(0, "snapshot", "restore", c.path(0, "member/snap/db"), "--skip-hash-check", "--data-dir", t.TempDir()))
			c.swapAll(c.ours)
			c.requireAll(want)

			must(c.client(0).Delete(c.ctx(), "first"))
			want = c.dump(0)
			if n > 12 {
				require.NoError(t, c.members[0].Kill())
			}
			c.run(0, "revert", c.path(0, ""))
			c.swapAll(c.etcd)
			c.requireAll(want)
		})
	}
}

func TestEntryThatNeedsEtcd(t *testing.T) {
	c := newCluster(t, 1)
	c.swapAll(c.etcd)
	c.onlyInLog(func() { must(c.client(0).UserAdd(c.ctx(), "late", "late")) })
	before := c.files(0)
	require.Regexp(t, "changes users.*start etcd again", c.refusal(0, c.ours))
	require.Equal(t, before, c.files(0))
	c.swapAll(c.etcd)
	want := c.dump(0)
	c.swapAll(c.ours)
	c.requireAll(want)
}
