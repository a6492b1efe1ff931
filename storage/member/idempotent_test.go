package member_test

import (
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/alarm"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/member"
)

// stallingListener is a listener whose existing connections stop reading once stalled is set. New connections are
// unaffected.
type stallingListener struct {
	net.Listener
	stalled atomic.Bool
}

func (l *stallingListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil || l.stalled.Load() {
		return c, err
	}
	return &stallingConn{Conn: c, listener: l, closed: make(chan struct{})}, nil
}

type stallingConn struct {
	net.Conn
	listener *stallingListener
	once     sync.Once
	closed   chan struct{}
}

func (c *stallingConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if c.listener.stalled.Load() {
		<-c.closed
		return 0, net.ErrClosed
	}
	return n, err
}

func (c *stallingConn) Close() error {
	c.once.Do(func() { close(c.closed) })
	return c.Conn.Close()
}

// pendingCalls counts a member's unanswered calls to its peers. It returns 0 until the send queues are empty, so that a
// test can wait for its calls to be sent.
func pendingCalls(t *testing.T, reg *prometheus.Registry) (n int) {
	t.Helper()
	families, err := reg.Gather()
	require.NoError(t, err)
	for _, f := range families {
		for _, m := range f.GetMetric() {
			switch f.GetName() {
			case "pebbledash_peer_calls":
				n += int(m.GetGauge().GetValue())
			case "pebbledash_peer_queued_records":
				if m.GetGauge().GetValue() > 0 {
					return 0
				}
			}
		}
	}
	return n
}

// TestIdempotentRequestsRetryAfterLeaderStops checks that an idempotent request is retried if the leader stops before
// it answers. Without the retry, a lease renewal would fail, and the client would think that it had lost its lock.
func TestIdempotentRequestsRetryAfterLeaderStops(t *testing.T) {
	simulate(t, testIdempotentRequestsRetryAfterLeaderStops)
}

func testIdempotentRequestsRetryAfterLeaderStops(t *testing.T) {
	listeners := map[string]*stallingListener{}
	registries := map[string]*prometheus.Registry{}
	var mu sync.Mutex // guards the maps
	c := newCluster(t, 3, func(cfg *member.Config) {
		withStableLeader(cfg)
		l := &stallingListener{Listener: cfg.PeerListeners[0]}
		reg := prometheus.NewRegistry()
		cfg.PeerListeners = []net.Listener{l}
		cfg.Registerer = reg
		mu.Lock()
		defer mu.Unlock()
		listeners[cfg.Name] = l
		registries[cfg.Name] = reg
	})
	leader := c.leader()
	asker := c.nodes[0]
	if asker == leader {
		asker = c.nodes[1]
	}
	leader.do(&evaluate.LeaseGrant{ID: 7, TTL: 600})
	requests := map[string]func() error{
		"renew": func() error {
			ttl, err := asker.LeaseRenew(t.Context(), 7)
			if err == nil && ttl != 600 {
				err = fmt.Errorf("renewed for %d s", ttl)
			}
			return err
		},
		"time to live": func() error { _, err := asker.LeaseTimeToLive(t.Context(), 7, false); return err },
		"members":      func() error { _, err := asker.LinearizableMembers(t.Context()); return err },
		"records":      func() error { _, _, err := asker.LinearizableRecords(t.Context(), alarm.Table); return err },
		"read":         func() error { _, err := asker.ReadIndex(t.Context()); return err },
	}
	c.eventually(func() bool { return pendingCalls(t, registries[asker.name]) == 0 }, "calls are not answered")

	listeners[leader.name].stalled.Store(true)
	var asked sync.WaitGroup
	for name, ask := range requests {
		asked.Go(func() {
			if err := ask(); err != nil {
				t.Errorf("%s: %v", name, err)
			}
		})
	}
	c.eventually(func() bool { return pendingCalls(t, registries[asker.name]) >= len(requests) }, "the leader is not asked")
	leader.close()
	asked.Wait()
}
