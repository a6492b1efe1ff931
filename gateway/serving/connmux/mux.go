package connmux

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"log/slog"
	"net"
	"time"

	"google.golang.org/grpc/credentials"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/entrance"
	"github.com/pebbledash/pebbledash/pkg/throttle"
)

// http2Preface is the byte sequence that every HTTP/2 client sends first.
const http2Preface = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"

// tlsHandshake is the first byte of a TLS client's first record.
const tlsHandshake = 0x16

var (
	errForeignConn = errors.New("connmux: the connection was not accepted through Mux.Listener")
	errWrongPort   = errors.New("connmux: the port does not serve the client's protocol")
	errCannotDial  = errors.New("connmux: a Mux only accepts connections, and cannot be used to dial")
)

// Config configures a Mux.
type Config struct {
	// IsSplit is set if each listener serves either gRPC or HTTP. See [Mux.HTTPOnlyListener].
	IsSplit bool
	// MaxConnections limits the connections across all listeners. MaxPending limits the connections whose protocol is
	// not known yet.
	MaxConnections, MaxPending int

	Logger *slog.Logger
	Clock  clock.Clock
}

// A Mux passes each connection to the gRPC server or to the HTTP server. To intercept new connections, it acts as the
// gRPC server's TransportCredentials.
type Mux struct {
	http     chan net.Conn
	stopping chan struct{}
	log      *slog.Logger
	clock    clock.Clock
	// handshakeLogThrottle limits the rate of log messages about unsuccessful handshakes.
	handshakeLogThrottle throttle.Throttle

	isSplit bool

	// limiter tracks all connections, including those in their handshake. [Mux.Close] uses it to abort the handshakes,
	// so that they cannot delay gRPC's shutdown.
	limiter *entrance.Limiter
}

var _ credentials.TransportCredentials = (*Mux)(nil)

// New returns a Mux.
func New(cfg Config) *Mux {
	return &Mux{
		http:     make(chan net.Conn),
		stopping: make(chan struct{}),
		isSplit:  cfg.IsSplit,
		log:      cfg.Logger,
		clock:    cfg.Clock,
		limiter: entrance.New(entrance.Config{
			MaxOpen: cfg.MaxConnections, MaxPending: cfg.MaxPending, Clock: cfg.Clock, Logger: cfg.Logger,
		}),
	}
}

// Close closes the pending connections and the HTTP listener. It must be called only once.
func (m *Mux) Close() {
	close(m.stopping)
	m.limiter.Close()
}

// Connections returns the Limiter that counts the Mux's connections.
func (m *Mux) Connections() *entrance.Limiter { return m.limiter }

// ServerHandshake prepares a connection for gRPC, or passes it to the HTTP server. gRPC has already set a deadline on
// the connection.
func (m *Mux) ServerHandshake(accepted net.Conn) (net.Conn, credentials.AuthInfo, error) {
	c, ok := accepted.(*conn)
	if !ok {
		return nil, nil, errForeignConn
	}
	t, _ := c.raw.(*tls.Conn) // raw is already a TLS connection if it came from a TLS listener.
	if c.optionalTLS != nil {
		first := make([]byte, 1)
		if _, err := io.ReadFull(c, first); err != nil {
			return nil, nil, err
		}
		c.peeked = first
		if first[0] == tlsHandshake {
			t = tls.Server(&peekedConn{Conn: c.raw, peeked: first}, c.optionalTLS)
			c.Conn = t
			c.peeked = nil
		}
	}
	var info credentials.AuthInfo
	if t != nil {
		if err := t.HandshakeContext(context.WithValue(context.Background(), connKey{}, c)); err != nil {
			m.handshakeFailed(c, err)
			return nil, nil, err
		}
		info = credentials.TLSInfo{
			State:          t.ConnectionState(),
			CommonAuthInfo: credentials.CommonAuthInfo{SecurityLevel: credentials.PrivacyAndIntegrity},
		}
	}
	// net/http speaks HTTP/2 only after TLS has negotiated it.
	if c.isHTTPOnly && t != nil && t.ConnectionState().NegotiatedProtocol == "h2" {
		return nil, nil, m.passToHTTP(c, t)
	}

	isGRPC, err := c.sniff()
	if err != nil {
		return nil, nil, err
	}
	if m.isSplit && isGRPC == c.isHTTPOnly {
		m.logWrongPort(c)
		return nil, nil, errWrongPort
	}
	if isGRPC {
		return c, info, nil
	}
	return nil, nil, m.passToHTTP(c, t)
}

// passToHTTP hands a connection to the HTTP server. t is nil without TLS.
// passToHTTP always returns an error, so that gRPC abandons its handshake.
func (m *Mux) passToHTTP(c *conn, t *tls.Conn) error {
	var wrapped net.Conn = &httpConn{peekedConn{Conn: c.Conn, peeked: c.peeked}, c}
	if t != nil {
		wrapped = &secureHTTPConn{wrapped, t}
	}
	c.passedToHTTP = true
	c.slot.MarkEstablished()
	_ = c.Conn.SetDeadline(time.Time{}) // This fails only on a closed connection, which the HTTP server will notice.
	select {
	case m.http <- wrapped:
		return credentials.ErrConnDispatched
	case <-m.stopping:
		return io.EOF
	}
}

// handshakeFailed logs the cause of a failed TLS handshake, because the client's error message gives few details.
func (m *Mux) handshakeFailed(c net.Conn, err error) {
	if errors.Is(err, io.EOF) {
		return // The client hung up. It was probably only probing the port.
	}
	if skipped, ok := m.handshakeLogThrottle.Allow(m.clock.Now()); ok {
		m.log.Warn("a client's TLS handshake failed", slog.String("address", c.RemoteAddr().String()),
			slog.Any("error", err), slog.Int("suppressed", skipped))
	}
}

func (m *Mux) logWrongPort(c net.Conn) {
	if skipped, ok := m.handshakeLogThrottle.Allow(m.clock.Now()); ok {
		m.log.Warn("refused a client at the wrong port: --listen-client-http-urls serves only HTTP, and the other client URLs only gRPC",
			slog.String("address", c.RemoteAddr().String()), slog.String("local_address", c.LocalAddr().String()), slog.Int("suppressed", skipped))
	}
}

// ClientHandshake always fails.
func (m *Mux) ClientHandshake(context.Context, string, net.Conn) (net.Conn, credentials.AuthInfo, error) {
	return nil, nil, errCannotDial
}

// Info always reports the protocol as "insecure", because the use of TLS depends on the listener.
func (m *Mux) Info() credentials.ProtocolInfo {
	return credentials.ProtocolInfo{SecurityProtocol: "insecure"}
}

// Clone returns the Mux itself.
func (m *Mux) Clone() credentials.TransportCredentials { return m }

// OverrideServerName does nothing.
func (m *Mux) OverrideServerName(string) error { return nil }
