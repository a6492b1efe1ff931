package convert

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.etcd.io/bbolt"
	"golang.org/x/sys/unix"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/testing/ports"
	"github.com/pebbledash/pebbledash/storage/etcddir"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/route"
	"github.com/pebbledash/pebbledash/storage/snapshot"
)

// hastyClock shortens the waits of this package.
type hastyClock struct{ clock.Real }

func (c hastyClock) After(d time.Duration) <-chan time.Time {
	return c.Real.After(min(d, 10*time.Millisecond))
}

// watchClock shortens watchInterval. The member must not use it: its peers would have only 60 ms to answer a ping.
type watchClock struct{ hastyClock }

func (c watchClock) NewTicker(d time.Duration) clock.Ticker { return c.Real.NewTicker(d / 50) }

// A node runs a member as the server does.
type node struct {
	Folder
	t       *testing.T
	address string
	// serving is nil unless the member would serve clients.
	serving atomic.Pointer[member.Member]
}

// reusePort lets a node listen while its closed socket lingers. A child that another test has forked holds it until it runs etcd.
func reusePort(_, _ string, conn syscall.RawConn) error {
	var optionErr error
	err := conn.Control(func(fd uintptr) { optionErr = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_REUSEPORT, 1) })
	return errors.Join(err, optionErr)
}

func (n *node) config() member.Config {
	l, err := (&net.ListenConfig{Control: reusePort}).Listen(context.Background(), "tcp", n.address)
	assert.NoError(n.t, err) //nolint:testifylint // config also runs outside the test's goroutine.
	return member.Config{
		Dir: n.path(), Name: n.address, PeerURLs: []string{"http://" + n.address}, ClientURLs: []string{"http://client:1"},
		InitialCluster: n.address + "=http://" + n.address, PeerListeners: []net.Listener{l},
		Routes: route.CoreOnly(), Clock: hastyClock{}, Logger: slog.New(slog.DiscardHandler), TickInterval: 20 * time.Millisecond,
	}
}

// process is one life of the member's process.
func (n *node) process(ctx context.Context) error {
	if err := n.Recover(); err != nil {
		return err
	}
	cfg := n.config()
	defer cfg.PeerListeners[0].Close()
	if n.HasWork() {
		return n.Run(ctx, Config{Member: cfg, OnStatus: func(string) {}})
	}
	m, err := member.Open(ctx, cfg)
	if err != nil {
		return err
	}
	select {
	case <-m.Ready():
		n.serving.Store(m)
	case <-ctx.Done():
	}
	cfg.Clock = watchClock{}
	n.Watch(ctx, m, &cfg)
	n.serving.Store(nil)
	return m.Close()
}

// start restarts the process until stop is called. runtime.Goexit stands for a kill.
func (n *node) start() (stop func()) {
	ctx, cancel := context.WithCancel(n.t.Context())
	var supervisor sync.WaitGroup
	supervisor.Go(func() {
		for ctx.Err() == nil && !n.t.Failed() {
			var life sync.WaitGroup
			life.Go(func() {
				if err := n.process(ctx); ctx.Err() == nil {
					assert.NoError(n.t, err)
				}
			})
			life.Wait()
		}
	})
	return func() {
		cancel()
		supervisor.Wait()
	}
}

func (n *node) await(isDone func() bool) {
	require.Eventually(n.t, func() bool { return n.t.Failed() || isDone() }, 2*time.Minute, 5*time.Millisecond)
	require.False(n.t, n.t.Failed())
}

func (n *node) put() {
	n.await(func() bool {
		m := n.serving.Load()
		if m == nil {
			return false
		}
		_, err := m.Do(n.t.Context(), &evaluate.Put{Key: []byte("key")}, evaluate.TableVersion{})
		return err == nil
	})
}

func (n *node) admitsEtcd() bool { return !n.isSealed() && isDir(n.path(etcddir.SnapName)) }

// etcdRevision returns the revision that etcd would serve, or 0 if etcd cannot start. The etcd that PEBBLEDASH_ETCD names
// must confirm the latter.
func (n *node) etcdRevision() int64 {
	t := n.t
	if n.admitsEtcd() {
		dir, err := etcddir.Open(t.Context(), n.path(), n.walDir())
		if !assert.NoError(t, err) {
			return -1
		}
		assert.NoError(t, dir.Close())
		return dir.Cluster.Revision
	}
	assert.True(t, n.isSealed() || exists(n.path(etcddir.SnapName)), "etcd would begin an empty store")
	if etcd := os.Getenv("PEBBLEDASH_ETCD"); etcd != "" {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		cmd := exec.CommandContext(ctx, etcd, "--data-dir=.", "--listen-peer-urls=http://127.0.0.1:0",
			"--listen-client-urls=http://127.0.0.1:0", "--advertise-client-urls=http://127.0.0.1:0")
		cmd.Dir = t.TempDir()
		assert.NoError(t, os.CopyFS(cmd.Dir, os.DirFS(n.DataDir)))
		out, _ := cmd.CombinedOutput()
		assert.NoError(t, ctx.Err(), "etcd keeps running")
		assert.Regexp(t, `proto:|member/snap`, string(out))
	}
	return 0
}

