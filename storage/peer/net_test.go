package peer_test

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"fmt"
	"log/slog"
	"math/big"
	"net"
	"runtime"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/testing/ports"
	"github.com/pebbledash/pebbledash/pkg/testing/tcpproxy"
	"github.com/pebbledash/pebbledash/storage/peer"
)

// testTimeout is how long a test waits for an expected event.
const testTimeout = 20 * time.Second

// handler implements Handler with optional functions.
type handler struct {
	raft     func(from uint64, group uint16, payload []byte)
	notice   func(from uint64, payload []byte)
	call     func(ctx context.Context, from uint64, method byte, payload []byte) ([]byte, error)
	snapshot func(ctx context.Context, from uint64, header []byte, next func() ([]byte, error)) error
	admit    func(from uint64) error
	// events receives the calls of Connected, Lost and Refused.
	events chan string
}

func (h *handler) Raft(from uint64, group uint16, payload []byte) {
	if h.raft != nil {
		h.raft(from, group, payload)
	}
}

func (h *handler) Notice(from uint64, payload []byte) {
	if h.notice != nil {
		h.notice(from, payload)
	}
}

func (h *handler) Call(ctx context.Context, from uint64, method byte, payload []byte) ([]byte, error) {
	if h.call != nil {
		return h.call(ctx, from, method, payload)
	}
	return payload, nil
}

func (h *handler) Snapshot(ctx context.Context, from uint64, header []byte, next func() ([]byte, error)) error {
	if h.snapshot != nil {
		return h.snapshot(ctx, from, header, next)
	}
	for {
		if _, err := next(); err != nil {
			return ignoreEOF(err)
		}
	}
}

func (h *handler) Admit(from uint64) error {
	if h.admit != nil {
		return h.admit(from)
	}
	return nil
}

func (h *handler) Connected(member uint64) { h.event("connected %d", member) }
func (h *handler) Lost(member uint64)      { h.event("lost %d", member) }
func (h *handler) Refused(by uint64, err error) {
	h.event("refused by %d: %v", by, err)
}

// event records an event, or drops it if the channel is full.
func (h *handler) event(format string, args ...any) {
	select {
	case h.events <- fmt.Sprintf(format, args...):
	default:
	}
}

// node is a member in a test.
type node struct {
	*peer.Transport
	id  uint64
	url string
	h   *handler
	reg *prometheus.Registry
}

const testClusterID = 0xc1

// start starts a member, with opts applied to its configuration.
func start(tb testing.TB, id uint64, h *handler, opts ...func(*peer.Config)) *node {
	tb.Helper()
	l, err := ports.Listen()
	require.NoError(tb, err)
	return startAt(tb, l, id, h, opts...)
}

func startAt(tb testing.TB, l net.Listener, id uint64, h *handler, change ...func(*peer.Config)) *node {
	tb.Helper()
	h.events = make(chan string, 1000)
	reg := prometheus.NewRegistry()
	cfg := peer.Config{
		ClusterID: testClusterID, MemberID: id, Handler: h, Listeners: []net.Listener{l}, Registerer: reg,
		Logger: slog.New(slog.DiscardHandler),
		// A busy machine can exceed the default dial timeout, and a failed dial for a snapshot is not retried.
		Dial: peer.DialConfig{Timeout: testTimeout / 2},
	}
	for _, f := range change {
		f(&cfg)
	}
	n := &node{Transport: peer.New(cfg), id: id, url: "http://" + l.Addr().String(), h: h, reg: reg}
	served := make(chan error, 1)
	go func() { served <- n.Serve() }()
	tb.Cleanup(func() {
		n.Close()
		require.NoError(tb, <-served)
	})
	return n
}

// connect dials from the first node to the second, and waits for the connection.
func connect(tb testing.TB, a, b *node) {
	tb.Helper()
	a.SetPeer(b.id, []string{b.url})
	a.expect(tb, "connected %d", b.id)
}

// expect waits for the next event and checks that it has the given text.
func (n *node) expect(tb testing.TB, format string, args ...any) {
	tb.Helper()
	require.Equal(tb, fmt.Sprintf(format, args...), receive(tb, n.h.events))
}

// receive waits for a value.
func receive[T any](tb testing.TB, c <-chan T) T {
	tb.Helper()
	select {
	case v := <-c:
		return v
	case <-time.After(testTimeout): //nolint:forbidigo // A timeout for a hung test.
		buf := make([]byte, 1<<20)
		tb.Logf("%s", buf[:runtime.Stack(buf, true)])
		tb.Fatal("timed out waiting for a value")
		panic("not reached")
	}
}

// eventually polls until ok returns true.
func eventually(tb testing.TB, ok func() bool) {
	tb.Helper()
	for deadline := time.Now().Add(testTimeout); !ok(); { //nolint:forbidigo // As in receive.
		if time.Now().After(deadline) { //nolint:forbidigo // As above.
			tb.Fatal("timed out waiting for a condition")
		}
		yield()
	}
}

