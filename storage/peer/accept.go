package peer

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"sync"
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
		// Drop silent connections, but wait twice as long as the dialing side does. A caller that froze briefly can
		// then wake up and read the replies to its calls.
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
		Streams:     []grpc.StreamDesc{streams("Talk", t.serveTalk), streams("Snapshot", t.serveSnapshot), streams("CallBack", t.acceptCallback)},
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
		if err := t.Handshake(); err != nil {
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

// admit reads a stream's handshake, and reports whether the sender may connect. If not, it sends a refusal.
func (t *Transport) admit(s stream, raw net.Conn) (h hello, ok bool, err error) {
	greeted := make(chan struct{})
	timer := t.clock.NewTimer(t.cfg.Dial.Timeout)
	go func() {
		select {
		case <-timer.C():
			_ = raw.Close()
		case <-greeted:
		}
	}()
	var m message
	err = s.RecvMsg(&m)
	close(greeted)
	timer.Stop()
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
		if err := t.cfg.Handler.Admit(h.from); err != nil {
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
	return h, false, s.SendMsg(outgoing(refused.append(nil)))
}

// inbound is a connection on which this member receives a peer's messages and answers its calls.
type inbound struct {
	session
	// ctx is canceled when the connection closes.
	ctx context.Context
	// callsBack is set if we can ask the peer, over this connection, to open another connection for us (see
	// callback.go).
	callsBack bool
	// finished is closed when the connection delivers no more input.
	finished chan struct{}
	// batch holds the calls decoded from the current gRPC message. Only the reader goroutine uses it.
	batch []*Incoming

	// mu guards the fields below. No other lock is taken while it is held.
	mu sync.Mutex
	// active holds the calls that are being handled.
	active map[uint64]*Incoming
	// bytes is the total size of the active calls' payloads.
	bytes int
	// count is the number of calls that are being handled, or whose answers wait to be sent. Config.MaxCalls limits it.
	count int
}

// serveTalk serves another member's call of the gRPC method Talk. Its stream carries raft messages, calls and replies.
func (t *Transport) serveTalk(st stream, raw net.Conn) error {
	h, ok, err := t.admit(st, raw)
	if !ok {
		return err
	}
	from := h.from
	ctx, cancel := context.WithCancel(st.Context())
	id := formatID(from)
	in := &inbound{
		session: session{
			t:      t,
			member: from,
			stream: st,
			cut: func() {
				// Close the connection before canceling the handlers, so that their "context canceled" errors are never
				// sent as replies.
				_ = raw.Close()
				cancel()
			},
			// A member can have up to 1<<slotBits pending calls. Make room for twice as many replies.
			out:      newOutbox(2<<slotBits, t.cfg.MaxCallBytes, t.cfg.LazyDelay, t.clock),
			sent:     t.metrics.sentBytes.WithLabelValues(id),
			received: t.metrics.receivedBytes.WithLabelValues(id),
		},
		ctx:       ctx,
		callsBack: h.newest >= callbackVersion,
		finished:  make(chan struct{}),
		active:    map[uint64]*Incoming{},
	}
	defer in.cut()
	defer t.unregisterInbound(in)
	if !t.registerInbound(in) {
		return errClosed
	}
	if err := st.SendMsg(outgoing(h.welcome())); err != nil {
		return err
	}
	if p := t.peer(from); p != nil {
		p.kick() // The member is up, so dial it soon.
	} else if from != 0 {
		t.addUnknownPeer(from)
	}
	var writer sync.WaitGroup
	writer.Go(func() { in.write(in.repliesTaken) })
	err = in.read(in.handleRecord, in.dispatchBatch)
	in.cut()
	in.out.close()
	writer.Wait()
	return err
}

// registerInbound makes conn the member's current connection. It cuts any older one and waits for it to end. It returns
// false if the Transport is closed.
func (t *Transport) registerInbound(conn *inbound) bool {
	t.mu.Lock()
	old := t.accepted[conn.member]
	t.accepted[conn.member] = conn
	t.mu.Unlock()
	if old != nil {
		old.cut()
		<-old.finished
	}
	return t.ctx.Err() == nil
}

func (t *Transport) unregisterInbound(in *inbound) {
	close(in.finished)
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.accepted[in.member] == in {
		delete(t.accepted, in.member)
	}
}

// handleRecord dispatches one message from the peer.
func (s *inbound) handleRecord(r *record) error {
	h := s.t.cfg.Handler
	switch r.kind {
	case recordRaft:
		h.Raft(s.member, uint16(r.id), r.payload)
	case recordNotice:
		h.Notice(s.member, r.payload)
	case recordCall:
		return s.begin(r)
	case recordCancel:
		s.cancelCall(r.id)
	default:
		return unexpected(r)
	}
	return nil
}

// begin accepts a call from another member. It refuses the call as busy if the connection would exceed Config.MaxCalls
// or Config.MaxCallBytes.
func (s *inbound) begin(r *record) error {
	c := &Incoming{in: s, id: r.id, method: r.method, payload: r.payload, size: len(r.payload)}
	c.callContext.Context = s.ctx
	s.mu.Lock()
	s.count++
	busy := s.count > s.t.cfg.MaxCalls || s.bytes > 0 && s.bytes+c.size > s.t.cfg.MaxCallBytes
	if !busy {
		if s.active[c.id] != nil {
			s.mu.Unlock()
			return fmt.Errorf("%w: duplicate call ID", ErrProtocol)
		}
		s.active[c.id] = c
		s.bytes += c.size
	}
	s.mu.Unlock()
	if busy {
		s.t.metrics.busyCalls.Inc()
		return s.fail(c.id, failure{class: classBusy})
	}
	if s.t.cfg.HandleBatch == nil {
		c.Serve()
	} else {
		s.batch = append(s.batch, c)
	}
	return nil
}

// dispatchBatch passes the calls that arrived in one gRPC message to Config.HandleBatch.
func (s *inbound) dispatchBatch() {
	if len(s.batch) > 0 {
		s.t.cfg.HandleBatch(s.member, s.batch)
		clear(s.batch)
		s.batch = s.batch[:0]
	}
}

func (s *inbound) cancelCall(id uint64) {
	s.mu.Lock()
	c := s.active[id]
	s.mu.Unlock()
	if c != nil {
		c.end()
	}
}

// handle runs the call's handler, on a worker.
func (c *Incoming) handle() {
	reply, err := c.in.t.cfg.Handler.Call(c.stdContext(), c.in.member, c.method, c.payload)
	c.in.answer([]record{c.answer(reply, err)})
}

// answer wraps the handler's reply or error in a [record] for the caller. It also cancels the call's context.
func (c *Incoming) answer(reply []byte, err error) record {
	c.end()
	if err == nil && len(reply) <= MaxPayloadBytes {
		return record{kind: recordReply, id: c.id, payload: reply}
	}
	f := failure{class: classUnknown, message: "the reply is too large"}
	if err != nil {
		f = failureOf(err)
	}
	return f.record(c.id)
}

// answer adds the given replies to the send queue, and removes their calls from s.active.
func (s *inbound) answer(answers []record) {
	s.mu.Lock()
	for i := range answers {
		s.bytes -= s.active[answers[i].id].size
		delete(s.active, answers[i].id)
	}
	s.mu.Unlock()
	queued, _ := s.out.pushAll(answers)
	for i, r := range answers[queued:] {
		// pushAll stopped at the answer that did not fit in the queue (i == 0). Try the answers after it one by one,
		// because they may be smaller.
		if i > 0 && s.out.push(r, false) == nil {
			continue
		}
		if r.kind == recordFailure {
			// This error reply cannot be queued. Close the connection instead, so that the call fails with ErrUnknown.
			s.cut()
			continue
		}
		// The reply could not be queued, so try to send a short error instead.
		_ = s.fail(r.id, failure{class: classUnknown, message: "the reply queue is full"})
	}
}

// fail answers a call with an error.
func (s *inbound) fail(id uint64, f failure) error {
	err := s.out.push(f.record(id), false)
	if err != nil {
		// The error reply cannot be added to the send queue. Close the connection, so that the caller gets ErrUnknown.
		s.cut()
	}
	return err
}

// repliesTaken is called when a batch leaves the send queue. Each answer in the batch ends one call, which makes room
// for a new call under Config.MaxCalls.
func (s *inbound) repliesTaken(batch []record) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for i := range batch {
		if batch[i].kind != recordCallBack {
			s.count--
		}
	}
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
