package transport

import (
	"context"
	"encoding/binary"
	"math"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/status"
)

// Long is an answer of one message that is sent while it is made. The call's handler has it, and
// returns anything, which is not sent. An error that it returns ends the call after whatever was sent.
// With Unavailable the client may make the call again by itself, so the call must have changed nothing.
// A stream may send any of its messages so; it is reset if its handler returns within one.
// A Long is for one goroutine, but for Wait.
type Long struct {
	call *Call
	// left is how much of the message is missing.
	left int
}

// CanSendLong says whether the handler that has ctx may call SendLong.
func CanSendLong(ctx context.Context) bool { return longCall(ctx) != nil }

// longCall returns the call that ctx is of, if this package serves it, and it is not
// compressed.
func longCall(ctx context.Context) *Call {
	t, ok := grpc.ServerTransportStreamFromContext(ctx).(transportStream)
	if !ok || t.call.compressor != nil {
		return nil
	}
	return t.call
}

// SendLong begins an answer of so many bytes.
// REQUIRES: CanSendLong.
func SendLong(ctx context.Context, size int) (*Long, error) {
	s := longCall(ctx)
	if uint64(size) > math.MaxUint32 {
		return nil, status.Errorf(codes.ResourceExhausted, "grpc: message too large (%d bytes)", size)
	}
	c := s.conn
	c.mu.Lock()
	defer c.mu.Unlock()
	if s.over || s.expired {
		return nil, s.endedErr()
	}
	s.long = &Long{call: s, left: size}
	if s.drained == nil {
		s.drained = sync.NewCond(&c.mu)
	}
	s.sendLocked(binary.BigEndian.AppendUint32([]byte{0}, uint32(size)), nil)
	return s.long, nil
}

// Send sends the next part, which it frees. It does not wait for the client.
func (l *Long) Send(part mem.Buffer) error {
	if l.left -= part.Len(); l.left < 0 {
		part.Free()
		return status.Error(codes.Internal, "transport: the message is longer than was said")
	}
	return l.call.sendPart(part)
}

// sendPart sends bytes of an answer that has begun, and frees them.
func (s *Call) sendPart(part mem.Buffer) error {
	c := s.conn
	c.mu.Lock()
	if s.over || s.expired {
		c.mu.Unlock()
		part.Free()
		return s.endedErr()
	}
	if part.Len() == 0 { // It would wait for a frame of its own.
		c.mu.Unlock()
		part.Free()
		return nil
	}
	s.sendPartLocked(part)
	c.mu.Unlock()
	c.flush()
	return nil
}

// Ready says whether the client has taken nearly everything. Who sends more all the same makes the
// connection hold it.
func (l *Long) Ready() bool {
	c := l.call.conn
	c.mu.Lock()
	defer c.mu.Unlock()
	return l.call.readyLocked()
}

// Wait returns when Ready says so, or nothing can be sent any more.
func (l *Long) Wait() error {
	l.call.waitReady()
	return nil
}

func (s *Call) waitReady() {
	s.conn.mu.Lock()
	defer s.conn.mu.Unlock()
	for !s.readyLocked() {
		s.drained.Wait()
	}
}

// readyLocked says whether somebody who sends more need not wait; also where nothing can be sent any
// more.
func (s *Call) readyLocked() bool {
	return s.queued < streamQueue || s.over || s.ending || s.expired
}

// endedErr says why nothing can be sent any more.
func (s *Call) endedErr() error {
	err := s.Err()
	if err == nil {
		err = context.Canceled
	}
	return status.FromContextError(err).Err()
}

// endLongLocked ends a call with a Long.
func (s *Call) endLongLocked(err error) {
	if err == nil && s.long.left > 0 {
		err = status.Error(codes.Internal, "transport: the message is shorter than was said")
	}
	if err != nil {
		// What waits would be of no use.
		s.conn.dropQueueLocked(s)
		if s.expired {
			// The client ends the call by itself, and knows why. What came before that it would take
			// for a broken message.
			s.conn.forgotten.add(s.id)
			s.conn.removeLocked(s)
			return
		}
		s.conn.sendResetLocked(s.id, resetCode(status.Code(err)))
		s.conn.removeLocked(s)
		return
	}
	s.endLocked(nil)
}

// resetCode returns the error code of HTTP/2 that a client takes for code, or the nearest. It ends a
// call within a message: clients do not look at a status that comes there, and report a broken message.
func resetCode(code codes.Code) errorCode {
	switch code {
	case codes.Unavailable:
		return codeRefused
	case codes.Canceled, codes.DeadlineExceeded:
		return codeCancel
	case codes.ResourceExhausted:
		return codeCalm
	default:
		return codeInternal
	}
}
