package member_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/route"
)

// shortTimerClock is a clock that shortens a member's waits for a hanging disk.
type shortTimerClock struct{ clock.Real }

func (c shortTimerClock) NewTimer(d time.Duration) clock.Timer {
	if d >= 3*time.Second {
		d = 300 * time.Millisecond
	}
	return c.Real.NewTimer(d)
}

// isWrite reports whether an operation needs a working disk with free space.
func isWrite(op errorfs.Op) bool {
	return op.Kind.ReadOrWrite() == errorfs.OpIsWrite && op.Kind != errorfs.OpRemove && op.Kind != errorfs.OpRemoveAll
}

// crashedDisk returns the disk of a killed member, with a log that the next start must replay and flush.
func crashedDisk(t *testing.T) *engine.MemFS {
	t.Helper()
	disk := engine.NewCrashableMem()
	m := start(t, disk, nil)
	for i := range 20 {
		do(t, m, &evaluate.Put{Key: fmt.Appendf(nil, "k%d", i), Value: make([]byte, 100<<10)})
	}
	after := disk.CrashClone(engine.CrashCloneCfg{})
	require.NoError(t, m.Close())
	return after
}

func openOn(ctx context.Context, t *testing.T, fs engine.FS, clk clock.Clock) (*member.Member, error) {
	t.Helper()
	return member.Open(ctx, member.Config{
		Dir: "data", FS: fs, Name: "a", InitialCluster: "a=http://127.0.0.1:2380", Clock: clk,
		CacheBytes: 1 << 20, MemTableBytes: 1 << 20, Logger: slog.New(slog.DiscardHandler),
	})
}

// If the disk fills up at any write during a start, the start fails with a clear error. The next start succeeds
// once there is free space.
func TestStartOnAFullDisk(t *testing.T) {
	disk := crashedDisk(t)
	refused := 0
	for at := int64(1); ; at++ {
		var writes atomic.Int64
		attempt := disk.CrashClone(engine.CrashCloneCfg{})
		m, err := openOn(t.Context(), t, engine.WrapFaulty(attempt, errorfs.InjectorFunc(func(op errorfs.Op) error {
			if isWrite(op) && writes.Add(1) >= at {
				return syscall.ENOSPC
			}
			return nil
		})), shortTimerClock{})
		if err != nil {
			refused++
			require.ErrorIs(t, err, syscall.ENOSPC, "write %d", at)
		} else {
			_ = m.Close() // The member may have failed since it was opened.
		}
		if at%10 == 1 {
			m, err := openOn(t.Context(), t, attempt.CrashClone(engine.CrashCloneCfg{}), clock.Real{})
			require.NoError(t, err, "write %d", at)
			<-m.Ready()
			res, err := m.Read(t.Context(), &evaluate.Range{Key: []byte("k"), End: []byte("l"), CountOnly: true}, false, evaluate.TableVersion{})
			require.NoError(t, err)
			require.EqualValues(t, 20, res.Count, "write %d", at)
			require.NoError(t, m.Close())
		}
		if err == nil && writes.Load() < at {
			break
		}
	}
	require.Greater(t, refused, 10)
}

// hangingDisk is a disk whose writes hang while hangingDisk.on is true.
type hangingDisk struct {
	on atomic.Bool
	// hung is closed when the first operation hangs.
	hung chan struct{}
	// The test closes this channel to release all operations.
	release chan struct{}
	once    sync.Once
}

func newHangingDisk() *hangingDisk {
	return &hangingDisk{hung: make(chan struct{}), release: make(chan struct{})}
}

func (d *hangingDisk) inject(op errorfs.Op) error {
	if d.on.Load() && isWrite(op) {
		d.once.Do(func() { close(d.hung) })
		<-d.release
	}
	return nil
}

