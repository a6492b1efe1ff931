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

	"github.com/pebbledash/pebbledash/gateway/internal/memory"
)

// messagePrefix is the size of gRPC's message prefix: a compression flag and a length.
const messagePrefix = 5

// Call is a gRPC call and its HTTP/2 stream. Its small fields are grouped to avoid padding.
type Call struct {
	callContext
	conn    *conn
	request *request
	id      uint32

	// The goroutine that reads the connection owns the following fields until the call's handler starts.

	// ownsBody is set if the body field does not alias the read buffer.
	ownsBody bool
	// body is the part of a unary request received so far.
	body []byte
	// receivedBytes is the number of bytes received in DATA frames, without padding.
	receivedBytes int
	// recvWindow is the stream's remaining receive window.
	recvWindow int
	// refusal, if set, is sent as the answer, and the method is not called.
	refusal *status.Status
	// incoming holds the messages received on a stream. It is nil for a unary call.
	incoming *incoming
	// compressor compresses answers. It is nil if they are sent uncompressed.
	compressor encoding.Compressor

	// conn.mu guards the fields below once the call is in conn.calls, or has a requestClaim. Before that, the connection's
	// reader goroutine owns them.

	requestComplete bool // the client has sent the whole request
	closed          bool // the server will send nothing more
	running         bool // the call's handler is running
	expired         bool // the deadline has passed
	// hasUploadSlot is set while the call is allowed to receive a large request. See the uploads type.
	hasUploadSlot bool
	// awaitsMemory is set while requestClaim waits to be admitted. A request below headWindow does not wait for that.
	awaitsMemory bool
	// startsWhenAdmitted is set if the whole request has arrived during that wait.
	startsWhenAdmitted bool
	// isHeadHalfUsed is set if at most half of the first window is left to the client, so that it will soon need more.
	isHeadHalfUsed bool
	// uploadBytes is the announced length of a large request.
	uploadBytes int32
	// headerSent is set once the server has begun to send the answer.
	headerSent bool
	// ending is set once the call has its status. The status and the trailer are sent when the queue is empty.
	ending          bool
	header, trailer metadata.MD
	status          *status.Status
	// queue holds the data that waits for flow control, and queued is its size in bytes.
	queue  []piece
	queued int
	// queueArray is the initial backing array of queue. It saves an allocation.
	queueArray [2]piece
	// prefix holds the gRPC prefix of a unary answer. It saves an allocation.
	prefix [messagePrefix]byte
	// budget is conn.budget while the call waits for it or its answer is queued, and otherwise nil.
	budget *budget
	// requestClaim holds the memory of a request of more than one frame, until its handler counts it. It may be nil.
	requestClaim *memory.Upload
	// answerClaim holds the memory of a large answer. It may be nil.
	answerClaim *memory.Claim
	// budgetElem is the call's element in the list budget.waiting. It is nil unless the call is waiting for memory.
	budgetElem *list.Element
	// charge is the number of bytes that the call's answer takes from the memory budget.
	charge int32
	// activeElem is the call's element in conn.activeCalls, or nil if the call is not waiting for its turn to send.
	activeElem *list.Element
	// sendWindow is the stream's send window.
	sendWindow int64
	// lastDataEnd is the offset in the connection's output at which the call's last DATA frame ends.
	lastDataEnd int64
	// progressAt is when the call last received or sent data, on the server's coarse clock (Server.ticks).
	progressAt uint32
	// writeDeadline is the value of Server.ticks at which an unread HTTP response is reset. Zero means no deadline.
	writeDeadline uint32
	// heldBytes is the size of the memory held for the request while it is arriving, or while the call waits to run.
	heldBytes int32
	// neededWindow is how many bytes of flow-control window the server has yet to grant for the rest of the request.
	neededWindow int
	// uploadElem is the call's element in uploads.waiting, or nil.
	uploadElem *list.Element
	// drained is signaled when the send queue shrinks or the call ends. Blocked senders wait on it. It is nil for a
	// unary call, unless the answer is sent in parts ([SendLong]).
	drained *sync.Cond
	// corked is set while the stream delays socket writes to combine them (see [Corker]). The field can be
	// read without a lock.
	corked atomic.Bool
	// longMessage is the message that SendLong began most recently.
	longMessage *LongMessage
	// onEnd is the callback passed to OnEnd. It is called at most once.
	onEnd func(error)
	// timeLimit is the deadline at which the onEnd callback is called with ErrTimeLimit. Zero means no deadline.
	timeLimit time.Time
}

// Method returns the full name of the method.
func (s *Call) Method() string { return s.request.method.name }

// Context returns the call's context. The context carries the client's metadata and peer, and ends with the call.
func (s *Call) Context() context.Context { return &s.callContext }

