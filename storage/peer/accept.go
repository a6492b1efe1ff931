package peer

import (
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"net"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/experimental"
	"google.golang.org/grpc/keepalive"
	grpcpeer "google.golang.org/grpc/peer"

	"github.com/pebbledash/pebbledash/pkg/entrance"
)

const (
	// maxStreams is a generous limit on the concurrent gRPC streams of one connection.
	maxStreams = 16
	// maxHeaderBytes bounds the headers of a stream.
	maxHeaderBytes = 16 << 10
)

func (t *Transport) newServer() *grpc.Server {
	s := grpc.NewServer(
		grpc.Creds(&serverCredentials{t}),
		grpc.ForceServerCodecV2(codec{}),
		experimental.BufferPool(&t.buffers),
		grpc.MaxRecvMsgSize(maxMessageBytes),
		grpc.MaxSendMsgSize(maxMessageBytes),
		grpc.MaxConcurrentStreams(maxStreams),
		grpc.MaxHeaderListSize(maxHeaderBytes),
		grpc.ConnectionTimeout(t.cfg.Dial.Timeout),
		grpc.StaticStreamWindowSize(streamWindow),
		grpc.StaticConnWindowSize(connWindow),
		grpc.ReadBufferSize(ioBuffer),
		grpc.WriteBufferSize(ioBuffer),
		grpc.WaitForHandlers(true),
		// Drop a silent connection, but wait twice as long as the dialing side does. If the dialing member freezes
		// briefly, it then has time to wake up and read its pending replies.
		grpc.KeepaliveParams(keepalive.ServerParameters{
			Time:    t.cfg.PingInterval,
			Timeout: 2 * time.Duration(t.cfg.silentPings()) * t.cfg.PingInterval,
		}),
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{
			MinTime:             t.cfg.PingInterval / 2,
			PermitWithoutStream: true,
		}),
	)
	streams := func(name string, handle func(stream, net.Conn) error) grpc.StreamDesc {
		return grpc.StreamDesc{
			StreamName:    name,
			ClientStreams: true,
			ServerStreams: true,
			Handler:       func(_ any, s grpc.ServerStream) error { return handle(s, rawConn(s.Context())) },
		}
	}
	unary := func(name string, handle func(context.Context, []byte) ([]byte, error)) grpc.MethodDesc {
		return grpc.MethodDesc{
			MethodName: name,
			Handler: func(_ any, ctx context.Context, decode func(any) error, _ grpc.UnaryServerInterceptor) (any, error) {
				var m message
				if err := decode(&m); err != nil {
					return nil, err
				}
				b, err := handle(ctx, m.take())
				return outgoing(b), err
			},
		}
	}
	s.RegisterService(&grpc.ServiceDesc{
		ServiceName: serviceName,
		HandlerType: (*any)(nil),
		Streams: []grpc.StreamDesc{
			streams("Talk", t.serveTalk), streams("Control", t.serveControl),
			streams("Snapshot", t.serveSnapshot), streams("CallBack", t.acceptCallback),
		},
		Methods: []grpc.MethodDesc{
			unary("Ask", t.answerAsk),
			unary("Ping", func(context.Context, []byte) ([]byte, error) { return nil, nil }),
		},
	}, nil)
	return s
}

// serverCredentials implements gRPC's TransportCredentials. It completes TLS handshakes, and lets handlers find the
// underlying connection of a stream.
type serverCredentials struct{ t *Transport }

var _ credentials.TransportCredentials = (*serverCredentials)(nil)

// acceptedConn is the AuthInfo of an accepted connection.
type acceptedConn struct {
	credentials.CommonAuthInfo
	raw net.Conn
}

// AuthType implements credentials.AuthInfo.
func (acceptedConn) AuthType() string { return "peer" }

