package transport

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// incoming buffers a stream's data until the handler reads it. The buffer holds at most the stream's window plus one
// message.
type incoming struct {
	call *Call

	// current[at:] is the data that the handler reads next. These three fields need no lock, because only the handler
	// uses them.
	current []byte
	at      int
	// charged is how many bytes this stream counts against maxIncompleteBytes, the connection's memory limit for
	// incomplete messages.
	charged int

	// mu guards the fields below; conn.mu may be taken while it is held.
	mu      sync.Mutex
	news    sync.Cond
	arrived []byte
	err     error
	// onArrival is called when data arrives or the stream ends; see AsyncReceiver.
	onArrival func()
	// window is the remaining receive window.
	window int
	// owedWindow counts the consumed bytes for which no WINDOW_UPDATE has been sent yet.
	owedWindow int
}

func (s *Call) openStream() {
	in := &incoming{call: s, window: streamWindow}
	in.news.L = &in.mu
	s.incoming = in
	s.drained = sync.NewCond(&s.conn.mu)
}

// put buffers the payload of a DATA frame. It returns false if the frame, with its padding, exceeds the stream's
// flow-control window.
func (in *incoming) put(p []byte, paddedLen int) bool {
	in.mu.Lock()
	in.window -= paddedLen
	if in.err == nil {
		in.arrived = append(in.arrived, p...)
	}
	ok := in.window >= 0
	in.consumedLocked(paddedLen - len(p))
	in.notifyAndUnlock()
	return ok
}

func (in *incoming) notifyAndUnlock() {
	onArrival := in.onArrival
	in.news.Broadcast()
	in.mu.Unlock()
	if onArrival != nil {
		onArrival()
	}
}

// end records that the client has sent everything.
func (in *incoming) end() { in.close(io.EOF) }

func (in *incoming) close(err error) {
	in.mu.Lock()
	if in.err == nil || in.err == io.EOF { //nolint:errorlint // The sentinel is never wrapped.
		in.err = err
	}
	in.notifyAndUnlock()
}

// errNoMessage reports that a non-blocking read found no complete message.
var errNoMessage = errors.New("transport: the next request message has not fully arrived yet")

// next returns the next message, which is valid until the following call. Unless wait is set, it returns errNoMessage
// instead of blocking.
func (in *incoming) next(maxSize int, wait bool) (compressed byte, message []byte, err error) {
	for {
		rest := in.current[in.at:]
		if len(rest) >= messagePrefix {
			n := binary.BigEndian.Uint32(rest[1:])
			if uint64(n) > uint64(maxSize) {
				return 0, nil, tooLarge(uint64(n), maxSize).Err()
			}
			if whole := messagePrefix + int(n); len(rest) >= whole {
				in.at += whole
				return rest[0], rest[messagePrefix:whole], in.charge(0)
			}
		}
		if err := in.charge(len(rest)); err != nil {
			return 0, nil, err
		}
		if in.at > 0 && cap(in.current) > 2*streamWindow {
			in.current, in.at = append([]byte(nil), rest...), 0 // An idle stream must not keep the buffer of a large message.
		}
		if err := in.take(wait); err != nil {
			return 0, nil, err
		}
	}
}

// charge counts the n bytes of a partly received message toward the connection's memory limit. Small messages are
// exempt.
func (in *incoming) charge(n int) error {
	if n <= streamWindow {
		n = 0
	}
	if n == in.charged {
		return nil
	}
	in.charged = n
	s, c := in.call, in.call.conn
	c.mu.Lock()
	defer c.mu.Unlock()
	if s.over {
		return nil
	}
	grown := n - int(s.heldBytes)
	if grown > 0 && c.unfinished+grown > maxIncompleteBytes {
		return status.Error(codes.ResourceExhausted, "pebbledash: the connection has too many incomplete requests")
	}
	c.unfinished += grown
	s.heldBytes = int32(n)
	return nil
}

