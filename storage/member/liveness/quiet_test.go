package liveness

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/evaluate"
)

// packetsDuring returns how many packets the members send in a second that begins with fn.
func (c *cluster) packetsDuring(fn func()) int {
	count := func() int {
		c.net.mu.Lock()
		defer c.net.mu.Unlock()
		return c.net.numPackets
	}
	before := count()
	began := now()
	fn()
	pass(time.Second - now().Sub(began))
	return count() - before
}

// TestQuietMessages counts the messages of an idle second, of a write and of a read.
func TestQuietMessages(t *testing.T) {
	simulate(t, "quiet", setup{size: 3}, func(c *cluster) {
		const requests = 50
		follower := c.members[c.all(c.leader())[0]]
		pass(5 * time.Second)
		// 40 heartbeats and answers, 10 pulses between the followers, and 24 pings and answers. The bounds leave room for the
		// packets that gRPC sends apart on a busy machine.
		idle := c.packetsDuring(func() {})
		require.LessOrEqual(c.t, idle, 100)

		cost := func(request func() error) float64 {
			return float64(c.packetsDuring(func() {
				for range requests {
					require.NoError(c.t, request())
					pass(10 * time.Millisecond)
				}
			})-idle) / requests
		}
		write := cost(func() error {
			_, err := c.put(follower, leases, 100)
			return err
		})
		read := cost(func() error {
			_, err := follower.Read(c.t.Context(), &evaluate.Range{Key: []byte(leases)}, false, evaluate.TableVersion{})
			return err
		})
		c.t.Logf("packets: %d in an idle second, %.1f for a write, %.1f for a read", idle, write, read)
		require.LessOrEqual(c.t, read, 3.5)
		// The call and its reply; to each follower an append, its answer, and the commit index with the promise.
		require.LessOrEqual(c.t, write, 9.5)
	})
}

// A lease creates no revision, so no promise carries the commit index to the other members.
func TestCommitWithoutRevisionWaitsForNoTick(t *testing.T) {
	simulate(t, "grant", setup{size: 3}, func(c *cluster) {
		follower := c.members[c.all(c.leader())[0]]
		began := now()
		for id := range int64(10) {
			_, err := follower.Do(c.t.Context(), &evaluate.LeaseGrant{ID: id + 1, TTL: 600}, evaluate.TableVersion{})
			require.NoError(c.t, err)
			_, err = follower.ReadIndex(c.t.Context())
			require.NoError(c.t, err)
		}
		require.Less(c.t, now().Sub(began), 100*time.Millisecond, "in simulated time")
	})
}
