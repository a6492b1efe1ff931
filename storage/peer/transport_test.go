package peer_test

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/testing/ports"
	"github.com/pebbledash/pebbledash/storage/peer"
)

func withTLS(tb testing.TB) func(*peer.Config) {
	tb.Helper()
	server, client := certificate(tb)
	return func(c *peer.Config) {
		c.Listeners[0] = tls.NewListener(c.Listeners[0], server)
		c.Dial.TLS = client.Clone
	}
}

func (n *node) secureURL() string { return strings.Replace(n.url, "http:", "https:", 1) }

// A caller that hangs up says nothing about certificates.
func TestOnlyRefusedHandshakesAreLogged(t *testing.T) {
	log, err := os.Create(filepath.Join(t.TempDir(), "log"))
	require.NoError(t, err)
	defer log.Close()
	n := start(t, 1, &handler{}, withTLS(t), func(c *peer.Config) { c.Logger = slog.New(slog.NewTextHandler(log, nil)) })
	for _, sent := range []string{"", "hello"} {
		c, err := net.Dial("tcp", strings.TrimPrefix(n.url, "http://"))
		require.NoError(t, err)
		_, err = io.WriteString(c, sent)
		require.NoError(t, err)
		_ = c.(*net.TCPConn).CloseWrite()
		_, _ = io.ReadAll(c) // The member logs before it closes the connection.
		require.NoError(t, c.Close())
		lines, err := os.ReadFile(log.Name())
		require.NoError(t, err)
		require.Equal(t, sent != "", strings.Contains(string(lines), "handshake failed"))
	}
}

// TestEverythingOverTLS sends messages, notices, calls and a snapshot between two members over TLS.
func TestEverythingOverTLS(t *testing.T) {
	got := make(chan string, 10)
	h := func() *handler {
		return &handler{
			raft: func(from uint64, group uint16, p []byte) { got <- fmt.Sprintf("raft %d %d %s", from, group, p) },
			notice: func(from uint64, p []byte) {
				got <- fmt.Sprintf("notice %d %s", from, p)
			},
			call: func(_ context.Context, from uint64, method byte, p []byte) ([]byte, error) {
				return fmt.Appendf(nil, "%d %d %s", from, method, p), nil
			},
		}
	}
	s := withTLS(t)
	a := start(t, 1, h(), s)
	b := start(t, 2, h(), s)
	a.SetPeer(2, []string{b.secureURL()})
	b.SetPeer(1, []string{a.secureURL()})
	a.expect(t, "connected 2")
	b.expect(t, "connected 1")

	a.Send(2, 7, []byte("hi"), false)
	require.Equal(t, "raft 1 7 hi", receive(t, got))
	b.Send(1, 65535, nil, true)
	require.Equal(t, "raft 2 65535 ", receive(t, got))
	a.Notify(2, []byte("news"))
	require.Equal(t, "notice 1 news", receive(t, got))
	reply, err := b.Call(t.Context(), 1, 9, []byte("what?"))
	require.NoError(t, err)
	require.Equal(t, "2 9 what?", string(reply))
	require.NoError(t, a.SendSnapshot(t.Context(), 2, nil, chunks(3, 10)))
	_, client := certificate(t)
	_, err = peer.Ask(t.Context(), []string{a.secureURL()}, peer.DialConfig{TLS: client.Clone}, 1, nil)
	require.ErrorIs(t, err, peer.ErrNotSent, "the certificate is not trusted")
	require.ErrorIs(t, err, peer.ErrCertificate)

	require.True(t, a.Connected(2))
	require.InDelta(t, 1, a.metricSum(t, "etcd_network_active_peers"), 0)
	for _, name := range []string{"etcd_network_peer_sent_bytes_total", "etcd_network_peer_received_bytes_total"} {
		require.Positive(t, a.metricSum(t, name), name)
		require.Positive(t, b.metricSum(t, name), name)
	}
	require.InDelta(t, 1, a.metricSum(t, "etcd_network_snapshot_send_success"), 0)
	require.InDelta(t, 1, b.metricSum(t, "etcd_network_snapshot_receive_success"), 0)
	eventually(t, func() bool { return a.metricSum(t, "etcd_network_peer_round_trip_time_seconds") > 0 })
	require.Zero(t, a.metricSum(t, "pebbledash_peer_queued_bytes"))
	require.Zero(t, a.metricSum(t, "pebbledash_peer_calls"))
}

