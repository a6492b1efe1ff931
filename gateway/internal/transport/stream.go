package transport

import (
	"context"
	"io"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// serveStream runs the registered handler of a stream.
func (s *Call) serveStream() {
	srv := s.conn.server
	m := s.request.method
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
	if midMessage && !s.closed {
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

// SendMsg implements grpc.ServerStream. It blocks while the stream's send queue is full (see maxStreamQueueBytes).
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
	if s.closed || s.ending || s.expired {
		c.mu.Unlock()
		data.Free()
		return s.endedErr()
	}
	s.sendLocked(prefix[:], data)
	ss.queueFull = s.queued >= maxStreamQueueBytes
	large := ss.queueFull || c.outputLen() >= maxStreamQueueBytes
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

// Readier lets a handler check whether a send would block. All streams of a Server implement it.
type Readier interface {
	// Ready reports whether SendMsg would return without blocking.
	Ready() bool
}

var _ Readier = (*serverStream)(nil)

// Ready implements Readier.
func (ss *serverStream) Ready() bool { return ss.call.ready() }

// RecvMsg implements grpc.ServerStream.
func (ss *serverStream) RecvMsg(m any) error { return ss.receive(m, true) }

func (ss *serverStream) receive(m any, wait bool) error {
	s := ss.call
	srv := s.conn.server
	if ss.requestRead {
		return io.EOF
	}
	compressed, message, err := s.incoming.next(srv.cfg.MaxMessageBytes, wait)
	singleRequest := !s.request.method.stream.ClientStreams
	if err == io.EOF && singleRequest { //nolint:errorlint // The sentinel is never wrapped.
		return cardinalityViolation("no request message").Err()
	}
	if err != nil {
		return err
	}
	if err := srv.decode(s.request, compressed, message, m); err != nil {
		return err
	}
	if singleRequest {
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
	// TryRecvMsg is like RecvMsg, but returns false instead of blocking. REQUIRES: the RPC is client-streaming.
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