// Open can be cancelled while the disk hangs. The data directory stays locked until the disk responds again.
func TestStartOnHangingDisk(t *testing.T) {
	disk := crashedDisk(t)
	hanging := newHangingDisk()
	fs := engine.WrapFaulty(disk, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if strings.Contains(op.Path, "/state/") {
			hanging.on.Store(true)
		}
		return hanging.inject(op)
	}))
	ctx, cancel := context.WithCancel(t.Context())
	go func() {
		<-hanging.hung
		cancel()
	}()
	_, err := openOn(ctx, t, fs, shortTimerClock{})
	require.ErrorIs(t, err, context.Canceled)
	_, err = openOn(t.Context(), t, disk, clock.Real{})
	require.ErrorIs(t, err, member.ErrLocked, "the directory must stay locked while a write hangs")
	close(hanging.release)
	require.Eventually(t, func() bool {
		m, err := openOn(t.Context(), t, disk, clock.Real{})
		if err != nil {
			return false
		}
		require.NoError(t, m.Close())
		return true
	}, time.Minute, 10*time.Millisecond)
}

// A member closes in bounded time when its disk hangs.
func TestStopOnHangingDisk(t *testing.T) {
	hanging := newHangingDisk()
	m, err := openOn(t.Context(), t, engine.WrapFaulty(engine.NewMem(), errorfs.InjectorFunc(hanging.inject)), shortTimerClock{})
	require.NoError(t, err)
	<-m.Ready()
	do(t, m, &evaluate.Put{Key: []byte("k"), Value: []byte("v")})
	hanging.on.Store(true)
	defer close(hanging.release)
	require.ErrorContains(t, m.Close(), "were not closed within")
	<-hanging.hung
}

// If the state cannot be flushed, the member must report a fatal error, and blocked writers must not prevent its
// shutdown. The database must not keep retrying the flush.
func TestStopWhileFlushesFail(t *testing.T) {
	var full atomic.Bool
	var tries atomic.Int64
	failed := make(chan error, 1)
	m := start(t, engine.WrapFaulty(engine.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
		if full.Load() && isWrite(op) && strings.HasPrefix(op.Path, "data/state/") {
			tries.Add(1)
			return syscall.ENOSPC
		}
		return nil
	})), nil, func(c *member.Config) {
		c.Clock = shortTimerClock{}
		c.Fatal = func(err error) { failed <- err }
	})
	full.Store(true)
	// Overfill the memtables to force a flush, which Pebble will retry. Keep the values too small for blob files,
	// because a failed write to a blob file stops the database without a retry.
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var writers sync.WaitGroup
	for w := range 8 {
		writers.Go(func() {
			for i := 0; ctx.Err() == nil; i++ {
				put := &evaluate.Put{Key: fmt.Appendf(nil, "%d/%d", w, i), Value: make([]byte, 200)}
				if _, err := m.Do(ctx, put, evaluate.TableVersion{}); errors.Is(err, group.ErrStopped) {
					return
				}
			}
		})
	}
	require.ErrorIs(t, <-failed, syscall.ENOSPC)
	require.ErrorIs(t, m.Close(), syscall.ENOSPC)
	cancel()
	writers.Wait()
	before := tries.Load()
	require.Never(t, func() bool { return tries.Load() > before+2 }, 50*time.Millisecond, time.Millisecond, "the failed database keeps retrying")
}

// Every read during a stop returns, and none uses a closed database.
func TestReadsWhileStopping(t *testing.T) { runWithBothRouteTables(t, testReadsWhileStopping) }

// Close must cancel a running read, and wait for the read to return before closing the databases.
func TestStopWaitsForReads(t *testing.T) {
	m := start(t, engine.NewMem(), nil)
	for i := range 3000 {
		if i%100 == 0 {
			do(t, m, manyPuts(i, 100))
		}
	}
	reading := make(chan struct{})
	goOn := make(chan struct{})
	read := make(chan error, 1)
	go func() {
		first := true
		read <- m.Changes(t.Context(), []byte{0}, []byte{0}, 2, m.Closed(), func(*mvccpb.Event) error {
			if first {
				first = false
				close(reading)
				<-goOn
			}
			return nil
		})
	}()
	<-reading
	closed := make(chan error, 1)
	go func() { closed <- m.Close() }()
	require.Eventually(t, func() bool {
		_, err := m.Previous([]byte("k"), 3)
		return errors.Is(err, group.ErrStopped)
	}, time.Minute, time.Millisecond)
	select {
	case err := <-closed:
		t.Fatalf("the databases were closed under a read: %v", err)
	default:
	}
	close(goOn)
	require.NoError(t, <-closed)
	require.ErrorIs(t, <-read, group.ErrStopped)
}