// orderChecker checks that each group's messages arrive in order and without duplicates.
type orderChecker struct {
	mu        sync.Mutex
	last      [8]uint64
	violation string
	got       int
	// arrived is signalled when a message arrives. It buffers one signal.
	arrived chan struct{}
}

func newOrderChecker() *orderChecker { return &orderChecker{arrived: make(chan struct{}, 1)} }

func (c *orderChecker) raft(_ uint64, group uint16, p []byte) {
	c.mu.Lock()
	defer c.mu.Unlock()
	n := binary.BigEndian.Uint64(p)
	if n <= c.last[group] {
		c.violation = fmt.Sprintf("group %d: %d after %d", group, n, c.last[group])
	}
	for _, b := range p[8:] {
		if b != byte(n) {
			c.violation = fmt.Sprintf("message %d of group %d is damaged", n, group)
		}
	}
	c.last[group] = n
	c.got++
	select {
	case c.arrived <- struct{}{}:
	default:
	}
}

func numberedPayload(n uint64, size int) []byte {
	return append(binary.BigEndian.AppendUint64(nil, n), bytes.Repeat([]byte{byte(n)}, size)...)
}

// TestOrder checks that messages arrive in order under load. Each group sends at the highest rate that causes no drops.
func TestOrder(t *testing.T) {
	checker := newOrderChecker()
	from, to := pair(t, &handler{}, &handler{raft: checker.raft})
	const each = 2000
	var senders sync.WaitGroup
	for group := range checker.last {
		senders.Go(func() {
			rng := rand.New(rand.NewPCG(uint64(group), 0))
			for n := range uint64(each) {
				size := rng.IntN(200)
				switch rng.IntN(200) {
				case 0:
					size = rng.IntN(2 << 20)
				case 1, 2:
					size = rng.IntN(20 << 10)
				}
				for n%16 == 0 && from.metricSum(t, "pebbledash_peer_queued_bytes") > 20<<20 {
					<-checker.arrived
				}
				from.Send(to.id, uint16(group), numberedPayload(n+1, size), rng.IntN(3) == 0)
			}
		})
	}
	senders.Wait()
	eventually(t, func() bool {
		checker.mu.Lock()
		defer checker.mu.Unlock()
		return checker.got == each*len(checker.last)
	})
	require.Empty(t, checker.violation)
	require.Zero(t, from.metricSum(t, "etcd_network_peer_sent_failures_total"))
}

// TestNoticesCoalesceOnBlockedConnection calls Notify repeatedly on a blocked connection. Newer payloads must replace
// the unsent older payloads.
func TestNoticesCoalesceOnBlockedConnection(t *testing.T) {
	notices := make(chan string, 1000)
	a := start(t, 1, &handler{})
	b := start(t, 2, &handler{notice: func(_ uint64, p []byte) { notices <- string(p[:4]) }})
	p := newProxy(t, b)
	a.SetPeer(2, []string{p.URL()})
	a.expect(t, "connected 2")
	p.hold(true)
	fill(a, 2)
	for n := range 500 {
		a.Notify(2, fmt.Appendf(nil, "%04d", n))
	}
	p.hold(false)
	got := receive(t, notices)
	for count := 1; got != "0499"; count++ {
		require.Less(t, count, 10, "older notices are replaced")
		next := receive(t, notices)
		require.Greater(t, next, got)
		got = next
	}

	// If the connection breaks before a notice is sent, the next connection carries the notice.
	p.hold(true)
	for full := a.dropped(); a.dropped() == full; {
		a.Send(2, 0, make([]byte, 1<<20), false)
	}
	a.Notify(2, []byte("left"))
	p.cut()
	p.hold(false)
	require.Equal(t, "left", receive(t, notices))

	// If a notice is queued while there is no connection, the next connection carries it.
	a.await(t, "connected 2")
	p.Refuse(true)
	p.cut()
	eventually(t, func() bool { return !a.Connected(2) })
	a.Notify(2, []byte("kept"))
	p.Refuse(false)
	require.Equal(t, "kept", receive(t, notices))
}

// fill sends until the queue is full.
func fill(n *node, to uint64) {
	for n.dropped() == 0 {
		n.Send(to, 0, make([]byte, 1<<20), false)
	}
}

func (n *node) dropped() float64 {
	families, err := n.reg.Gather()
	if err != nil {
		panic(err)
	}
	for _, f := range families {
		if f.GetName() == "etcd_network_peer_sent_failures_total" {
			var sum float64
			for _, m := range f.GetMetric() {
				sum += m.GetCounter().GetValue()
			}
			return sum
		}
	}
	return 0
}