// copyBody copies the request body if it still aliases the connection's read buffer.
func (s *Call) copyBody() {
	if !s.ownsBody {
		s.body = bytes.Clone(s.body)
		s.ownsBody = true
	}
}

// checkBody returns an error status unless the body is exactly one message of at most maxSize bytes.
func (s *Call) checkBody(maxSize int) *status.Status {
	switch b := s.body; {
	case len(b) == 0:
		return cardinalityViolation("no request message")
	case len(b) < messagePrefix:
		return status.New(codes.Internal, io.ErrUnexpectedEOF.Error())
	default:
		n := uint64(binary.BigEndian.Uint32(b[1:]))
		switch rest := uint64(len(b) - messagePrefix); {
		case n > uint64(maxSize):
			return tooLarge(n, maxSize)
		case rest < n:
			return status.New(codes.Internal, io.ErrUnexpectedEOF.Error())
		case rest > n:
			return cardinalityViolation(multipleMessagesText)
		}
		return nil
	}
}

const multipleMessagesText = "multiple request messages"

func cardinalityViolation(received string) *status.Status {
	return status.Newf(codes.Internal, "cardinality violation: received %s from non-client-streaming RPC", received)
}

func tooLarge(n uint64, maxSize int) *status.Status {
	return status.Newf(codes.ResourceExhausted, "grpc: received message larger than max (%d vs. %d)", n, maxSize)
}

// run calls the registered handler of a unary call and sends its answer.
func (s *Call) run() {
	srv := s.conn.server
	m := s.request.method
	answer, err := m.unary.Handler(m.service, &s.callContext, s.decode, srv.cfg.Unary)
	s.answer(answer, err)
	s.conn.flushSoon()
}

// decode unmarshals the request into v.
//
// REQUIRES: copyBody has been called, because v may keep pointers into s.body.
func (s *Call) decode(v any) error {
	srv := s.conn.server
	if err := s.awaitExpansion(); err != nil {
		return err
	}
	if srv.cfg.DecodeNoCopy != nil && s.body[0] == 0 && srv.cfg.DecodeNoCopy(s.body[messagePrefix:], v) {
		return nil
	}
	return srv.decode(s.request, s.body[0], s.body[messagePrefix:], v)
}

// answer sends the result of a unary call, which is either a message or an error.
func (s *Call) answer(answer any, err error) {
	s.sendAnswer(answer, err)
	s.end(context.Canceled)
}

func (s *Call) sendAnswer(answer any, err error) {
	var data mem.BufferSlice
	var prefix [messagePrefix]byte
	c := s.conn
	if s.longMessage != nil { // No lock is needed: only the handler sets this field, and it has finished.
		c.mu.Lock()
		defer c.mu.Unlock()
		c.handlerReturnedLocked(s)
		if !s.closed {
			s.endLongLocked(err)
		}
		return
	}
	if err == nil {
		if c.server.cfg.EncodeShort != nil && s.compressor == nil && s.answerShort(answer) {
			return
		}
		data, prefix, err = c.server.encode(answer, s.compressor)
	}
	size := messagePrefix + data.Len()
	c.mu.Lock()
	c.handlerReturnedLocked(s)
	if s.answerClaim != nil {
		size = 0 // The claim accounts for the answer.
	}
	switch {
	case s.closed || err != nil:
		s.endLocked(statusOf(err))
	case size > maxStreamQueueBytes && c.budget.bytes >= hardMaxUnreadBytes:
		s.endLocked(statusOf(errUnread))
	default:
		s.prefix = prefix
		s.sendLocked(s.prefix[:], data)
		data = nil
		s.endLocked(nil)
		if !s.closed {
			s.chargeLocked(&c.budget, chargeOf(size))
		}
	}
	c.mu.Unlock()
	data.Free() // Do this after unlocking, because the buffer pool may lock c.mu.
}

// answerShort tries to encode an answer directly into the output buffer, and reports whether it succeeded. A failed
// attempt changes nothing.
func (s *Call) answerShort(answer any) bool {
	c := s.conn
	c.mu.Lock()
	defer c.mu.Unlock()
	if s.closed || min(s.sendWindow, c.sendWindow) < MaxShort+messagePrefix || !c.mayBypassQueueLocked() {
		return false
	}
	out := c.outLocked()
	at := len(out.b)
	before := c.encoder
	headerSent := s.headerSent
	s.sendHeaderLocked()
	frame := len(out.b)
	b, ok := c.server.cfg.EncodeShort(append(appendFrame(out.b, 0, frameData, 0, s.id), 0, 0, 0, 0, 0), answer)
	n := len(b) - frame - frameHeaderLen
	if !ok {
		out.b = b[:at]
		c.encoder = before
		s.headerSent = headerSent
		return false
	}
	setLength(b, frame)
	binary.BigEndian.PutUint32(b[frame+frameHeaderLen+1:], uint32(n-messagePrefix))
	out.b = b
	s.sendWindow -= int64(n)
	c.sendWindow -= int64(n)
	c.sentSincePing = true
	c.handlerReturnedLocked(s)
	s.endLocked(nil)
	return true
}

