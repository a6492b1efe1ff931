package member_test

import (
	"crypto/rand"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/member"
)

// TestLongMessages: an entry that exceeds the transport's size limit reaches all members, and does not delay other
// entries.
func TestLongMessages(t *testing.T) { simulate(t, testLongMessages) }

func testLongMessages(t *testing.T) {
	c := newCluster(t, 3, func(cfg *member.Config) {
		withStableLeader(cfg)
		cfg.MaxMessageBytes = 10_000
	})
	leader := c.leader()
	long := make([]byte, 100_000) // incompressible
	_, _ = rand.Read(long)
	for _, value := range []string{"short", string(long), "short again"} {
		leader.put("key", value)
		for _, n := range c.nodes {
			c.eventually(func() bool {
				res, err := n.Read(t.Context(), &evaluate.Range{Key: []byte("key")}, true, evaluate.TableVersion{})
				require.NoError(t, err)
				return len(res.KVs) == 1 && string(res.KVs[0].Value) == value
			}, n.name)
		}
	}
	require.Positive(t, leader.log.count("sending a large raft message over a separate connection"))
}