// TestStalledMemberDoesNotBlockOthers blocks the connection to one member and fills its queue. Another
// member stays reachable.
func TestStalledMemberDoesNotBlockOthers(t *testing.T) {
	got := make(chan uint16, 1)
	a := start(t, 1, &handler{}, withoutPings)
	b := start(t, 2, &handler{})
	c := start(t, 3, &handler{raft: func(_ uint64, group uint16, _ []byte) { got <- group }})
	p := newProxy(t, b)
	a.SetPeer(2, []string{p.URL()})
	a.expect(t, "connected 2")
	connect(t, a, c)
	p.hold(true)
	fill(a, 2)
	require.LessOrEqual(t, a.metricSum(t, "pebbledash_peer_queued_bytes"), float64(65<<20))
	require.Positive(t, a.metricSum(t, "pebbledash_peer_dropped_messages_total"))

	a.Send(3, 5, nil, false)
	require.Equal(t, uint16(5), receive(t, got))
	_, err := a.Call(t.Context(), 3, 1, nil)
	require.NoError(t, err)
	// A call must fail if the queue is full. Use the largest payload, because the queue may have drained a little.
	_, err = a.Call(t.Context(), 2, 1, make([]byte, peer.MaxPayloadBytes))
	require.ErrorIs(t, err, peer.ErrBusy, "there is no room for the call")

	// If the caller gives up while its call is still queued, the call fails with ErrNotSent.
	eventually(t, func() bool { return a.metricSum(t, "pebbledash_peer_queued_bytes") < 64<<20 })
	ctx, cancel := context.WithCancel(t.Context())
	result := make(chan error, 1)
	go func() {
		_, err := a.Call(ctx, 2, 1, []byte("x"))
		result <- err
	}()
	eventually(t, func() bool { return a.metricSum(t, "pebbledash_peer_calls") == 1 })
	cancel()
	err = receive(t, result)
	require.ErrorIs(t, err, peer.ErrNotSent)
	require.ErrorIs(t, err, context.Canceled)
	a.RemovePeer(2)
	_, err = a.Call(t.Context(), 2, 1, nil)
	require.ErrorIs(t, err, peer.ErrNotSent)
}

// withoutPings is an option that keeps silent connections open.
func withoutPings(c *peer.Config) { c.PingInterval = time.Hour }

// TestSilentConnectionTimesOut blocks an established connection. Each side must detect the silence on its own.
func TestSilentConnectionTimesOut(t *testing.T) {
	t.Parallel()
	c := clock.NewManual(time.Unix(1, 0))
	w := newBlockingCall()
	a := start(t, 1, &handler{}, func(cfg *peer.Config) { cfg.Clock = c })
	b := start(t, 2, &handler{call: w.call}, func(cfg *peer.Config) { cfg.PingInterval = 50 * time.Millisecond })
	p := newProxy(t, b)
	a.SetPeer(2, []string{p.URL()})
	a.expect(t, "connected 2")
	result := make(chan error, 1)
	go func() {
		_, err := a.Call(context.Background(), 2, 1, nil)
		result <- err
	}()
	receive(t, w.begun)
	p.hold(true)
	// Advance repeatedly, because the ticker drops a tick if the previous one was not received yet.
	eventually(t, func() bool {
		c.Advance(time.Second)
		return a.metricSum(t, "etcd_network_active_peers") == 0
	})
	require.ErrorIs(t, receive(t, result), peer.ErrUnknown)
	eventually(t, func() bool { return a.metricSum(t, "etcd_network_disconnected_peers_total") == 1 })
	require.ErrorIs(t, receive(t, w.ended), context.Canceled)
}

// Close does not wait for the handshake of a connection that sends nothing.
func TestCloseEndsHandshakes(t *testing.T) {
	t.Parallel()
	a := start(t, 1, &handler{}, func(cfg *peer.Config) { cfg.Dial.Timeout = time.Hour })
	conn, err := net.Dial("tcp", strings.TrimPrefix(a.url, "http://"))
	require.NoError(t, err)
	defer conn.Close()
	// The server's first frame shows that gRPC has begun the handshake.
	_, err = conn.Read(make([]byte, 1))
	require.NoError(t, err)
	require.Equal(t, 1, a.NumHandshakes())

	closed := make(chan struct{})
	go func() {
		defer close(closed)
		a.Close()
	}()
	receive(t, closed)
}

