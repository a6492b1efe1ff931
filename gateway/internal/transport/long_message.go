package transport

import (
	"context"
	"encoding/binary"
	"math"
	"sync"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/status"
)

// LongMessage lets a handler send one message in parts. In a unary call, this message replaces the handler's return
// value. Only Wait is safe for concurrent use.
//
// The stream is reset if the handler returns before the message is complete, or if a unary handler returns an error.
//
// NB: if the handler returns Unavailable after the message has begun, the stream is reset with REFUSED_STREAM. The
// client may then repeat the call, so a handler that has modified data must not return that code.
type LongMessage struct {
	call *Call
	// left is the number of bytes still to be sent.
	left int
}

// CanSendLong reports whether ctx belongs to a call that supports SendLong.
func CanSendLong(ctx context.Context) bool { return longCall(ctx) != nil }

// longCall returns the call that ctx belongs to. It returns nil if the call is compressed, or is not served by this
// package.
func longCall(ctx context.Context) *Call {
	if s := callOf(ctx); s != nil && s.compressor == nil {
		return s
	}
	return nil
}

// SendLong starts a message that will be sent in parts. size is the message's total length in bytes.
//
// REQUIRES: CanSendLong(ctx) is true.
func SendLong(ctx context.Context, size int) (*LongMessage, error) {
	s := longCall(ctx)
	if uint64(size) > math.MaxUint32 {
		return nil, status.Errorf(codes.ResourceExhausted, "grpc: message too large (%d bytes)", size)
	}
	c := s.conn
	c.mu.Lock()
	defer c.mu.Unlock()
	if s.closed || s.expired {
		return nil, s.endedErr()
	}
	s.longMessage = &LongMessage{call: s, left: size}
	if s.drained == nil {
		s.drained = sync.NewCond(&c.mu)
	}
	s.sendLocked(binary.BigEndian.AppendUint32([]byte{0}, uint32(size)), nil)
	return s.longMessage, nil
}

// Send sends the next part, and takes ownership of it. It does not wait for the client.
func (l *LongMessage) Send(part mem.Buffer) error {
	if l.left -= part.Len(); l.left < 0 {
		part.Free()
		return status.Error(codes.Internal, "transport: the message is longer than its declared length")
	}
	return l.call.sendPart(part)
}

// Ready reports whether the send queue has room for the next part. It also returns true once the call has ended. If the
// handler keeps sending while Ready returns false, the parts pile up in memory.
func (l *LongMessage) Ready() bool { return l.call.ready() }

// Wait blocks until Ready is true or the call has ended.
func (l *LongMessage) Wait() { l.call.waitReady() }

// endLongLocked ends a unary call whose answer is sent in parts (see [SendLong]).
func (s *Call) endLongLocked(err error) {
	if err == nil && s.longMessage.left > 0 {
		err = status.Error(codes.Internal, "transport: the message is shorter than its declared length")
	}
	if err != nil {
		// The message cannot be completed, so drop its queued parts.
		s.conn.dropQueueLocked(s)
		if s.expired {
			// The deadline has passed. Send nothing more, so that the client reports its own timeout.
			s.conn.endedEarly.add(s.id)
			s.conn.removeLocked(s)
			return
		}
		// Reset the stream, because clients ignore a status in the middle of a message.
		s.conn.sendResetLocked(s.id, resetCode(status.Code(err)))
		s.conn.removeLocked(s)
		return
	}
	s.endLocked(nil)
}

// resetCode returns the HTTP/2 error code that best matches a gRPC code.
func resetCode(code codes.Code) errorCode {
	switch code {
	case codes.Unavailable:
		return codeRefused
	case codes.Canceled, codes.DeadlineExceeded:
		return codeCancel
	case codes.ResourceExhausted:
		return codeEnhanceYourCalm
	default:
		return codeInternal
	}
}