// take moves newly arrived data into the handler's read buffer. If shouldWait is set, it blocks until data arrives.
func (in *incoming) take(shouldWait bool) error {
	in.mu.Lock()
	defer in.mu.Unlock()
	rest := len(in.current) - in.at
	for len(in.arrived) == 0 {
		switch {
		case in.err == nil && !shouldWait:
			return errNoMessage
		case in.err == nil:
		case in.err == io.EOF && rest > 0: //nolint:errorlint // The sentinel is never wrapped.
			return status.Error(codes.Internal, io.ErrUnexpectedEOF.Error())
		default:
			return in.err
		}
		in.news.Wait()
	}
	if in.err != nil && in.err != io.EOF { //nolint:errorlint // The sentinel is never wrapped.
		return in.err
	}
	if rest == 0 {
		in.current, in.arrived = in.arrived, in.current[:0]
	} else {
		if in.at > 0 {
			in.current = append(in.current[:0], in.current[in.at:]...)
		}
		in.current = append(in.current, in.arrived...)
		in.arrived = in.arrived[:0]
	}
	in.at = 0
	if cap(in.arrived) > 2*streamWindow {
		in.arrived = nil
	}
	in.consumedLocked(len(in.current) - rest)
	return nil
}

// consumedLocked counts n bytes as consumed, and sends a WINDOW_UPDATE when one is due.
func (in *incoming) consumedLocked(n int) {
	if in.owedWindow += n; in.owedWindow >= streamWindow/4 && in.err == nil {
		in.window += in.owedWindow
		in.call.conn.grant(in.call.id, in.owedWindow)
		in.owedWindow = 0
		go in.call.conn.flush() // Writing to the socket while in.mu is held would block the connection's reader.
	}
}

// serveStream runs the registered handler of a stream.
func (s *Call) serveStream() {
	srv, m := s.conn.server, s.request.method
	ss := &serverStream{call: s}
	var err error
	if srv.cfg.Stream != nil {
		err = srv.cfg.Stream(m.service, ss, &grpc.StreamServerInfo{
			FullMethod: m.name, IsClientStream: m.stream.ClientStreams, IsServerStream: m.stream.ServerStreams,
		}, m.stream.Handler)
	} else {
		err = m.stream.Handler(m.service, ss)
	}
	s.endStream(err, s.longMessage != nil && s.longMessage.left != 0)
}

// endStream ends a stream whose handler has returned. midMessage is set if the handler left a message unfinished.
func (s *Call) endStream(err error, midMessage bool) {
	c := s.conn
	c.mu.Lock()
	c.handlerReturnedLocked(s)
	if midMessage && !s.over {
		// Reset the stream, because clients ignore a status in the middle of a message.
		c.sendResetLocked(s.id, codeInternal) // Use codeInternal, because it makes etcd's clients resume their watches.
		c.removeLocked(s)
	}
	s.endLocked(statusOf(err))
	s.drained.Broadcast() // Wake blocked senders.
	c.mu.Unlock()
	s.end(context.Canceled)
	s.incoming.close(status.FromContextError(context.Canceled).Err()) // Wake blocked receivers.
	c.flushSoon()
}

// serverStream is a handler's view of a stream.
type serverStream struct {
	call *Call
	// requestRead is set once the request of a server-streaming call has been read.
	requestRead bool
	// queueFull is set if the last message filled the send queue. Only the sending goroutine uses it.
	queueFull bool
	usesCorks bool
}

var _ grpc.ServerStream = (*serverStream)(nil)

// Context implements grpc.ServerStream.
func (ss *serverStream) Context() context.Context { return &ss.call.callContext }

// SetHeader implements grpc.ServerStream.
func (ss *serverStream) SetHeader(md metadata.MD) error {
	return transportStream{ss.call}.SetHeader(md)
}

// SendHeader implements grpc.ServerStream.
func (ss *serverStream) SendHeader(md metadata.MD) error {
	return transportStream{ss.call}.SendHeader(md)
}