// TestIdleConnectionLives keeps a connection idle for many ping intervals, and checks that it stays open.
func TestIdleConnectionLives(t *testing.T) {
	c := clock.NewManual(time.Unix(1, 0))
	a := start(t, 1, &handler{}, func(cfg *peer.Config) { cfg.Clock = c })
	b := start(t, 2, &handler{})
	connect(t, a, b)
	isPing := func(stack string) bool { return strings.Contains(stack, "peer.(*link).watch in goroutine") }
	for n := range 20 {
		eventually(t, func() bool { return a.metricSum(t, "etcd_network_peer_round_trip_time_seconds") > float64(n) })
		// Wait until the previous ping's goroutine has ended. While it runs, a tick does not start a new ping.
		eventually(t, func() bool { return !slices.ContainsFunc(goroutines(), isPing) })
		c.Advance(time.Second)
	}
	require.Zero(t, a.metricSum(t, "etcd_network_disconnected_peers_total"))
	require.Empty(t, a.h.events)
}

func TestClusterMismatch(t *testing.T) {
	a := start(t, 1, &handler{})
	b := start(t, 2, &handler{}, func(c *peer.Config) { c.ClusterID = 0xbad })
	c := start(t, 3, &handler{})
	a.SetPeer(2, []string{b.url})
	require.Regexp(t, "^refused by 2: "+peer.ErrClusterMismatch.Error()+": expected cluster c1, but member 2 belongs to bad; .*--initial-cluster-token", receive(t, a.h.events))
	_, err := a.Call(t.Context(), 2, 1, nil)
	require.ErrorIs(t, err, peer.ErrNotSent)
	err = a.SendSnapshot(t.Context(), 2, nil, chunks(1, 1))
	require.ErrorIs(t, err, peer.ErrNotSent)
	require.ErrorIs(t, err, peer.ErrClusterMismatch)

	// If the URL belongs to a member other than the expected one, Handler.Refused is not called.
	a.SetPeer(3, []string{b.url, c.url})
	a.await(t, "connected 3")
	a.SetPeer(4, []string{c.url})
	err = a.SendSnapshot(t.Context(), 4, nil, chunks(1, 1))
	require.ErrorIs(t, err, peer.ErrMemberMismatch)
	require.ErrorIs(t, err, peer.ErrNotSent)
}

func TestAdmit(t *testing.T) {
	var admitted atomic.Bool
	h := &handler{admit: func(from uint64) error {
		if !admitted.Load() {
			return fmt.Errorf("no: %w", &peer.RemoteError{Code: 42, Message: fmt.Sprintf("member %d was removed", from)})
		}
		return nil
	}}
	a := start(t, 1, &handler{})
	b := start(t, 2, h)
	a.SetPeer(2, []string{b.url})
	a.expect(t, "refused by 2: member 1 was removed (code 42)")
	var remote *peer.RemoteError
	require.ErrorAs(t, a.SendSnapshot(t.Context(), 2, nil, chunks(1, 1)), &remote)
	require.Equal(t, byte(42), remote.Code)
	admitted.Store(true)
	a.await(t, "connected 2")

	// A member that is removed while it is connected is cut off, and learns why.
	admitted.Store(false)
	b.RemovePeer(1)
	a.await(t, "refused by 2: member 1 was removed (code 42)")
}

// TestRemovedWhileAdmitted removes a member just after Admit has accepted it. The member must not stay connected.
func TestRemovedWhileAdmitted(t *testing.T) {
	var removed atomic.Bool
	admitted := make(chan struct{})
	release := make(chan struct{})
	h := &handler{admit: func(uint64) error {
		if removed.Swap(true) {
			return &peer.RemoteError{Code: 42, Message: "removed"}
		}
		close(admitted)
		<-release
		return nil
	}}
	a := start(t, 1, &handler{})
	b := start(t, 2, h)
	a.SetPeer(2, []string{b.url})
	receive(t, admitted)
	b.RemovePeer(1)
	close(release)
	a.expect(t, "refused by 2: removed (code 42)")
}

// TestLost stops and restarts a member twice, and expects one call of Lost each time.
func TestLost(t *testing.T) {
	a := start(t, 1, &handler{})
	b := start(t, 2, &handler{})
	connect(t, a, b)
	address := strings.TrimPrefix(b.url, "http://")
	for range 2 {
		b.Close()
		a.expect(t, "lost 2")
		l, err := new(net.ListenConfig).Listen(t.Context(), "tcp", address)
		require.NoError(t, err)
		b = startAt(t, l, 2, &handler{})
		a.expect(t, "connected 2")
	}
	require.Empty(t, a.h.events, "Lost is called once per loss")
}