// ServerHandshake completes the TLS handshake, if there is one. The handshake cannot hang, because gRPC has set a
// deadline on c.
func (sc *serverCredentials) ServerHandshake(c net.Conn) (net.Conn, credentials.AuthInfo, error) {
	inner := c
	if l, ok := c.(*limitedConn); ok {
		inner = l.Conn
	}
	info := acceptedConn{raw: inner}
	info.SecurityLevel = credentials.NoSecurity
	if t, ok := inner.(*tls.Conn); ok {
		if err := t.Handshake(); isHangUp(err) {
			return nil, nil, err // The caller has got its answer elsewhere, or only probes the port.
		} else if err != nil {
			// Limit how often this warning is logged. The limiter recognizes repeats by their text, so give it a
			// constant error. The text of err varies, because it contains times and ports.
			if skipped, ok := sc.t.refusals.allow(sc.t.clock.Now(), c.RemoteAddr(), errHandshake); ok {
				sc.t.log.Warn("a member's TLS handshake failed", slog.String("address", c.RemoteAddr().String()),
					slog.Any("error", err), slog.Int("suppressed", skipped))
			}
			return nil, nil, err
		}
		info.raw = t.NetConn()
		info.SecurityLevel = credentials.PrivacyAndIntegrity
	}
	return c, info, nil
}

// ClientHandshake always fails.
func (*serverCredentials) ClientHandshake(context.Context, string, net.Conn) (net.Conn, credentials.AuthInfo, error) {
	return nil, nil, errors.New("peer: these credentials support only server handshakes")
}

// Info implements credentials.TransportCredentials.
func (*serverCredentials) Info() credentials.ProtocolInfo { return credentials.ProtocolInfo{} }

// Clone returns its receiver.
func (sc *serverCredentials) Clone() credentials.TransportCredentials { return sc }

// OverrideServerName does nothing. It applies only to clients.
func (*serverCredentials) OverrideServerName(string) error { return nil }

// rawConn returns the underlying connection of the stream whose context is ctx.
func rawConn(ctx context.Context) net.Conn {
	p, ok := grpcpeer.FromContext(ctx)
	if !ok {
		panic("peer: the stream's context has no gRPC peer")
	}
	return p.AuthInfo.(acceptedConn).raw
}

// admit reads the hello message that begins a stream, and reports whether the sender may connect. If the answer is no,
// admit sends a refusal.
func (t *Transport) admit(s stream, raw net.Conn) (h hello, ok bool, err error) {
	stop := afterFunc(t.clock, t.cfg.Dial.Timeout, func() { _ = raw.Close() })
	var m message
	err = s.RecvMsg(&m)
	stop()
	if err != nil {
		return hello{}, false, err
	}
	if h, err = decodeHello(m.take()); err != nil {
		return hello{}, false, err
	}
	refused := h.check(t.cfg.ClusterID, t.cfg.MemberID)
	if c, ok := s.(dialedCallback); ok && h.from != c.member {
		refused = &failure{class: classMember, message: "wrong sender on this connection: expected member " + formatID(c.member)}
	}
	if refused == nil && h.firstState != "" && t.cfg.AdmitFirstState != nil {
		if err := t.cfg.AdmitFirstState(h.firstState); err != nil {
			refused = &failure{class: classCluster, message: err.Error()}
		}
	}
	if refused == nil {
		if err := t.admitSender(h.from); err != nil {
			f := failureOf(err)
			refused = &f
		}
	}
	if refused == nil {
		return h, true, nil
	}
	if skipped, ok := t.refusals.allow(t.clock.Now(), raw.RemoteAddr(), refused.err()); ok {
		t.log.Warn("refused a connection from a member", slog.String("peer", formatID(h.from)),
			slog.String("address", raw.RemoteAddr().String()), slog.Any("error", refused.err()), slog.Int("suppressed", skipped))
	}
	return h, false, s.SendMsg(outgoing(refused.encode()))
}

// limitedListener closes connections that exceed Config.MaxConnections.
type limitedListener struct {
	net.Listener
	entrance *entrance.Limiter
}

func (l *limitedListener) Accept() (net.Conn, error) {
	for {
		c, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		if slot, ok := l.entrance.Admit(c); ok {
			return &limitedConn{Conn: c, slot: slot}, nil
		}
		_ = c.Close()
	}
}

type limitedConn struct {
	net.Conn
	slot *entrance.Slot
}

// SetDeadline sets the deadline, and detects the end of the handshake. gRPC clears the deadline when the handshake is
// done, so a zero t marks the connection as established.
func (c *limitedConn) SetDeadline(t time.Time) error {
	if t.IsZero() {
		c.slot.MarkEstablished()
	}
	return c.Conn.SetDeadline(t)
}

func (c *limitedConn) Close() error {
	c.slot.Release()
	return c.Conn.Close()
}
