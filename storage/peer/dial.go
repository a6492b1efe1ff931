package peer

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/experimental"

	"github.com/pebbledash/pebbledash/pkg/bufferpool"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/lookup"
	"github.com/pebbledash/pebbledash/pkg/nonblock"
)

const (
	// streamWindow and connWindow are the flow control windows. With fixed windows, gRPC sends no bandwidth pings.
	streamWindow = 2 << 20
	connWindow   = 4 << 20
	// ioBuffer is the size of gRPC's read and write buffers.
	ioBuffer = 64 << 10
)

const (
	serviceName    = "pebbledash.Peer"
	talkMethod     = "/" + serviceName + "/Talk"
	controlMethod  = "/" + serviceName + "/Control"
	snapshotMethod = "/" + serviceName + "/Snapshot"
	callBackMethod = "/" + serviceName + "/CallBack"
	askMethod      = "/" + serviceName + "/Ask"
	pingMethod     = "/" + serviceName + "/Ping"
)

// DialConfig configures a member's outgoing connections.
type DialConfig struct {
	// TLS, if set, returns the configuration for one connection to an https URL. ServerName
	// defaults to the URL's host.
	TLS func() *tls.Config
	// Addr is the source address of TCP connections. If it is zero, the system chooses one.
	Addr netip.Addr
	// Timeout limits the time to connect to one URL and complete the handshake. The default is 2 s.
	Timeout time.Duration
	// Resolver looks up host names. Calls that share one need not each wait for a slow name server.
	Resolver *lookup.Resolver
	// Connect, if set, replaces the operating system's network. Simulations set it.
	Connect func(ctx context.Context, network, address string) (net.Conn, error)
}

func (c DialConfig) withDefaults() DialConfig {
	c.Timeout = cmp.Or(c.Timeout, defaultDialTimeout)
	if c.Resolver == nil {
		c.Resolver = lookup.New(lookup.Config{})
	}
	return c
}

// WithTimeout is like context.WithTimeout, but first waits until c.Resolver has looked up the host of one URL. So a
// slow name server does not make a member look silent.
func (c DialConfig) WithTimeout(ctx context.Context, timeout time.Duration, urls ...string) (context.Context, context.CancelFunc) {
	_ = c.awaitNames(ctx, urls...) // The attempt to connect reports a failure.
	return context.WithTimeout(ctx, timeout)
}

func (c DialConfig) awaitNames(ctx context.Context, urls ...string) error {
	if c.Connect != nil || c.Resolver == nil {
		return nil
	}
	return c.Resolver.Await(ctx, urls...)
}

// dial opens a connection. It calls onConnect when the lookup is over, if it has to connect at all.
func (c DialConfig) dial(ctx context.Context, network, address string, onConnect func()) (net.Conn, error) {
	nd := net.Dialer{Control: func(string, string, syscall.RawConn) error {
		onConnect()
		return nil
	}}
	if host, _, _ := net.SplitHostPort(address); network == "tcp" && c.canReach(host) {
		nd.LocalAddr = net.TCPAddrFromAddrPort(netip.AddrPortFrom(c.Addr, 0))
	}
	return c.withDefaults().Resolver.Dial(ctx, &nd, network, address)
}

// canReach reports whether c.Addr is set and can be the source address of a connection to host.
func (c DialConfig) canReach(host string) bool {
	to, err := netip.ParseAddr(host)
	return c.Addr.IsValid() && (err != nil || to.Unmap().Is4() == c.Addr.Unmap().Is4())
}

// dialer opens connections to other members.
type dialer struct {
	cfg     DialConfig
	clock   clock.Clock
	buffers *bufferpool.Pool
}

// carrier is the underlying connection of an outbound stream. *link and *callback implement it.
type carrier interface {
	// cut ends the stream at once by closing the network connection. The caller must still call close.
	cut()
	// close ends the stream and releases the connection's resources.
	close()
	// watch monitors the connection, and ends the stream if the other member stops responding. It passes the round-trip
	// time of each ping to the given function. Canceling ctx stops the monitoring.
	watch(ctx context.Context, cfg *Config, answered func(roundTrip time.Duration))
}