// TestBrokenConnectionDoesNotReportLost checks that Lost is not called if connections break while the member keeps
// listening.
func TestBrokenConnectionDoesNotReportLost(t *testing.T) {
	a := start(t, 1, &handler{})
	b := start(t, 2, &handler{})
	p := newProxy(t, b)
	a.SetPeer(2, []string{p.URL()})
	a.expect(t, "connected 2")
	for range 3 {
		p.cut()
		a.expect(t, "connected 2")
	}
	require.InDelta(t, 3, a.metricSum(t, "etcd_network_disconnected_peers_total"), 0)

	// A member must not be reported as lost if only some of its URLs refuse connections.
	nowhere := start(t, 9, &handler{})
	nowhere.Close()
	a.SetPeer(2, []string{nowhere.url, p.URL(), nowhere.url})
	p.Refuse(true)
	p.cut()
	p.awaitRefusals(t, 3)
	p.Refuse(false)
	a.expect(t, "connected 2")
}

// TestUnusableAndChangedURLs connects to a member with several unusable URLs, and then changes its URLs.
func TestUnusableAndChangedURLs(t *testing.T) {
	a := start(t, 1, &handler{}, func(c *peer.Config) { c.Dial.Timeout = 50 * time.Millisecond })
	moved := make(chan string, 1)
	b := start(t, 2, &handler{call: func(context.Context, uint64, byte, []byte) ([]byte, error) {
		a.SetPeer(2, []string{<-moved})
		return nil, nil
	}})
	nowhere := start(t, 9, &handler{})
	nowhere.Close()
	a.SetPeer(2, []string{nowhere.url, "ftp://x:1", "https://127.0.0.1:1", "http://nothing", unresponsiveURL(t), b.url})
	a.expect(t, "connected 2")
	// When a peer's URLs change, the connection stays open and the call in flight completes.
	p := newProxy(t, b)
	moved <- p.URL()
	_, err := a.Call(t.Context(), 2, 1, nil)
	require.NoError(t, err)
	require.Empty(t, a.h.events)
	// Close the connection from the accepting side. The dialing side must reconnect through the proxy, and reconnect
	// again when the proxy cuts the new connection.
	b.RemovePeer(1)
	a.expect(t, "connected 2")
	p.cut()
	a.expect(t, "connected 2")
	a.SetPeer(1, []string{b.url}) // A member's own ID is ignored.
	require.Empty(t, a.h.events)
}

// unresponsiveURL returns a URL whose listener accepts and never answers, like a stopped process.
func unresponsiveURL(tb testing.TB) string {
	tb.Helper()
	l, err := ports.Listen()
	require.NoError(tb, err)
	tb.Cleanup(func() { require.NoError(tb, l.Close()) })
	return "http://" + l.Addr().String()
}

// TestUnansweredHandshake connects to a member that receives the greeting but does not answer.
func TestUnansweredHandshake(t *testing.T) {
	release := make(chan struct{})
	stuck := start(t, 2, &handler{admit: func(uint64) error {
		<-release
		return nil
	}})
	defer close(release)
	a := start(t, 1, &handler{}, func(c *peer.Config) { c.Dial.Timeout = 50 * time.Millisecond })
	b := start(t, 2, &handler{})
	a.SetPeer(2, []string{stuck.url, b.url})
	a.expect(t, "connected 2")
}

func TestServeReturnsListenerError(t *testing.T) {
	l, err := ports.Listen()
	require.NoError(t, err)
	n := peer.New(peer.Config{ClusterID: 1, MemberID: 1, Handler: &handler{}, Listeners: []net.Listener{l}})
	defer n.Close()
	require.NoError(t, l.Close())
	require.ErrorIs(t, n.Serve(), net.ErrClosed)
}