// evaluationBlocker is a context for requests. It makes the sequencer block in the middle of evaluating the request.
type evaluationBlocker struct {
	context.Context //nolint:containedctx // It wraps a context.
	*hangingDisk
}

func (b evaluationBlocker) Done() <-chan struct{} {
	if bytes.Contains(debug.Stack(), []byte("Sequencer).evaluate(")) {
		b.once.Do(func() { close(b.hung) })
		<-b.release
	}
	return b.Context.Done()
}

// Close must not close the databases while a multi-group request is being evaluated.
func TestStopWaitsForEvaluation(t *testing.T) {
	routes, err := route.Parse(route.DefaultResourceGroups, "/registry")
	require.NoError(t, err)
	m := start(t, engine.NewMem(), routes)
	reads := newHangingDisk()
	txn := manyPuts(0, 1)
	txn.Success = append(txn.Success, &evaluate.Put{Key: []byte("core")})
	go func() { _, _ = m.Do(evaluationBlocker{t.Context(), reads}, txn, evaluate.TableVersion{}) }()
	<-reads.hung
	closed := make(chan error, 1)
	go func() { closed <- m.Close() }()
	select {
	case err := <-closed:
		t.Fatalf("the databases were closed under an evaluation: %v", err)
	case <-clock.Real{}.After(300 * time.Millisecond): // Close is still waiting, as it should.
	}
	close(reads.release)
	require.NoError(t, <-closed)
}

// A cancelled Open must return an error, even if the startup then succeeds in the background.
func TestCancelledOpenFailsAfterStartup(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	require.ErrorIs(t, member.AbortAfterOpen(ctx, member.Config{}), context.Canceled)
}

func manyPuts(from, n int) *evaluate.Txn {
	txn := &evaluate.Txn{}
	for i := range n {
		txn.Success = append(txn.Success, &evaluate.Put{Key: fmt.Appendf(nil, "/registry/pods/%06d", from+i), Value: make([]byte, 10)})
	}
	return txn
}

func testReadsWhileStopping(t *testing.T, routes *route.Table) {
	t.Helper()
	reg := prometheus.NewRegistry()
	m := start(t, engine.NewMem(), routes, func(c *member.Config) { c.Registerer = reg })
	do(t, m, &evaluate.LeaseGrant{ID: 7, TTL: 1000})
	for i := range 10 {
		do(t, m, manyPuts(100*i, 100))
	}
	all := &evaluate.Range{Key: []byte("/"), End: []byte("0")}
	head := m.Closed()
	var tables atomic.Int64
	reads := map[string]func(ctx context.Context) error{
		"range": func(ctx context.Context) error {
			_, err := m.Read(ctx, all, true, evaluate.TableVersion{})
			return err
		},
		"get": func(ctx context.Context) error {
			_, err := m.Read(ctx, &evaluate.Range{Key: []byte("/registry/pods/000001")}, false, evaluate.TableVersion{})
			return err
		},
		"stream": func(ctx context.Context) error {
			_, err := m.RangeStream(ctx, all, true, evaluate.TableVersion{}, &evaluate.Walk{Take: func(*mvccpb.KeyValue) error { return nil }})
			return err
		},
		"changes": func(ctx context.Context) error {
			return m.Changes(ctx, []byte{0}, []byte{0}, 2, head, func(*mvccpb.Event) error { return nil })
		},
		"previous": func(context.Context) error {
			_, err := m.Previous([]byte("/registry/pods/000001"), head+1)
			return err
		},
		"hash": func(ctx context.Context) error {
			_, err := m.HashKV(ctx, 0)
			return err
		},
		"lease": func(ctx context.Context) error {
			_, err := m.LeaseTimeToLive(ctx, 7, true)
			return err
		},
		"lease keys": func(context.Context) error {
			_, err := m.LeaseKeys(7)
			return err
		},
		"records": func(context.Context) error {
			_, _, err := m.Records(fmt.Sprint(tables.Add(1))) // a table that is not cached yet
			return err
		},
		"metrics": func(context.Context) error {
			if _, err := reg.Gather(); err != nil {
				return err
			}
			return m.Changes(t.Context(), []byte{0}, []byte{1}, 2, 2, nil) // This fails once the member has stopped.
		},
	}
	begun := make(chan struct{}, len(reads))
	var readers sync.WaitGroup
	for name, read := range reads {
		readers.Go(func() {
			if err := read(t.Context()); err != nil {
				t.Errorf("%s: %v", name, err)
			}
			begun <- struct{}{}
			for {
				if err := read(t.Context()); err != nil {
					assert.ErrorIs(t, err, group.ErrStopped, name)
					break
				}
			}
			assert.Error(t, read(t.Context()), name)
		})
	}
	for range reads {
		<-begun
	}
	require.NoError(t, m.Close())
	readers.Wait()
}