// link is a connection that we have dialed. It never reconnects.
type link struct {
	cc *grpc.ClientConn
	// cancel ends the gRPC stream that runs on this connection.
	cancel context.CancelFunc
	// version is the protocol version, once the handshake is done.
	version byte
	// conn is the raw connection below TLS, or nil before the first dial has succeeded.
	conn atomic.Pointer[countingConn]
	// isLookingUp is set from the start of a dial until its host's name has been looked up.
	isLookingUp atomic.Bool
	// refused is set if nothing listens at the address.
	refused atomic.Bool
	// handshakeErr holds the error if the TLS handshake has failed.
	handshakeErr atomic.Pointer[error]
}

// countingConn counts the bytes read from a connection.
type countingConn struct {
	net.Conn
	read atomic.Int64
}

func (c *countingConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.read.Add(int64(n))
	return n, err
}

func isSecure(u *url.URL) bool { return u.Scheme == "https" || u.Scheme == "unixs" }

// open returns a [link] to a URL. The link connects on first use.
func (d *dialer) open(rawURL string) (*link, error) {
	u, err := url.Parse(rawURL)
	if err != nil {
		return nil, fmt.Errorf("peer: %w", err)
	}
	var config *tls.Config
	network := "tcp"
	address := u.Host
	if u.Scheme == "unix" || u.Scheme == "unixs" {
		network = "unix"
		address = u.Host + u.Path // the same path that the listener uses
	}
	secure := isSecure(u)
	switch {
	case address == "" || (network == "tcp" && u.Port() == ""):
		return nil, fmt.Errorf("peer: the URL %q has an incomplete address; want host:port or a socket path", rawURL)
	case u.Scheme == "http" || u.Scheme == "unix":
	case secure && d.cfg.TLS != nil:
		config = d.cfg.TLS()
		if config.ServerName == "" {
			config.ServerName, _, _ = strings.Cut(u.Hostname(), "%") // Strip any IPv6 zone.
		}
		config.NextProtos = []string{"h2"}
	case secure:
		return nil, fmt.Errorf("peer: no TLS is configured for the URL %q", rawURL)
	default:
		return nil, fmt.Errorf("peer: the scheme of the URL %q is not http, https, unix or unixs", rawURL)
	}

	l := &link{cancel: func() {}}
	connect := func(ctx context.Context, _ string) (net.Conn, error) {
		if l.conn.Load() != nil { // A link never reconnects, so fail if gRPC dials again.
			if err := l.handshakeErr.Load(); err != nil {
				return nil, *err
			}
			return nil, errClosed
		}
		c, err := d.connect(ctx, l, network, address)
		if err != nil {
			l.refused.Store(errors.Is(err, syscall.ECONNREFUSED) || (network == "unix" && errors.Is(err, syscall.ENOENT)))
			return nil, err
		}
		counted := &countingConn{Conn: nonblock.Wrap(c)}
		l.conn.Store(counted)
		if config == nil {
			return counted, nil
		}
		t := tls.Client(counted, config)
		if err := t.HandshakeContext(ctx); err != nil {
			l.handshakeErr.Store(&err)
			_ = c.Close()
			return nil, err
		}
		return t, nil
	}
	l.cc, err = grpc.NewClient("passthrough:///"+strings.ReplaceAll(cmp.Or(u.Host, "localhost"), "%", "%25"),
		// TLS is set up in the dialer above, because gRPC's TLS credentials would require the server to support ALPN.
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(connect),
		grpc.WithNoProxy(),
		grpc.WithDisableRetry(),
		grpc.WithDisableServiceConfig(),
		grpc.WithDisableHealthCheck(),
		grpc.WithIdleTimeout(0),
		// Set Backoff explicitly, because its zero value makes gRPC retry a failed dial in a tight loop.
		grpc.WithConnectParams(grpc.ConnectParams{Backoff: backoff.DefaultConfig, MinConnectTimeout: d.cfg.Timeout}),
		grpc.WithStaticStreamWindowSize(streamWindow),
		grpc.WithStaticConnWindowSize(connWindow),
		grpc.WithReadBufferSize(ioBuffer),
		grpc.WithWriteBufferSize(ioBuffer),
		experimental.WithBufferPool(d.buffers),
		grpc.WithDefaultCallOptions(
			grpc.ForceCodecV2(codec{}),
			grpc.MaxCallRecvMsgSize(maxMessageBytes),
			grpc.MaxCallSendMsgSize(maxMessageBytes),
		),
	)
	if err != nil {
		return nil, fmt.Errorf("peer: %w", err)
	}
	return l, nil
}

