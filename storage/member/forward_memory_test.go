package member_test

import (
	"context"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/member"
)

// lateClaim has no memory until it has waited.
type lateClaim struct {
	context.Context //nolint:containedctx // It is itself a context.
	hasWaited       bool
	onClose         func()
}

func (c *lateClaim) Value(key any) any {
	if key == (evaluate.MemoryKey{}) {
		return c
	}
	return c.Context.Value(key)
}

func (c *lateClaim) Need(int) error {
	if !c.hasWaited {
		return evaluate.ErrNoMemory
	}
	return nil
}

func (c *lateClaim) Expect(bytes int) error             { return c.Need(bytes) }
func (c *lateClaim) CountRequest([]byte, int) bool      { return true }
func (c *lateClaim) Resize(int)                         {}
func (c *lateClaim) AwaitMissing(context.Context) error { c.hasWaited = true; return nil }
func (c *lateClaim) Close()                             { c.onClose() }

func TestForwardedWriteClaimsMemory(t *testing.T) { simulate(t, testForwardedWriteClaimsMemory) }

func testForwardedWriteClaimsMemory(t *testing.T) {
	c := newCluster(t, 3, withStableLeader)
	leader := c.leader()
	follower := c.nodes[slices.IndexFunc(c.nodes, func(n *node) bool { return n != leader })]
	leader.put("k", strings.Repeat("v", 200<<10))
	var closed atomic.Int64
	leader.LimitMemory(func(ctx context.Context) member.MemoryClaim {
		return &lateClaim{Context: ctx, onClose: func() { closed.Add(1) }}
	})
	txn := &evaluate.Txn{Success: []evaluate.Op{&evaluate.Put{Key: []byte("x")}, &evaluate.Range{Key: []byte("k"), End: []byte("l")}}}
	before := leader.Revision()
	_, err := follower.Do(&lateClaim{Context: t.Context()}, txn, evaluate.TableVersion{})
	require.ErrorIs(t, err, evaluate.ErrNoMemory, "the follower has no room for the answer")
	require.Equal(t, before+1, follower.do(txn).Revision)
	// The first attempt is part of a batch, and the second one waits.
	require.Eventually(t, func() bool { return closed.Load() == 2 }, time.Minute, time.Millisecond)
}

// fullClaim has memory only for requests below a size.
type fullClaim struct {
	lateClaim
	maxBytes int
}

func (c *fullClaim) CountRequest(_ []byte, bytes int) bool { return bytes < c.maxBytes }

func TestForwardedWriteIsCounted(t *testing.T) { simulate(t, testForwardedWriteIsCounted) }

func testForwardedWriteIsCounted(t *testing.T) {
	c := newCluster(t, 3, withStableLeader)
	leader := c.leader()
	follower := c.nodes[slices.IndexFunc(c.nodes, func(n *node) bool { return n != leader })]
	var numOpen atomic.Int64
	leader.LimitMemory(func(ctx context.Context) member.MemoryClaim {
		numOpen.Add(1)
		return &fullClaim{lateClaim: lateClaim{Context: ctx, onClose: func() { numOpen.Add(-1) }}, maxBytes: 1000}
	})
	before := leader.Revision()
	// The first write is part of a batch, and the second has a goroutine of its own.
	for _, bytes := range []int{2000, 200_000} {
		_, err := follower.Do(t.Context(), &evaluate.Put{Key: []byte("k"), Value: make([]byte, bytes)}, evaluate.TableVersion{})
		require.ErrorIs(t, err, group.ErrTooManyRequests)
	}
	require.Equal(t, before+1, follower.do(&evaluate.Put{Key: []byte("k")}).Revision)
	require.Zero(t, numOpen.Load())
}