// sendLocked sends a message, and queues the part that flow control holds back. It takes ownership of both arguments.
//
// REQUIRES: s.closed is false.
func (s *Call) sendLocked(prefix []byte, data mem.BufferSlice) {
	s.sendHeaderLocked()
	s.beginQueueLocked()
	s.queuePiece(piece{data: prefix})
	if len(data) > len(s.queueArray) {
		s.queue = slices.Grow(s.queue, len(data))
	}
	for _, b := range data {
		s.queuePiece(piece{data: b.ReadOnlyData(), buffer: b})
	}
	s.conn.sendQueueLocked(s)
}

func (s *Call) beginQueueLocked() {
	if s.queue == nil {
		s.queue = s.queueArray[:0]
		s.progressAt = s.conn.server.ticks.Load()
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

// sendHTTPHeaderLocked begins a plain HTTP response.
func (s *Call) sendHTTPHeaderLocked(status int, fields metadata.MD) {
	s.headerSent = true
	out := s.conn.outLocked()
	out.b = s.conn.encoder.httpHeader(out.b, s.id, status, fields)
}

// endLocked ends the call as soon as the data in s.queue has been sent. A nil status means success.
func (s *Call) endLocked(st *status.Status) {
	if s.closed || s.ending {
		return
	}
	s.ending = true
	s.status = st
	if len(s.queue) == 0 {
		s.finishLocked()
	}
}

// finishLocked sends a call's last frame, and removes the call from the connection.
func (s *Call) finishLocked() {
	c := s.conn
	if len(s.header) > 0 {
		s.sendHeaderLocked()
	}
	out := c.outLocked()
	c.sentSincePing = true
	if s.request.httpStatus != 0 || s.request.http {
		out.b = appendFrame(out.b, 0, frameData, flagEndStream, s.id)
	} else {
		out.b = c.encoder.trailer(out.b, s, !s.headerSent)
	}
	if !s.requestComplete {
		// Tell the client that it can stop sending the request.
		out.b = appendReset(out.b, s.id, codeNone)
		c.endedEarly.add(s.id)
	}
	c.removeLocked(s)
}

// refuseLocked answers a refused call with its gRPC or HTTP error, without running a handler.
func (s *Call) refuseLocked() {
	if s.request.httpStatus == 0 {
		s.endLocked(s.refusal)
		return
	}
	fields := metadata.Pairs("content-type", "text/plain; charset=utf-8")
	if s.request.httpStatus == http.StatusMethodNotAllowed {
		fields.Set("allow", http.MethodPost)
	}
	s.sendHTTPHeaderLocked(s.request.httpStatus, fields)
	s.sendLocked([]byte("This port speaks gRPC.\n"), nil)
	s.endLocked(nil)
}

// sendPart queues the next part of a [LongMessage] for sending. It takes ownership of the buffer.
func (s *Call) sendPart(part mem.Buffer) error {
	c := s.conn
	c.mu.Lock()
	if s.closed || s.expired {
		c.mu.Unlock()
		part.Free()
		return s.endedErr()
	}
	if part.Len() == 0 { // Do not queue an empty part: no DATA frame would be sent to remove it from the queue.
		c.mu.Unlock()
		part.Free()
		return nil
	}
	s.beginQueueLocked()
	s.queuePiece(piece{data: part.ReadOnlyData(), buffer: part})
	c.sendQueueLocked(s)
	c.mu.Unlock()
	c.flushAsync()
	return nil
}

func (s *Call) ready() bool {
	s.conn.mu.Lock()
	defer s.conn.mu.Unlock()
	return s.readyLocked()
}

func (s *Call) waitReady() {
	s.conn.mu.Lock()
	defer s.conn.mu.Unlock()
	for !s.readyLocked() {
		s.drained.Wait()
	}
}

// readyLocked reports whether a sender may proceed: the queue is short, or the call has ended.
func (s *Call) readyLocked() bool {
	return s.queued < maxStreamQueueBytes || s.closed || s.ending || s.expired
}

// endedErr returns the reason why the call has ended.
func (s *Call) endedErr() error {
	err := s.Err()
	if err == nil {
		err = context.Canceled
	}
	return status.FromContextError(err).Err()
}

// cancelHandler cancels the call and notifies its handler.
func (s *Call) cancelHandler(err error) {
	s.end(err)
	if s.incoming != nil {
		s.incoming.close(status.FromContextError(err).Err())
	}
	s.notifyEnded(err)
}