func (d *dialer) connect(ctx context.Context, l *link, network, address string) (net.Conn, error) {
	if d.cfg.Connect != nil {
		return d.cfg.Connect(ctx, network, address)
	}
	l.isLookingUp.Store(true)
	return d.cfg.dial(ctx, network, address, func() { l.isLookingUp.Store(false) })
}

// cut ends the stream and closes the raw connection. It does not close the TLS or gRPC connection, because closing
// either could block on unsent data.
func (l *link) cut() {
	l.cancel()
	if c := l.conn.Load(); c != nil {
		_ = c.Close()
	}
}

func (l *link) close() {
	l.cut()
	_ = l.cc.Close()
}

// greet opens a [link] and a stream, and performs the handshake, all within the dial timeout. Closing the link ends the
// stream.
func (d *dialer) greet(ctx context.Context, url, method string, h hello) (*link, grpc.ClientStream, error) {
	l, err := d.open(url)
	if err != nil {
		return nil, nil, err
	}
	ctx, l.cancel = context.WithCancel(ctx)
	stop := afterFunc(d.clock, d.cfg.Timeout, l.cancel)
	s, err := d.exchange(ctx, l, method, h)
	switch isLate := !stop(); {
	case err != nil && l.isLookingUp.Load() && isLate:
		err = fmt.Errorf("%w for %s within %v", errSlowLookup, url, d.cfg.Timeout)
	case isLate && !errors.As(err, new(*refusedError)):
		err = fmt.Errorf("peer: %s did not answer the handshake within %v", url, d.cfg.Timeout)
	}
	if err != nil {
		l.close()
		if l.refused.Load() {
			err = &unreachableError{err}
		}
		return nil, nil, err
	}
	return l, s, nil
}

func (d *dialer) exchange(ctx context.Context, l *link, method string, h hello) (grpc.ClientStream, error) {
	s, err := l.cc.NewStream(ctx, &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}, method)
	if err != nil {
		return nil, err
	}
	l.version, err = h.handshake(s)
	return s, err
}

// afterFunc is like [time.AfterFunc], but uses the given clock. The returned function must be called exactly once. That
// function returns false if the timer has already fired.
func afterFunc(c clock.Clock, d time.Duration, fn func()) (stop func() bool) {
	timer := c.NewTimer(d)
	stopped := make(chan struct{})
	go func() {
		select {
		case <-timer.C():
			fn()
		case <-stopped:
		}
	}()
	return func() bool {
		close(stopped)
		return timer.Stop()
	}
}

// errSlowLookup means that an attempt to connect has ended before its lookup. A later attempt uses the lookup's answer.
var errSlowLookup = errors.New("peer: this machine's name servers gave no answer")

// unreachableError means that nothing listens at a URL.
type unreachableError struct{ error }

func (e *unreachableError) Unwrap() error { return e.error }

// watch sends pings to the other side, and closes the connection after several ping intervals of silence.
func (l *link) watch(ctx context.Context, cfg *Config, onPingReply func(time.Duration)) {
	c := cfg.Clock
	ticker := c.NewTicker(cfg.PingInterval)
	defer ticker.Stop()
	ctx, cancel := context.WithCancel(ctx)
	var (
		pinging     = make(chan struct{}, 1)
		conn        = l.conn.Load()
		last        = conn.read.Load()
		silentTicks int
	)
	defer func() {
		cancel()
		pinging <- struct{}{} // Wait until the ping in flight, if any, has returned.
	}()
	for {
		select {
		case pinging <- struct{}{}:
			go func() {
				start := c.Now()
				if l.cc.Invoke(ctx, pingMethod, &message{}, &message{}) == nil {
					onPingReply(c.Since(start))
				}
				<-pinging
			}()
		default:
		}
		select {
		case <-ctx.Done():
			return
		case <-ticker.C():
		}
		// Any input counts as a sign of life, because a long message may delay the answer to a ping.
		if now := conn.read.Load(); now != last {
			last = now
			silentTicks = 0
			continue
		}
		// Count ticks rather than elapsed time, so that a pause of this process does not count as silence.
		if silentTicks++; silentTicks >= cfg.silentPings() {
			l.cut()
			return
		}
	}
}
