package loopback

import (
	"context"
	"io"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

const (
	// maxQueuedBytes is the size of a stream's unread requests from which the caller waits. net/http drops the rest of a
	// body when the response begins, so the caller must be able to read a burst of short requests ahead.
	maxQueuedBytes = 256 << 10
	// requestBytes is the memory of an unread request, beside its encoding.
	requestBytes = 32
)

// serverStream is the handler's end of a stream. It has no headers or trailers of its own.
type serverStream struct {
	loopback *Loopback
	name     string
	method   method
	// ctx also ends when the handler returns.
	ctx    context.Context //nolint:containedctx // It is the call's.
	cancel context.CancelFunc
	// deliver passes a response to the caller, which frees it.
	deliver func(mem.BufferSlice) error

	// mu guards the fields below. Only the locks of contexts are taken while it is held.
	mu sync.Mutex
	// changed is signalled when a field below changes. It uses mu.
	changed     sync.Cond
	requests    [][]byte
	queuedBytes int
	// isSendClosed is set after the last request.
	isSendClosed bool
	onArrival    func()
}

func (c Conn) newServerStream(ctx context.Context, name string) (*serverStream, error) {
	inner, m, err := c.begin(ctx, name)
	if err != nil {
		return nil, toStatus(ctx, err)
	}
	s := &serverStream{loopback: c.loopback, name: name, method: m}
	s.changed.L = &s.mu
	s.ctx, s.cancel = context.WithCancel(inner)
	return s, nil
}

// run runs the handler.
func (s *serverStream) run() error {
	defer s.cancel()
	desc := s.method.stream
	info := &grpc.StreamServerInfo{FullMethod: s.name, IsClientStream: desc.ClientStreams, IsServerStream: desc.ServerStreams}
	return s.loopback.cfg.Stream(s.method.service, s, info, desc.Handler)
}

// waitLocked waits for a change, or for the end of the call.
func (s *serverStream) waitLocked() {
	stop := context.AfterFunc(s.ctx, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.changed.Broadcast()
	})
	defer stop()
	s.changed.Wait()
}

// unlockAndWake releases mu, and tells the handler that it can receive.
func (s *serverStream) unlockAndWake() {
	onArrival := s.onArrival
	s.changed.Broadcast()
	s.mu.Unlock()
	if onArrival != nil {
		onArrival()
	}
}

// push queues a request. It returns io.EOF if the call has ended.
func (s *serverStream) push(req any) error {
	b, err := proto.Marshal(req.(proto.Message))
	if err != nil {
		return status.Errorf(codes.Internal, "grpc: error while marshaling: %v", err)
	}
	s.mu.Lock()
	defer s.unlockAndWake()
	for s.ctx.Err() == nil {
		if s.queuedBytes < maxQueuedBytes {
			s.requests = append(s.requests, b)
			s.queuedBytes += len(b) + requestBytes
			return nil
		}
		s.waitLocked()
	}
	return io.EOF
}

func (s *serverStream) closeSend() {
	s.mu.Lock()
	defer s.unlockAndWake()
	s.isSendClosed = true
}

// pop takes the oldest request, and reports whether there was one.
func (s *serverStream) pop(mayWait bool) (b []byte, ok bool, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for len(s.requests) == 0 {
		switch {
		case s.isSendClosed:
			return nil, false, io.EOF
		case s.ctx.Err() != nil:
			return nil, false, status.FromContextError(s.ctx.Err()).Err()
		case !mayWait:
			return nil, false, nil
		}
		s.waitLocked()
	}
	b = s.requests[0]
	s.requests[0] = nil
	s.requests = s.requests[1:]
	s.queuedBytes -= len(b) + requestBytes
	s.changed.Broadcast()
	return b, true, nil
}

func (s *serverStream) receive(m any, mayWait bool) (bool, error) {
	b, ok, err := s.pop(mayWait)
	if ok {
		err = s.loopback.decodeRequest(mem.BufferSlice{mem.SliceBuffer(b)}, m)
	}
	return ok && err == nil, err
}

// RecvMsg implements grpc.ServerStream.
func (s *serverStream) RecvMsg(m any) error {
	_, err := s.receive(m, true)
	return err
}

// TryRecvMsg implements transport.AsyncReceiver, which saves each watch stream a goroutine.
func (s *serverStream) TryRecvMsg(m any) (bool, error) { return s.receive(m, false) }

// OnArrival implements transport.AsyncReceiver.
func (s *serverStream) OnArrival(onArrival func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.onArrival = onArrival
}

// SendMsg implements grpc.ServerStream.
func (s *serverStream) SendMsg(m any) error {
	data, err := s.loopback.encodeResponse(m)
	if err != nil {
		return err
	}
	return s.deliver(data)
}

// Context implements grpc.ServerStream.
func (s *serverStream) Context() context.Context { return s.ctx }

var errNoMetadata = status.Error(codes.Internal, "loopback: a response cannot have metadata")

// SetHeader implements grpc.ServerStream.
func (*serverStream) SetHeader(metadata.MD) error { return errNoMetadata }

// SendHeader implements grpc.ServerStream.
func (*serverStream) SendHeader(metadata.MD) error { return errNoMetadata }

// SetTrailer implements grpc.ServerStream.
func (*serverStream) SetTrailer(metadata.MD) {}