// newEtcdCluster writes the directories of an etcd cluster with one key, and returns its revision.
func newEtcdCluster(t *testing.T, size int) (nodes []*node, revision int64) {
	t.Helper()
	addresses, err := ports.Free(size)
	require.NoError(t, err)
	seed := &node{Folder: Folder{DataDir: t.TempDir()}, t: t, address: addresses[0]}
	defer seed.start()()
	seed.put()
	var file strings.Builder
	require.NoError(t, seed.serving.Load().Snapshot(t.Context(), func(int64) io.Writer { return &file }))
	var members []snapshot.Member
	for i, address := range addresses {
		members = append(members, snapshot.Member{ID: uint64(i + 1), PeerURLs: []string{"http://" + address}})
	}
	for i, address := range addresses {
		n := &node{Folder: Folder{DataDir: t.TempDir()}, t: t, address: address}
		require.NoError(t, makeDir(n.path(etcddir.SnapName)))
		require.NoError(t, os.WriteFile(n.path(etcddir.DatabaseName), []byte(file.String()), 0o600))
		setMembers(t, n.path(etcddir.DatabaseName), members)
		require.NoError(t, etcddir.Create(n.path(), 99, members[i].ID, members))
		require.NoError(t, snapshot.MakeDatabase(n.path(etcddir.DatabaseName), 1, 2)) // etcd has had a leader.
		nodes = append(nodes, n)
	}
	return nodes, seed.serving.Load().Revision()
}

func setMembers(t *testing.T, path string, members []snapshot.Member) {
	t.Helper()
	db, err := bbolt.Open(path, 0, nil)
	require.NoError(t, err)
	require.NoError(t, db.Update(func(tx *bbolt.Tx) error {
		b := tx.Bucket([]byte("members"))
		old, _ := b.Cursor().First()
		err := b.Delete(old)
		for _, m := range members {
			err = errors.Join(err, b.Put(fmt.Append(nil, m.ID), fmt.Appendf(nil, `{"id":%d,"peerURLs":[%q]}`, m.ID, m.PeerURLs[0])))
		}
		return err
	}))
	require.NoError(t, db.Close())
}

// In each round, every member is killed after the same step of the conversion, and then of the way back.
func TestKillAtEachStep(t *testing.T) {
	for _, size := range []int{1, 3} {
		t.Run(fmt.Sprint(size), func(t *testing.T) {
			t.Parallel()
			if size > 1 && testing.Short() {
				t.Skip("takes a minute")
			}
			step := int64(1)
			for killAt(t, size, step) {
				step++
			}
			t.Log("steps:", step-1)
			require.Greater(t, step, int64(20))
		})
	}
}

// killAt reports whether a member has reached the step.
func killAt(t *testing.T, size int, step int64) bool {
	t.Helper()
	nodes, first := newEtcdCluster(t, size)
	var revision, kills atomic.Int64
	revision.Store(first)
	counts := make([]atomic.Int64, size)
	for i, n := range nodes {
		n.onStep = func() {
			if counts[i].Add(1) == step {
				assert.Contains(t, []int64{0, revision.Load()}, n.etcdRevision(), "step %d", step)
				kills.Add(1)
				runtime.Goexit()
			}
			if exists(n.path(convertedName)) {
				for _, other := range nodes {
					assert.False(t, other.admitsEtcd(), "a member has decided while etcd can start on another")
				}
			}
		}
		defer n.start()()
	}
	for i, n := range nodes {
		n.put()
		counts[i].Store(0)
		revision.Store(n.serving.Load().Revision())
	}
	require.GreaterOrEqual(t, revision.Load(), first+int64(size))
	require.NoError(t, Folder{DataDir: nodes[0].DataDir}.Revert(t.Context(), hastyClock{}, func(string) {}))
	for _, n := range nodes {
		require.Equal(t, revision.Load(), n.etcdRevision())
	}
	return kills.Load() > 0
}