// newHangingLogCluster starts a cluster of three members whose log writes the test can block.
func newHangingLogCluster(t *testing.T, configure func(*member.Config)) (*cluster, map[string]*hangingDisk) {
	t.Helper()
	disks := map[string]*hangingDisk{"a": newHangingDisk(), "b": newHangingDisk(), "c": newHangingDisk()}
	c := newCluster(t, 3, func(cfg *member.Config) {
		configure(cfg)
		disk := disks[cfg.Name]
		cfg.FS = engine.WrapFaulty(cfg.FS, errorfs.InjectorFunc(func(op errorfs.Op) error {
			if strings.HasPrefix(op.Path, "data/raft") {
				return disk.inject(op)
			}
			return nil
		}))
	})
	// A new cluster raises its format level. If that write were blocked, it would hold up all membership changes.
	for _, n := range c.nodes {
		c.eventually(func() bool { return n.Formats() == group.NewestFormats }, "the level does not rise")
	}
	c.eventually(func() bool { return !slices.ContainsFunc(c.nodes, (*node).HasUnsettledChange) }, "a change does not settle")
	return c, disks
}

// TestHandOverWaits checks that a stopping leader answers the pending writes before it transfers leadership, even if
// the followers have slow disks.
func TestHandOverWaits(t *testing.T) {
	c, disks := newHangingLogCluster(t, withStableLeader)
	leader := c.leader()
	others := slices.DeleteFunc(slices.Clone(c.nodes), func(n *node) bool { return n == leader })
	for _, n := range others {
		disks[n.name].on.Store(true)
	}
	put := make(chan error, 1)
	go func() {
		_, err := others[0].Do(t.Context(), &evaluate.Put{Key: []byte("k"), Value: []byte("v")}, evaluate.TableVersion{})
		put <- err
	}()
	for _, n := range others {
		<-disks[n.name].hung
	}
	closed := make(chan error, 1)
	go func() { closed <- leader.Close() }()
	select {
	case err := <-closed:
		t.Errorf("Close did not wait for the pending write: %v", err)
		closed <- err
	case <-clock.Real{}.After(time.Second): // Close is still waiting, as it should.
	}
	for _, n := range others {
		disks[n.name].on.Store(false)
		close(disks[n.name].release)
	}
	require.NoError(t, <-put)
	require.NoError(t, <-closed)
	leader.Member = nil
	leader.listener = nil
	require.Zero(t, leader.log.count("could not transfer leadership before stopping"))
	require.Equal(t, "v", others[0].get("k"))
}

// TestNoHandOverWithoutQuorum stops members one after another. The leader must not wait for an election that the
// remaining members cannot hold.
func TestNoHandOverWithoutQuorum(t *testing.T) {
	c := newCluster(t, 4, withStableLeader)
	leader := c.leader()
	others := slices.DeleteFunc(slices.Clone(c.nodes), func(n *node) bool { return n == leader })
	others[0].close()
	others[1].close()
	require.Equal(t, leader.id(), leader.Leader())
	leader.close()
	require.Zero(t, leader.log.count("could not transfer leadership before stopping"))
}