// yield lets other goroutines run between two checks of a condition. runtime.Gosched is not enough: with one processor,
// the scheduler would never poll the network.
func yield() { <-clock.Real{}.After(200 * time.Microsecond) }

func (n *node) metricSum(tb testing.TB, name string) float64 {
	tb.Helper()
	families, err := n.reg.Gather()
	require.NoError(tb, err)
	var sum float64
	for _, f := range families {
		if f.GetName() == name {
			for _, m := range f.GetMetric() {
				sum += m.GetCounter().GetValue() + m.GetGauge().GetValue() + float64(m.GetHistogram().GetSampleCount())
			}
		}
	}
	return sum
}

// proxy forwards connections between two members. It can also delay their data, or cut them after some bytes.
type proxy struct {
	*tcpproxy.Proxy

	mu sync.Mutex
	// forwardGate controls the data from the dialing side. backwardGate controls the data in the other direction. Data
	// waits until the gate's channel is closed.
	forwardGate, backwardGate chan struct{}
	// cutAfter is the number of bytes that the dialing side may still send before the proxy cuts all connections.
	// 0 means no limit.
	cutAfter int64
}

func newProxy(tb testing.TB, to *node) *proxy {
	tb.Helper()
	p := &proxy{forwardGate: make(chan struct{}), backwardGate: make(chan struct{})}
	p.hold(false)
	p.Proxy = tcpproxy.New(tb, tcpproxy.Config{Target: to.url, OnPiece: p.pass})
	tb.Cleanup(func() { p.hold(false) })
	return p
}

// pass waits at a gate, so a paused proxy also delays closing the connection.
func (p *proxy) pass(piece tcpproxy.Piece) bool {
	p.mu.Lock()
	gate := p.backwardGate
	isCut := false
	if !piece.IsReply {
		gate = p.forwardGate
		if p.cutAfter > 0 {
			p.cutAfter -= piece.Bytes
			isCut = p.cutAfter <= 0
		}
	}
	p.mu.Unlock()
	if isCut {
		p.cut()
		return false
	}
	<-gate
	return true
}

// cut breaks all connections, and forgets the limit of cutAfterBytes.
func (p *proxy) cut() {
	p.cutAfterBytes(0)
	p.Cut()
}

// awaitRefusals waits until the proxy has refused n connections in all.
func (p *proxy) awaitRefusals(t *testing.T, n int) {
	t.Helper()
	require.Eventually(t, func() bool { return p.NumRefused() >= n }, time.Minute, time.Millisecond)
}

// cutAfterBytes breaks all connections once the dialing side has sent the given number of additional bytes.
func (p *proxy) cutAfterBytes(bytes int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.cutAfter = bytes
}

// hold pauses forwarding in both directions if on is true, and resumes it otherwise.
func (p *proxy) hold(on bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	setHeld(&p.forwardGate, on)
	setHeld(&p.backwardGate, on)
}

// holdBackward is like hold, but affects only the data that flows to the dialing side.
func (p *proxy) holdBackward(on bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	setHeld(&p.backwardGate, on)
}

func setHeld(held *chan struct{}, on bool) {
	select {
	case <-*held:
		if on {
			*held = make(chan struct{})
		}
	default:
		if !on {
			close(*held)
		}
	}
}

// pair starts two members, and connects the first to the second.
func pair(tb testing.TB, a, b *handler, change ...func(*peer.Config)) (from, to *node) {
	tb.Helper()
	from = start(tb, 1, a, change...)
	to = start(tb, 2, b, change...)
	connect(tb, from, to)
	return from, to
}

// certificate returns the TLS configurations of a server at 127.0.0.1 and of clients
// that trust it.
func certificate(tb testing.TB) (server, client *tls.Config) {
	tb.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(tb, err)
	now := time.Now() //nolint:forbidigo // TLS checks certificates against the real time.
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "member"},
		NotBefore: now.Add(-time.Hour), NotAfter: now.Add(time.Hour),
		IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}, IsCA: true, BasicConstraintsValid: true,
		KeyUsage:    x509.KeyUsageDigitalSignature | x509.KeyUsageCertSign,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, &key.PublicKey, key)
	require.NoError(tb, err)
	cert, err := x509.ParseCertificate(der)
	require.NoError(tb, err)
	pool := x509.NewCertPool()
	pool.AddCert(cert)
	own := []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: key}}
	return &tls.Config{Certificates: own, ClientCAs: pool, ClientAuth: tls.RequireAndVerifyClientCert, MinVersion: tls.VersionTLS12},
		&tls.Config{Certificates: own, RootCAs: pool, MinVersion: tls.VersionTLS12}
}

// await is like expect, but skips other events.
func (n *node) await(tb testing.TB, format string, args ...any) {
	tb.Helper()
	for want := fmt.Sprintf(format, args...); receive(tb, n.h.events) != want; {
		continue
	}
}
