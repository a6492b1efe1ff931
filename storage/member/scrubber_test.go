package member_test

import (
	"context"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/member"
)

// TestScrubAfterRestore checks that if a received snapshot brings back compacted versions, the member deletes them
// again. It tests both the background deletion and the deletion that CompactWait waits for.
func TestScrubAfterRestore(t *testing.T) {
	m := start(t, engine.NewMem(), nil)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for i, again := range []func(rev int64){
		func(rev int64) { require.NoError(t, m.CompactWait(ctx, rev)) },
		func(rev int64) {
			m.NotifyRestored()
			require.Eventually(t, func() bool { return m.Scrubbed() == rev }, time.Minute, time.Millisecond)
		},
	} {
		for range 3 {
			do(t, m, &evaluate.Put{Key: []byte("k"), Value: []byte{byte(i)}})
		}
		rev := m.Revision()
		m.CompactWithoutScrub(rev)
		require.Less(t, m.Scrubbed(), rev)
		again(rev)
		require.Equal(t, rev, m.Scrubbed())
	}
	require.NoError(t, m.Close())
}

// logHandlerFunc is a log handler that passes each message to a function.
type logHandlerFunc func(message string)

func (logHandlerFunc) Enabled(context.Context, slog.Level) bool { return true }
func (f logHandlerFunc) WithAttrs([]slog.Attr) slog.Handler     { return f }
func (f logHandlerFunc) WithGroup(string) slog.Handler          { return f }

func (f logHandlerFunc) Handle(_ context.Context, r slog.Record) error {
	f(r.Message)
	return nil
}

// CompactWait must wait only until the given compaction is scrubbed. It must return although newer compactions keep the
// scrubber busy.
func TestCompactWaitIgnoresLaterCompactions(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	var m *member.Member
	var busy atomic.Bool
	var passes atomic.Int64
	compact := func() int64 {
		for range 2 {
			if _, err := m.Do(ctx, &evaluate.Put{Key: []byte("k")}, evaluate.TableVersion{}); err != nil {
				return 0 // The test has ended.
			}
		}
		m.CompactWithoutScrub(m.Revision())
		return m.Revision()
	}
	// The scrubber logs a message at the end of each pass. Use that message to add a compaction before the
	// scrubber looks for more work.
	afterPass := logHandlerFunc(func(message string) {
		if message == "deleted compacted versions" && busy.Load() && ctx.Err() == nil {
			passes.Add(1)
			compact()
		}
	})
	m = start(t, engine.NewMem(), nil, func(cfg *member.Config) { cfg.Logger = slog.New(afterPass) })
	first := compact()
	require.Positive(t, first)
	busy.Store(true)
	require.NoError(t, m.CompactWait(ctx, first))
	require.NoError(t, ctx.Err())
	require.Eventually(t, func() bool { return passes.Load() > 1 }, time.Minute, time.Millisecond, "the scrubber was not kept busy")
	cancel()
	require.NoError(t, m.Close())
}

// After Defragment, a crash must not bring back the freed versions. They could exceed the quota, and raise the NOSPACE
// alarm again.
func TestDefragmentIsDurable(t *testing.T) {
	disk := engine.NewCrashableMem()
	m := start(t, disk, nil)
	for range 3 {
		do(t, m, &evaluate.Put{Key: []byte("k")})
	}
	rev := m.Revision()
	do(t, m, &evaluate.Compact{Revision: rev})
	require.NoError(t, m.Defragment(t.Context()))
	crashed := disk.CrashClone(engine.CrashCloneCfg{})
	require.NoError(t, m.Close())

	var scrubbedAgain atomic.Bool
	m = start(t, crashed, nil, func(cfg *member.Config) {
		cfg.Logger = slog.New(logHandlerFunc(func(message string) {
			if message == "deleting compacted versions" {
				scrubbedAgain.Store(true)
			}
		}))
	})
	require.NoError(t, m.CompactWait(t.Context(), rev))
	require.NoError(t, m.Close())
	require.Equal(t, rev, m.Scrubbed())
	require.False(t, scrubbedAgain.Load())
}

// Defragment must wait for a compaction that the member has not applied yet, even beyond the request timeout.
func TestDefragmentOnLaggingMember(t *testing.T) {
	var stalledName atomic.Value
	resumed := make(chan struct{})
	resume := sync.OnceFunc(func() { close(resumed) })
	defer resume()
	c := newCluster(t, 3, func(cfg *member.Config) {
		withStableLeader(cfg)
		name := cfg.Name
		cfg.FS = engine.WrapFaulty(cfg.FS, errorfs.InjectorFunc(func(op errorfs.Op) error {
			if stalledName.Load() == name && strings.Contains(op.Path, "raft/") {
				<-resumed
			}
			return nil
		}))
	})
	leader := c.leader()
	follower := c.nodes[0]
	if follower == leader {
		follower = c.nodes[1]
	}
	c.eventually(leader.LeadersArePlaced, "the groups have different leaders")
	leader.put("k", "old")
	rev := leader.put("k", "new")
	require.Equal(t, "new", follower.get("k"))
	before := follower.Bytes()

	stalledName.Store(follower.name)
	leader.do(&evaluate.Compact{Revision: rev})
	require.Zero(t, follower.Compacted())
	timeout := 12 * time.Second // The request timeout is 11 s.
	if testing.Short() {
		timeout = 200 * time.Millisecond
	}
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	require.ErrorIs(t, follower.Defragment(ctx), context.DeadlineExceeded)
	require.Error(t, ctx.Err(), "Defragment gave up before its caller")
	resume()
	require.NoError(t, follower.Defragment(t.Context()))
	require.Less(t, follower.Bytes(), before)
}

// Defragment needs no quorum, even if the leader has not noticed the loss yet.
func TestDefragmentWithoutQuorum(t *testing.T) {
	c := newCluster(t, 3, nil)
	leader := c.leader()
	for _, n := range c.nodes {
		if n != leader {
			n.close()
		}
	}
	require.NoError(t, leader.Defragment(t.Context()))
	require.True(t, leader.IsCutOff())
}
