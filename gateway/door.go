package gateway

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/tap"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/entrance"
	"github.com/pebbledash/pebbledash/pkg/throttle"
)

// gRPC and HTTP share the ports. The server of gRPC accepts every connection and asks its
// credentials to shake hands with it; the credentials are the door, which
// looks at the first bytes and hands a connection that is not gRPC's to the
// HTTP server. So gRPC calls are served by gRPC's own transport, over TLS too.
//
// What a client speaks is told by the first bytes inside TLS, not by what was
// agreed on outside: HTTP/2 goes to the server of gRPC. A client that offers both
// HTTP/2 and HTTP/1.1 may be curl, a gRPC client on net/http, or a proxy that
// sends both kinds of requests. It gets HTTP/2, and gateway/transport serves its
// pages too. grpc-go cannot do that, so with it net/http gets such a connection
// and passes the calls on, as in etcd.

// http2Preface is what an HTTP/2 client says first.
const http2Preface = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"

// tlsHandshake is the first byte of a TLS client's first record.
const tlsHandshake = 0x16

// A mode says what a listener takes.
type mode int8

// The modes.
const (
	// modePlain takes what comes as it is: plain text, or connections of a TLS
	// listener.
	modePlain mode = iota
	// modeSecure takes TLS.
	modeSecure
	// modeEither takes both, told apart by the first byte.
	modeEither
)

var (
	errNotOurs  = errors.New("gateway: the connection came through another door")
	errNoClient = errors.New("gateway: the door is for servers")
)

// door tells connections apart. It implements gRPC's TransportCredentials.
type door struct {
	tls      *tls.Config // Nil if only plain text is spoken.
	http     chan net.Conn
	stopping <-chan struct{}
	log      *slog.Logger
	clock    clock.Clock
	// failed bounds what is logged of handshakes that failed.
	failed throttle.Throttle

	// onlyGRPC says that the server of gRPC serves no pages. mixed has the doorConn of each tls.Conn
	// that net/http was given for that reason.
	onlyGRPC bool
	mixed    sync.Map

	// entrance bounds the connections. Pending are those that gRPC has accepted and not
	// yet set up, or handed on: when the server stops, gRPC waits for them.
	entrance *entrance.Entrance
}

var _ credentials.TransportCredentials = (*door)(nil)

func newDoor(cfg *Config, stopping <-chan struct{}) *door {
	d := &door{
		http:     make(chan net.Conn),
		stopping: stopping,
		onlyGRPC: cfg.Transport == TransportGRPCGo,
		log:      cfg.Logger,
		clock:    cfg.Clock,
		entrance: entrance.New(entrance.Config{
			MaxOpen: cfg.MaxConnections, MaxPending: cfg.MaxPendingConnections, Clock: cfg.Clock, Logger: cfg.Logger,
		}),
	}
	if cfg.TLS != nil {
		d.tls = ServerTLS(cfg.TLS)
	}
	return d
}

// doorKey has the doorConn in the context of a handshake at the door.
type doorKey struct{}

// ServerTLS returns a configuration that is base and agrees with each client on
// the protocol that it will be served. TLS listeners that are handed to Serve
// need it; Config.TLS gets it by itself. Other listeners prefer HTTP/1.1 with it.
func ServerTLS(base *tls.Config) *tls.Config {
	with := func(c *tls.Config, proto string) *tls.Config {
		c = c.Clone()
		c.GetConfigForClient = nil
		c.NextProtos = []string{proto}
		return c
	}
	http1, http2 := with(base, "http/1.1"), with(base, "h2")
	outer := base.Clone()
	outer.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		wantsHTTP1 := slices.Contains(hello.SupportedProtos, "http/1.1")
		if dc, ok := hello.Context().Value(doorKey{}).(*doorConn); ok && slices.Contains(hello.SupportedProtos, "h2") {
			dc.offersBoth, wantsHTTP1 = wantsHTTP1, false
		}
		if base.GetConfigForClient != nil {
			c, err := base.GetConfigForClient(hello)
			if err != nil {
				return nil, err
			}
			if c != nil {
				if wantsHTTP1 {
					return with(c, "http/1.1"), nil
				}
				return with(c, "h2"), nil
			}
		}
		if wantsHTTP1 {
			return http1, nil
		}
		return http2, nil
	}
	return outer
}

// listener makes l's connections come through the door.
func (d *door) listener(l net.Listener, mode mode) net.Listener {
	return &doorListener{Listener: l, door: d, mode: mode, tls: d.tls}
}

type doorListener struct {
	net.Listener
	door *door
	mode mode
	// tls is for connections that the listener has not secured; nil if there are none.
	tls *tls.Config
}

