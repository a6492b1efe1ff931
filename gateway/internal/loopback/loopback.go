package loopback

import (
	"context"
	"errors"
	"math"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/test/bufconn"
)

const (
	// bufferBytes is the size of a connection's buffer in each direction.
	bufferBytes = 64 << 10
	// idleTimeout is how long an unused connection stays open.
	idleTimeout = 5 * time.Minute
)

// ErrClosed is returned by Trusted and Untrusted after Shutdown.
var ErrClosed = errors.New("gateway: the server has stopped")

// A Loopback holds two in-memory gRPC connections from a server to itself, one trusted and one untrusted.
type Loopback struct {
	serve   func(net.Listener)
	options []grpc.DialOption

	// callers holds the clients on whose behalf the server is currently calling itself. It maps an ID, which is sent in
	// the call's metadata, to the client's *peer.Peer.
	callers    sync.Map
	lastCaller atomic.Uint64

	// mu guards the fields below. No other lock is taken while it is held.
	mu sync.Mutex
	// conns caches the results of [Loopback.Trusted] (key true) and [Loopback.Untrusted] (key false).
	conns  map[bool]*grpc.ClientConn
	closed bool
}

// New returns a Loopback. For each of its connections, the Loopback creates an in-memory listener and passes it to the
// serve function. That function must run a gRPC server on the listener, in a new goroutine. The server must use
// [Credentials].
func New(serve func(net.Listener), options ...grpc.DialOption) *Loopback {
	return &Loopback{serve: serve, options: options, conns: map[bool]*grpc.ClientConn{}}
}

// Trusted returns the connection on which the server can call itself on behalf of a client. A call's metadata names the
// client, and is believed without a check. So never pass a client's unfiltered metadata on this connection.
func (l *Loopback) Trusted() (*grpc.ClientConn, error) { return l.dial(true) }

// Untrusted returns the connection for calls whose metadata comes from a client.
func (l *Loopback) Untrusted() (*grpc.ClientConn, error) { return l.dial(false) }

func (l *Loopback) dial(trusted bool) (*grpc.ClientConn, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closed {
		return nil, ErrClosed
	}
	if cc := l.conns[trusted]; cc != nil {
		return cc, nil
	}
	pipe := bufconn.Listen(bufferBytes)
	cc, err := grpc.NewClient("passthrough:///loopback", append([]grpc.DialOption{
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return pipe.DialContext(ctx) }),
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(math.MaxInt32), grpc.MaxCallSendMsgSize(math.MaxInt32)),
		grpc.WithIdleTimeout(idleTimeout),
	}, l.options...)...)
	if err != nil {
		return nil, err
	}
	l.conns[trusted] = cc
	l.serve(&listener{pipe, trusted})
	return cc, nil
}

// Shutdown stops handing out connections. RPCs on existing connections continue.
func (l *Loopback) Shutdown() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.closed = true
}

// Close closes the connections.
// REQUIRES: Shutdown was called.
func (l *Loopback) Close() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, cc := range l.conns {
		_ = cc.Close()
	}
	clear(l.conns)
}

type listener struct {
	*bufconn.Listener
	trusted bool
}

func (l *listener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &serverConn{c, l.trusted}, nil
}

type serverConn struct {
	net.Conn
	trusted bool
}

// authInfo marks a gRPC call as having arrived over a Loopback.
type authInfo struct {
	credentials.CommonAuthInfo
	trusted bool
}

// AuthType implements credentials.AuthInfo.
func (authInfo) AuthType() string { return "loopback" }

// Credentials returns server credentials that accept only connections from a Loopback.
func Credentials() credentials.TransportCredentials {
	return serverCredentials{insecure.NewCredentials()}
}

type serverCredentials struct {
	credentials.TransportCredentials
}

func (c serverCredentials) Clone() credentials.TransportCredentials { return c }

func (serverCredentials) ServerHandshake(c net.Conn) (net.Conn, credentials.AuthInfo, error) {
	loopbackConn, ok := c.(*serverConn)
	if !ok {
		return nil, nil, errors.New("loopback: only in-process connections are accepted")
	}
	return c, authInfo{credentials.CommonAuthInfo{SecurityLevel: credentials.PrivacyAndIntegrity}, loopbackConn.trusted}, nil
}
