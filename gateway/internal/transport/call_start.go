package transport

import (
	"io"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/internal/memory"
)

// open creates the call for a new stream. The call is started later, by startOpened.
func (c *conn) open(stream uint32, requestComplete bool) {
	r := c.requestOf()
	if r.malformed || (requestComplete && r.length > 0) {
		c.reset(stream, codeProtocol)
		return
	}
	s := &Call{conn: c, id: stream, request: r, recvWindow: c.server.firstWindow, refusal: r.refusal}
	s.call = s
	s.base = r.base
	c.newCalls = append(c.newCalls, s)
	if r.httpStatus == 0 && s.refusal == nil && !r.http {
		s.refusal = c.admit(s)
	}
	if s.refusal == nil && r.httpStatus == 0 && (r.http || r.method.stream != nil) {
		s.openStream()
		c.ready = append(c.ready, s)
	}
	if requestComplete {
		c.handleEndStream(s)
	}
}

// admit checks the header of a call. It returns the status that refuses the call, or nil.
func (c *conn) admit(s *Call) *status.Status {
	if t := c.decoder.timeout; t != nil {
		switch {
		case t.timeout < 0:
			return status.Newf(codes.Internal, "malformed grpc-timeout: %q", t.value)
		case t.timeout == 0:
			return status.New(codes.DeadlineExceeded, "context deadline exceeded")
		}
		s.deadline = now().Add(min(t.timeout, maxTimeout))
	}
	if name := s.request.encoding; name != "" && name != encoding.Identity {
		if s.compressor = encoding.GetCompressor(name); s.compressor == nil {
			return status.Newf(codes.Unimplemented, "grpc: Decompressor is not installed for grpc-encoding %q", name)
		}
	}
	if c.server.cfg.Tap == nil {
		return nil
	}
	ctx, err := c.server.cfg.Tap(s.base, &s.request.tap)
	if err != nil {
		st, ok := status.FromError(err)
		if !ok {
			st = status.New(codes.PermissionDenied, err.Error())
		}
		return st
	}
	s.base = ctx
	return nil
}

// maxTimeout caps timeouts, so that deadlines do not overflow.
const maxTimeout = 100 * 365 * 24 * time.Hour

// handleEndStream records that the client has sent all its data for s.
func (c *conn) handleEndStream(s *Call) {
	if s.request.length >= 0 && s.receivedBytes != s.request.length {
		c.reset(s.id, codeProtocol)
		return
	}
	if c.isNew(s) && s.requestClaim == nil {
		s.requestComplete = true
	} else {
		c.mu.Lock()
		s.requestComplete = true
		c.mu.Unlock()
	}
	if s.incoming != nil {
		s.incoming.close(io.EOF)
		return
	}
	if s.refusal == nil && s.request.httpStatus == 0 {
		s.refusal = s.checkBody(c.server.cfg.MaxMessageBytes)
	}
	c.ready = append(c.ready, s)
}

// startOpened registers the calls from the last socket read, and starts those that are ready.
func (c *conn) startOpened() {
	if len(c.newCalls) == 0 && len(c.ready) == 0 {
		return
	}
	c.mu.Lock()
	for _, s := range c.newCalls {
		c.registerLocked(s)
	}
	ready := c.ready[:0]
	for _, s := range c.ready {
		if c.beginLocked(s) {
			ready = append(ready, s)
		}
	}
	c.mu.Unlock()
	c.start(ready)
	clear(c.newCalls)
	clear(c.ready)
	c.newCalls = c.newCalls[:0]
	c.ready = c.ready[:0]
}

// registerLocked adds a new call to the connection, or refuses it if there are too many.
func (c *conn) registerLocked(s *Call) {
	if s.closed {
		return
	}
	// Add initialWindow here rather than when the stream is opened, because a SETTINGS frame may change initialWindow
	// in between.
	s.sendWindow += c.initialWindow
	var code errorCode
	switch maxStreams := c.server.cfg.MaxStreams; {
	case c.closing.refuses():
		s.closed = true // Drop the call silently. Our GOAWAY tells the client that new calls are refused.
		c.releaseRequestLocked(s)
		return
	case maxStreams > 0 && len(c.calls) >= int(maxStreams), s.request.http && c.httpRequests == maxHTTPRequests:
		code = codeRefused
	case s.incoming != nil && len(c.calls) >= maxStreamsUnderPressure && c.server.pressure() >= memory.PressureHigh:
		code = codeRefused
	case s.sendWindow > maxWindow:
		code = codeFlowControl
	default:
		c.calls[s.id] = s
		s.progressAt = c.server.ticks.Load()
		if s.request.http {
			c.httpRequests++
		}
		c.closing.last = s.id
		if !s.deadline.IsZero() {
			c.deadlines.addLocked(c, s.deadline)
		}
		if s.refusal != nil && !s.requestComplete {
			s.refuseLocked()
		}
		return
	}
	s.closed = true
	c.releaseRequestLocked(s)
	c.sendResetLocked(s.id, code)
}

// beginLocked reports whether the caller should start the call's handler. If so, beginLocked marks the call as running.
func (c *conn) beginLocked(s *Call) bool {
	switch {
	case s.closed, s.ending: // The call was refused before its request was complete.
		return false
	case s.refusal != nil || s.request.httpStatus != 0:
		s.refuseLocked()
		return false
	case s.awaitsMemory:
		s.startsWhenAdmitted = true
		return false
	case c.budget.full():
		// The client has too many unread answers.
		c.postponeLocked(s, &c.budget)
		return false
	}
	c.markRunningLocked(s)
	return true
}

// markRunningLocked marks the call as running, just before its handler starts.
func (c *conn) markRunningLocked(s *Call) {
	c.releaseRequestLocked(s)
	s.running = true
	c.server.handlers.Add(1)
}

// start dispatches the given calls to their handlers.
func (c *conn) start(ready []*Call) {
	batch := ready[:0]
	for _, s := range ready {
		switch {
		case s.request.http:
			go s.serveHTTP()
		case s.incoming != nil:
			go s.serveStream()
		case s.request.method.batched && s.body[0] == 0 && s.compressor == nil && s.expandedBytes() == 0:
			batch = append(batch, s)
		default:
			c.server.assign(s)
		}
	}
	if len(batch) > 0 {
		c.server.batchHandler(batch)
	}
}