func (l *doorListener) Accept() (net.Conn, error) {
	for {
		c, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		if guest, ok := l.door.entrance.Enter(c); ok {
			return &doorConn{Conn: c, raw: c, guest: guest, mode: l.mode, tls: l.tls}, nil
		}
		_ = c.Close()
	}
}

// ServerHandshake makes a connection ready for gRPC, or hands it to the HTTP
// server. The deadline that gRPC has set bounds it.
func (d *door) ServerHandshake(c net.Conn) (net.Conn, credentials.AuthInfo, error) {
	if lc, ok := c.(*loopbackConn); ok {
		return lc, lc.info, nil
	}
	dc, ok := c.(*doorConn)
	if !ok {
		return nil, nil, errNotOurs
	}
	secure := dc.mode == modeSecure
	if dc.mode == modeEither {
		first := make([]byte, 1)
		if _, err := io.ReadFull(dc, first); err != nil {
			return nil, nil, err
		}
		dc.peeked = first
		secure = dc.tls != nil && first[0] == tlsHandshake
	}
	var info credentials.AuthInfo
	t, isTLS := dc.raw.(*tls.Conn) // The listener is a TLS listener.
	if secure && !isTLS {
		t = tls.Server(&unread{Conn: dc.raw, peeked: dc.peeked}, dc.tls)
		dc.Conn, dc.peeked = t, nil
	}
	if t != nil {
		if err := t.HandshakeContext(context.WithValue(context.Background(), doorKey{}, dc)); err != nil {
			d.handshakeFailed(dc, err)
			return nil, nil, err
		}
		info = credentials.TLSInfo{
			State:          t.ConnectionState(),
			CommonAuthInfo: credentials.CommonAuthInfo{SecurityLevel: credentials.PrivacyAndIntegrity},
		}
	}
	if dc.offersBoth && d.onlyGRPC {
		d.mixed.Store(t, dc)
		return nil, nil, d.handOn(dc, t) // net/http speaks HTTP/2 only on a bare tls.Conn.
	}

	isGRPC, err := dc.sniff()
	if err != nil {
		return nil, nil, err
	}
	if isGRPC {
		return dc, info, nil
	}
	var hc net.Conn = &httpConn{unread{Conn: dc.Conn, peeked: dc.peeked}, dc}
	if t != nil {
		hc = &secureHTTPConn{hc, t}
	}
	return nil, nil, d.handOn(dc, hc)
}

// handOn gives dc to the HTTP server, as c. It returns the error that ends gRPC's handshake.
func (d *door) handOn(dc *doorConn, c net.Conn) error {
	dc.handedOn = true
	dc.guest.Settle()
	_ = dc.Conn.SetDeadline(time.Time{}) // The HTTP server notices a closed connection.
	select {
	case d.http <- c:
		return credentials.ErrConnDispatched
	case <-d.stopping:
		return io.EOF
	}
}

// connState frees the place of a mixed connection that the HTTP server has closed.
func (d *door) connState(c net.Conn, state http.ConnState) {
	if state != http.StateClosed {
		return
	}
	if dc, ok := d.mixed.LoadAndDelete(c); ok {
		dc.(*doorConn).guest.Leave()
	}
}

// serveHTTP serves the pages of the clients' ports, and the calls of mixed connections.
func (s *Server) serveHTTP(w http.ResponseWriter, r *http.Request) {
	const grpcType = "application/grpc"
	if !s.door.onlyGRPC || r.ProtoMajor != 2 || !strings.HasPrefix(r.Header.Get("Content-Type"), grpcType) {
		s.access.ServeHTTP(w, r)
		return
	}
	// grpc-go calls no tap on this path.
	md := metadata.MD{}
	for name, values := range r.Header {
		md.Set(name, values...)
	}
	if _, err := s.tap(r.Context(), &tap.Info{FullMethodName: r.URL.Path, Header: md}); err != nil {
		w.Header().Set("Content-Type", grpcType)
		w.Header().Set("Grpc-Status", strconv.Itoa(int(status.Code(err))))
		w.Header().Set("Grpc-Message", status.Convert(err).Message())
		return
	}
	s.loops.ServeHTTP(w, r) // Not s.grpc: GracefulStop cannot drain such a call.
}

// handshakeFailed says who could not come in, and why: the client itself is told
// little more than that.
func (d *door) handshakeFailed(c net.Conn, err error) {
	if errors.Is(err, io.EOF) {
		return // It went away, as probes of the port do.
	}
	if skipped, ok := d.failed.Allow(d.clock.Now()); ok {
		d.log.Warn("a client's TLS handshake failed", slog.String("address", c.RemoteAddr().String()),
			slog.Any("err", err), slog.Int("suppressed", skipped))
	}
}