// TestNewConnectionReplacesOld runs two processes that claim to be the same member. All messages of the old
// connection are handled before any of the new one.
func TestNewConnectionReplacesOld(t *testing.T) {
	checker := newOrderChecker()
	var reading atomic.Int32
	called := make(chan struct{}, 5)
	b := start(t, 2, &handler{
		raft: func(from uint64, group uint16, p []byte) {
			if reading.Add(1) > 1 {
				checker.mu.Lock()
				checker.violation = "two at once"
				checker.mu.Unlock()
			}
			checker.raft(from, group, p)
			reading.Add(-1)
		},
		call: func(ctx context.Context, _ uint64, _ byte, _ []byte) ([]byte, error) {
			called <- struct{}{}
			<-ctx.Done()
			return nil, ctx.Err()
		},
	})
	// Each round starts a new instance of member 1. A long redial pause keeps the old ones from reconnecting.
	slow := func(c *peer.Config) {
		c.RedialMin = time.Hour
		c.RedialMax = time.Hour
	}
	var (
		n     atomic.Uint64
		calls chan error
	)
	for range 5 {
		a := start(t, 1, &handler{}, slow)
		connect(t, a, b)
		for range 100 {
			a.Send(2, 0, numberedPayload(n.Add(1), 100), false)
		}
		receive(t, checker.arrived)
		if calls != nil {
			require.ErrorIs(t, receive(t, calls), peer.ErrUnknown, "the call over the old connection")
		}
		calls = make(chan error, 1)
		answered := calls
		go func() {
			_, err := a.Call(context.Background(), 2, 1, nil)
			answered <- err
		}()
		receive(t, called)
	}
	require.Empty(t, checker.violation)
}

// TestOldConnectionEndsFirst checks that a new connection waits while the handler is busy with a message of the old
// one.
func TestOldConnectionEndsFirst(t *testing.T) {
	begun := make(chan struct{})
	release := make(chan struct{})
	admitted := make(chan struct{}, 2)
	var returned atomic.Bool
	b := start(t, 2, &handler{
		raft: func(uint64, uint16, []byte) {
			close(begun)
			<-release
			returned.Store(true)
		},
		admit: func(uint64) error {
			admitted <- struct{}{}
			return nil
		},
	})
	slow := func(c *peer.Config) {
		c.RedialMin = time.Hour
		c.RedialMax = time.Hour
	}
	first := start(t, 1, &handler{}, slow)
	second := start(t, 1, &handler{})
	connect(t, first, b)
	receive(t, admitted)
	receive(t, admitted) // Admit runs again once the connection is registered.
	first.Send(2, 1, nil, false)
	receive(t, begun)
	second.SetPeer(2, []string{b.url})
	receive(t, admitted)
	// The second process must not be connected yet. Wait briefly to check that no event arrives.
	select {
	case e := <-second.h.events:
		t.Errorf("got event %q while the old connection is open", e)
	case <-clock.Real{}.After(20 * time.Millisecond):
	}
	close(release)
	second.expect(t, "connected 2")
	require.True(t, returned.Load())
}

// TestNonPeerConnectionsAreClosed checks that connections that send nothing, or garbage, are closed.
func TestNonPeerConnectionsAreClosed(t *testing.T) {
	b := start(t, 2, &handler{}, func(c *peer.Config) {
		c.Dial.Timeout = 300 * time.Millisecond
		c.MaxConnections = 3
	})
	address := strings.TrimPrefix(b.url, "http://")
	closed := func(say string) {
		c, err := net.Dial("tcp", address) //nolint:noctx // Tests need no context.
		require.NoError(t, err)
		defer c.Close()
		_, err = c.Write([]byte(say))
		require.NoError(t, err)
		require.NoError(t, c.SetReadDeadline(time.Now().Add(testTimeout))) //nolint:forbidigo // A timeout for a hung test.
		for buf := make([]byte, 1000); err == nil; {
			_, err = c.Read(buf)
		}
		require.NotErrorIs(t, err, context.DeadlineExceeded)
		var timeout net.Error
		require.False(t, errors.As(err, &timeout) && timeout.Timeout(), "the connection was not closed")
	}
	closed("")
	closed("GET / HTTP/1.1\r\n\r\n")
	var many sync.WaitGroup
	for range 10 {
		many.Go(func() { closed("") })
	}
	many.Wait()
	a := start(t, 1, &handler{})
	connect(t, a, b)
}

// TestSilentClientsDoNotBlockMembers checks that a member can connect even if silent clients have used up
// MaxConnections.
func TestSilentClientsDoNotBlockMembers(t *testing.T) {
	const most = 4
	b := start(t, 2, &handler{}, func(c *peer.Config) {
		c.Dial.Timeout = time.Hour
		c.MaxConnections = most
	})
	for range 3 * most {
		c, err := net.Dial("tcp", strings.TrimPrefix(b.url, "http://")) //nolint:noctx // Tests need no context.
		require.NoError(t, err)
		t.Cleanup(func() { _ = c.Close() })
	}
	a := start(t, 1, &handler{})
	connect(t, a, b)
}
