package transport

import (
	"bytes"
	"container/list"
	"context"
	"encoding/binary"
	"io"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// messagePrefix is what stands before each message: whether it is compressed, and its
// length.
const messagePrefix = 5

// Call is a call of a client, and the stream of HTTP/2 that it came by. Small fields stand together: each
// request allocates one.
type Call struct {
	callContext
	conn    *conn
	request *request
	id      uint32

	// The fields up to mu's are for who reads the connection, until the call runs.

	// body is what has come of a call with one message. It is the reader's memory, unless
	// kept: then it is the call's own.
	kept bool
	body []byte
	// received counts the bytes of DATA, without padding; window is how many more may come.
	received, window int
	// refusal answers the call instead of a method, once it can be answered.
	refusal *status.Status
	// incoming is where the messages of a stream go; nil of a call with one.
	incoming *incoming
	// compressor is for answers; nil if they are not compressed.
	compressor encoding.Compressor

	// conn.mu guards the fields from here on; until the call is in conn.calls they are the
	// reader's.

	// complete says that the client has sent everything, over that nothing will be sent to it
	// any more, running that a handler has the call, and expired that its deadline has passed.
	complete, over, running, expired bool
	// lined says that the call stands in conn.line, large that it has a turn of conn.large.
	lined, large bool
	// headerSent says that the answer has begun. status and trailer end it once everything in
	// queue has been sent, if ending is set.
	headerSent, ending bool
	header, trailer    metadata.MD
	status             *status.Status
	// queue is what windows have not let through yet, queued how long that is.
	queue  []piece
	queued int
	// first is the queue's first memory, prefix that of what stands before the only message.
	first  [2]piece
	prefix [messagePrefix]byte
	// repeated says that a first answer found no room, and was dropped.
	repeated bool
	// budget is the one that the call has charge bytes of, or in which it waits for them at postponed.
	budget    *budget
	postponed *list.Element
	charge    int32
	// lineAt is the call's place in conn.line.
	lineAt int32
	// sendWindow is how much the client takes.
	sendWindow int64
	// sent is as conn.sent. moved is the tick at which the request or the queue last made progress.
	sent  int64
	moved uint32
	// held is the memory of a message that is not complete, and need how much more than its
	// window the client has to send and was not told that it may. place is where the call waits
	// for that in conn.large.
	held  int32
	need  int
	place *list.Element
	// drained is told when the queue has become shorter, or the call is over; it is for
	// streams, and for long.
	drained *sync.Cond
	// corked is set between Cork and Uncork. It may be read without the lock.
	corked atomic.Bool
	// long is the last message that is sent while it is made.
	long *Long
	// ended is what OnEnd has set, and is told once; late is when it is told at the latest.
	ended func(error)
	late  time.Time
}

// Method returns the full name of the method.
func (s *Call) Method() string { return s.request.method.name }

// Context returns the call's context: it has the client's metadata and peer, and ends with
// the call.
func (s *Call) Context() context.Context { return &s.callContext }

// keep makes the body outlive the reader's memory.
func (s *Call) keep() {
	if !s.kept {
		s.body = bytes.Clone(s.body)
		s.kept = true
	}
}

// checkBody says what is wrong with a body that should be one message.
func (s *Call) checkBody(most int) *status.Status {
	switch b := s.body; {
	case len(b) == 0:
		return cardinality("no request message")
	case len(b) < messagePrefix:
		return status.New(codes.Internal, io.ErrUnexpectedEOF.Error())
	default:
		n := uint64(binary.BigEndian.Uint32(b[1:]))
		switch rest := uint64(len(b) - messagePrefix); {
		case n > uint64(most):
			return tooLarge(n, most)
		case rest < n:
			return status.New(codes.Internal, io.ErrUnexpectedEOF.Error())
		case rest > n:
			return cardinality(manyMessages)
		}
		return nil
	}
}

const manyMessages = "multiple request messages"

func cardinality(received string) *status.Status {
	return status.Newf(codes.Internal, "cardinality violation: received %s from non-client-streaming RPC", received)
}

func tooLarge(n uint64, most int) *status.Status {
	return status.Newf(codes.ResourceExhausted, "grpc: received message larger than max (%d vs. %d)", n, most)
}

// run has the registered service answer a call of one message.
func (s *Call) run() {
	srv, m := s.conn.server, s.request.method
	answer, err := m.unary.Handler(m.service, &s.callContext, s.decode, srv.cfg.Unary)
	s.answer(answer, err)
	s.conn.flushSoon()
}

// decode decodes the request.
// REQUIRES: the body is the call's own.
func (s *Call) decode(v any) error {
	srv := s.conn.server
	if srv.cfg.Sharing != nil && s.body[0] == 0 && srv.cfg.Sharing(s.body[messagePrefix:], v) {
		return nil
	}
	return srv.decode(s.request, s.body[0], s.body[messagePrefix:], v)
}

// answer ends a call of one message, with another or an error, unless the call has to run again.
func (s *Call) answer(answer any, err error) {
	if again := s.sendAnswer(answer, err); !again {
		s.end(context.Canceled)
	}
}

func (s *Call) sendAnswer(answer any, err error) (again bool) {
	var data mem.BufferSlice
	var prefix [messagePrefix]byte
	c := s.conn
	if s.long != nil { // Only the handler sets it.
		c.mu.Lock()
		defer c.mu.Unlock()
		c.returnedLocked(s)
		if !s.over {
			s.endLongLocked(err)
		}
		return false
	}
	if err == nil {
		if c.server.cfg.Short != nil && s.compressor == nil && s.answerShort(answer) {
			return false
		}
		data, prefix, err = c.server.encode(answer, s.compressor)
	}
	size := messagePrefix + data.Len()
	large := size > streamQueue
	repeatable := large && c.server.cfg.Repeatable != nil && c.server.cfg.Repeatable(answer)
	c.mu.Lock()
	c.returnedLocked(s)
	switch b, wait := s.budgetLocked(size, repeatable); {
	case s.over || err != nil:
		s.endLocked(statusOf(err))
	case wait && s.expired:
		s.endLocked(statusOf(context.DeadlineExceeded))
	case wait:
		s.repeated, s.charge = true, chargeOf(size)
		s.header, s.trailer, s.ended, s.late = nil, nil, nil, time.Time{}
		again = c.postponeLocked(s, b)
	case large && b.bytes >= maxOverdrawn:
		s.endLocked(statusOf(errUnread))
	default:
		s.prefix = prefix
		s.sendLocked(s.prefix[:], data)
		data = nil
		if s.endLocked(nil); !s.over {
			s.chargeLocked(b, chargeOf(size))
			c.resumeLocked(b) // The answer may be shorter than its reservation.
		}
	}
	c.mu.Unlock()
	data.Free() // The buffers' pool may need the lock.
	return again
}

// answerShort is answer for what can be encoded right behind what is to be sent. It returns false
// if that is not so: then nothing was done.
func (s *Call) answerShort(answer any) bool {
	c := s.conn
	c.mu.Lock()
	defer c.mu.Unlock()
	if s.over || min(s.sendWindow, c.sendWindow) < MaxShort+messagePrefix || c.outputLen() >= maxOutput {
		return false
	}
	out := c.outLocked()
	at, before, headerSent := len(out.b), c.encoder, s.headerSent
	s.sendHeaderLocked()
	frame := len(out.b)
	b, ok := c.server.cfg.Short(append(appendFrame(out.b, 0, frameData, 0, s.id), 0, 0, 0, 0, 0), answer)
	n := len(b) - frame - frameHeader
	if !ok {
		out.b, c.encoder, s.headerSent = b[:at], before, headerSent
		return false
	}
	setLength(b, frame)
	binary.BigEndian.PutUint32(b[frame+frameHeader+1:], uint32(n-messagePrefix))
	out.b = b
	s.sendWindow -= int64(n)
	c.sendWindow -= int64(n)
	c.busy = true
	c.returnedLocked(s)
	s.endLocked(nil)
	return true
}

// sendLocked sends a message, or queues what windows do not let through. It frees data, and
// prefix is its own.
// REQUIRES: the call is not over.
func (s *Call) sendLocked(prefix []byte, data mem.BufferSlice) {
	s.sendHeaderLocked()
	s.beginQueueLocked()
	if s.queuePiece(piece{data: prefix}); len(data) > len(s.first) {
		s.queue = slices.Grow(s.queue, len(data))
	}
	for _, b := range data {
		s.queuePiece(piece{data: b.ReadOnlyData(), buffer: b})
	}
	s.conn.sendQueueLocked(s)
}

// sendPartLocked is sendLocked for a part of a message that has begun.
func (s *Call) sendPartLocked(part mem.Buffer) {
	s.beginQueueLocked()
	s.queuePiece(piece{data: part.ReadOnlyData(), buffer: part})
	s.conn.sendQueueLocked(s)
}

func (s *Call) beginQueueLocked() {
	if s.queue == nil {
		s.queue, s.moved = s.first[:0], s.conn.server.ticks.Load()
	}
}

func (s *Call) queuePiece(p piece) {
	s.queue = append(s.queue, p)
	s.queued += len(p.data)
	s.conn.queued += len(p.data)
}

func (s *Call) sendHeaderLocked() {
	if !s.headerSent {
		s.headerSent = true
		out := s.conn.outLocked()
		out.b = s.conn.encoder.header(out.b, s)
	}
}

// sendPageHeaderLocked begins an answer that is not gRPC's.
func (s *Call) sendPageHeaderLocked(status int, fields metadata.MD) {
	s.headerSent = true
	out := s.conn.outLocked()
	out.b = s.conn.encoder.page(out.b, s.id, status, fields)
}

// endLocked ends the call once what is queued was sent. nil is success.
func (s *Call) endLocked(st *status.Status) {
	if s.over || s.ending {
		return
	}
	s.ending, s.status = true, st
	if len(s.queue) == 0 {
		s.finishLocked()
	}
}

// finishLocked sends what ends a call.
func (s *Call) finishLocked() {
	c := s.conn
	if len(s.header) > 0 {
		s.sendHeaderLocked()
	}
	out := c.outLocked()
	c.busy = true
	switch {
	case s.request.httpStatus != 0 || s.request.http:
		out.b = appendFrame(out.b, 0, frameData, flagEndStream, s.id)
	case s.headerSent:
		out.b = c.encoder.trailer(out.b, s, false)
	default:
		out.b = c.encoder.trailer(out.b, s, true)
	}
	if !s.complete {
		// The client may stop sending.
		out.b = appendReset(out.b, s.id, codeNone)
		c.forgotten.add(s.id)
	}
	c.removeLocked(s)
}

// refuseLocked answers a call that has no method to run.
func (s *Call) refuseLocked() {
	if s.request.httpStatus == 0 {
		s.endLocked(s.refusal)
		return
	}
	fields := metadata.Pairs("content-type", "text/plain; charset=utf-8")
	if s.request.httpStatus == http.StatusMethodNotAllowed {
		fields.Set("allow", http.MethodPost)
	}
	s.sendPageHeaderLocked(s.request.httpStatus, fields)
	s.beginQueueLocked()
	s.queuePiece(piece{data: []byte("This port speaks gRPC.\n")})
	s.conn.sendQueueLocked(s)
	s.endLocked(nil)
}