// ClientHandshake is not for a door.
func (d *door) ClientHandshake(context.Context, string, net.Conn) (net.Conn, credentials.AuthInfo, error) {
	return nil, nil, errNoClient
}

// Info names the protocol.
func (d *door) Info() credentials.ProtocolInfo {
	if d.tls == nil {
		return credentials.ProtocolInfo{SecurityProtocol: "insecure"}
	}
	return credentials.ProtocolInfo{SecurityProtocol: "tls"}
}

// Clone returns the door itself: there is one.
func (d *door) Clone() credentials.TransportCredentials { return d }

// OverrideServerName does nothing, as for any server.
func (d *door) OverrideServerName(string) error { return nil }

// doorConn is a connection on its way through the door and, if it is gRPC's,
// from then on.
type doorConn struct {
	net.Conn // What is read and written: raw, or the TLS inside it.
	raw      net.Conn
	guest    *entrance.Guest
	mode     mode
	tls      *tls.Config // The listener's.
	// peeked was read before its time.
	peeked []byte
	// handedOn says that the HTTP server has the connection. It is set by the
	// goroutine that accepted the connection, and read by it.
	handedOn bool
	// offersBoth says that the client has offered HTTP/2 and HTTP/1.1.
	offersBoth bool
}

// sniff says whether the client begins as HTTP/2 does. It reads no more than
// tells.
func (c *doorConn) sniff() (bool, error) {
	buf := make([]byte, len(http2Preface))
	for n := 0; n < len(buf); {
		m, err := c.Read(buf[n:])
		n += m
		if !bytes.HasPrefix([]byte(http2Preface), buf[:n]) {
			c.peeked = buf[:n]
			return false, nil
		}
		if err != nil {
			return false, err
		}
	}
	c.peeked = buf
	return true, nil
}

func (c *doorConn) Read(b []byte) (int, error) {
	if len(c.peeked) > 0 {
		n := copy(b, c.peeked)
		c.peeked = c.peeked[n:]
		return n, nil
	}
	return c.Conn.Read(b)
}

// SetDeadline is called by gRPC on what it has accepted: first with the time
// that the connection has to be set up, then, when that is over, with none.
func (c *doorConn) SetDeadline(t time.Time) error {
	if c.handedOn {
		return nil // The deadlines are the HTTP server's now.
	}
	if t.IsZero() {
		c.guest.Settle()
	}
	return c.Conn.SetDeadline(t)
}

// SyscallConn is for gateway/transport, which reads and writes the socket itself once the
// preface has been read: but not where TLS lies between. It implements syscall.Conn.
func (c *doorConn) SyscallConn() (syscall.RawConn, error) {
	sc, ok := c.Conn.(syscall.Conn)
	if !ok {
		return nil, errors.ErrUnsupported
	}
	return sc.SyscallConn()
}

// NetConn returns what lies below, as that of a tls.Conn does: gateway/transport asks the socket
// how much of what was sent has reached the client.
func (c *doorConn) NetConn() net.Conn { return c.raw }

// CloseWrite ends what is sent, and lets the client go on.
func (c *doorConn) CloseWrite() error {
	half, ok := c.Conn.(interface{ CloseWrite() error })
	if !ok {
		return errors.ErrUnsupported
	}
	return half.CloseWrite()
}

func (c *doorConn) Close() error {
	c.guest.Leave()
	return c.Conn.Close()
}

// unread is a connection of which the first bytes have been read.
type unread struct {
	net.Conn
	peeked []byte
}

func (u *unread) Read(b []byte) (int, error) {
	if len(u.peeked) > 0 {
		n := copy(b, u.peeked)
		u.peeked = u.peeked[n:]
		return n, nil
	}
	return u.Conn.Read(b)
}

// httpConn is a connection that the HTTP server has.
type httpConn struct {
	unread
	dc *doorConn
}

func (c *httpConn) Close() error { return c.dc.Close() }

// secureHTTPConn is one inside TLS, which the HTTP server shows in its requests.
type secureHTTPConn struct {
	net.Conn
	tls *tls.Conn
}

// ConnectionState is what net/http asks for.
func (c *secureHTTPConn) ConnectionState() tls.ConnectionState { return c.tls.ConnectionState() }

// httpListener is where the HTTP server gets its connections.
type httpListener struct{ door *door }

func (l httpListener) Accept() (net.Conn, error) {
	select {
	case c := <-l.door.http:
		return c, nil
	case <-l.door.stopping:
		return nil, net.ErrClosed
	}
}

func (l httpListener) Close() error   { return nil }
func (l httpListener) Addr() net.Addr { return &net.TCPAddr{} }