// SetTrailer implements grpc.ServerStream.
func (ss *serverStream) SetTrailer(md metadata.MD) {
	_ = transportStream{ss.call}.SetTrailer(md)
}

// SendMsg implements grpc.ServerStream. It blocks while the stream's send queue is full (see streamQueue).
func (ss *serverStream) SendMsg(m any) error {
	s := ss.call
	if ss.queueFull {
		s.waitReady() // Wait before encoding, so that no encoded message is held during the wait.
	}
	data, prefix, err := s.conn.server.encode(m, s.compressor)
	if err != nil {
		return err
	}
	c := s.conn
	c.mu.Lock()
	for !s.readyLocked() {
		s.drained.Wait()
	}
	if s.over || s.ending || s.expired {
		c.mu.Unlock()
		data.Free()
		return s.endedErr()
	}
	s.sendLocked(prefix[:], data)
	ss.queueFull = s.queued >= streamQueue
	large := ss.queueFull || c.outputLen() >= streamQueue
	held := ss.usesCorks && c.holdLocked(s)
	c.mu.Unlock()
	switch {
	case large, ss.usesCorks && !held:
		c.flush() // Write at once: either the output is large, or no other stream is about to add to it.
	case !held:
		c.flushSoon()
	}
	return nil
}

// Readier lets a handler check whether a send would block, so that it can skip setting up a timeout when none is
// needed. All streams of a Server implement it.
type Readier interface {
	// Ready reports whether SendMsg would return without blocking.
	Ready() bool
}

var _ Readier = (*serverStream)(nil)

// Ready implements Readier.
func (ss *serverStream) Ready() bool {
	c := ss.call.conn
	c.mu.Lock()
	defer c.mu.Unlock()
	return ss.call.readyLocked()
}

// RecvMsg implements grpc.ServerStream.
func (ss *serverStream) RecvMsg(m any) error { return ss.receive(m, true) }

func (ss *serverStream) receive(m any, wait bool) error {
	s := ss.call
	srv := s.conn.server
	if ss.requestRead {
		return io.EOF
	}
	compressed, message, err := s.incoming.next(srv.cfg.MaxMessageBytes, wait)
	one := !s.request.method.stream.ClientStreams
	if err == io.EOF && one { //nolint:errorlint // The sentinel is never wrapped.
		return status.Error(codes.Internal, "cardinality violation: received no request message from non-client-streaming RPC")
	}
	if err != nil {
		return err
	}
	if err := srv.decode(s.request, compressed, message, m); err != nil {
		return err
	}
	if one {
		ss.requestRead = true
		switch _, _, err := s.incoming.next(srv.cfg.MaxMessageBytes, true); {
		case err == nil:
			return status.Error(codes.Internal, "cardinality violation: received multiple request messages for non-client-streaming RPC")
		case err != io.EOF: //nolint:errorlint // The sentinel is never wrapped.
			return err
		}
	}
	return nil
}

// AsyncReceiver lets a handler receive messages without blocking. All streams of a Server implement it.
type AsyncReceiver interface {
	// OnArrival registers a callback that runs whenever TryRecvMsg may have a new result. The callback must not block.
	// It may run on any goroutine, even after the handler has returned.
	OnArrival(onArrival func())
	// TryRecvMsg is like RecvMsg, but returns false instead of blocking. REQUIRES: the method is
	// client-streaming.
	TryRecvMsg(m any) (bool, error)
}

var _ AsyncReceiver = (*serverStream)(nil)

// OnArrival implements AsyncReceiver.
func (ss *serverStream) OnArrival(onArrival func()) {
	in := ss.call.incoming
	in.mu.Lock()
	defer in.mu.Unlock()
	in.onArrival = onArrival
}

// TryRecvMsg implements AsyncReceiver.
func (ss *serverStream) TryRecvMsg(m any) (bool, error) {
	err := ss.receive(m, false)
	if err == errNoMessage { //nolint:errorlint // The sentinel is never wrapped.
		return false, nil
	}
	return err == nil, err
}
