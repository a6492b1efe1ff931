package member_test

import (
	"context"
	"fmt"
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
	// The first attempt exceeds the follower's limit. The second is part of a batch, and the third one waits.
	require.Eventually(t, func() bool { return closed.Load() == 3 }, time.Minute, time.Millisecond)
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

// boundedMemory is the context of a request that gets up to maxBytes.
type boundedMemory struct {
	context.Context //nolint:containedctx // It is itself a context.
	maxBytes        int
	expectedBytes   int
	numAttempts     int
}

func (m *boundedMemory) Value(key any) any {
	if key == (evaluate.MemoryKey{}) {
		return m
	}
	return m.Context.Value(key)
}

func (m *boundedMemory) Expect(bytes int) error {
	if bytes > m.maxBytes {
		return evaluate.ErrNoMemory
	}
	m.expectedBytes = bytes
	m.numAttempts++
	return nil
}

func (m *boundedMemory) Need(bytes int) error { return m.Expect(bytes) }
func (m *boundedMemory) Resize(int)           {}

// A follower claims memory in proportion to the answer, before the write takes effect.
func TestForwardedAnswerFitsItsClaim(t *testing.T) { simulate(t, testForwardedAnswerFitsItsClaim) }

func testForwardedAnswerFitsItsClaim(t *testing.T) {
	c := newCluster(t, 3, withStableLeader)
	leader := c.leader()
	follower := c.nodes[slices.IndexFunc(c.nodes, func(n *node) bool { return n != leader })]
	const numKeys = 3
	begin := []byte(groupKeys[0] + "a")
	end := []byte(groupKeys[0] + "b")
	keyOf := func(i int) []byte { return fmt.Appendf(nil, "%s%d", begin, i) }
	putIn := func(group int) evaluate.Op { return &evaluate.Put{Key: []byte(groupKeys[group] + "x")} }
	for name, op := range map[string]evaluate.Op{
		"delete":     &evaluate.DeleteRange{Key: begin, End: end, PrevKV: true},
		"range":      &evaluate.Txn{Success: []evaluate.Op{putIn(0), &evaluate.Range{Key: begin, End: end}}},
		"two groups": &evaluate.Txn{Success: []evaluate.Op{putIn(1), &evaluate.Range{Key: begin, End: end}}},
		"single keys": &evaluate.Txn{Success: []evaluate.Op{
			&evaluate.Put{Key: keyOf(0), PrevKV: true}, &evaluate.DeleteRange{Key: keyOf(1), PrevKV: true}, &evaluate.Range{Key: keyOf(2)},
		}},
	} {
		for _, valueBytes := range []int{1, 30 << 10, 600 << 10} {
			for i := range numKeys {
				leader.put(string(keyOf(i)), strings.Repeat("v", valueBytes))
			}
			before := leader.Revision()
			answerBytes := numKeys * valueBytes
			_, err := follower.Do(&boundedMemory{Context: t.Context(), maxBytes: answerBytes}, op, evaluate.TableVersion{})
			require.ErrorIs(t, err, evaluate.ErrNoMemory, name)

			memory := &boundedMemory{Context: t.Context(), maxBytes: max(64<<10, 4*answerBytes)}
			res, err := follower.Do(memory, op, evaluate.TableVersion{})
			require.NoError(t, err, name)
			require.Equal(t, before+1, res.Revision, "%s: only the last attempt may have an effect", name)
			require.Greater(t, res.Bytes(), answerBytes, name)
			require.LessOrEqual(t, res.Bytes(), memory.expectedBytes, name)
			if name != "single keys" {
				require.LessOrEqual(t, memory.numAttempts, 2, "%s: the first attempt must tell the size of a range", name)
			}
		}
	}
}
