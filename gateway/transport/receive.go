package transport

import (
	"bytes"
	"encoding/binary"
	"errors"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/status"
)

// headerBlock collects a header block that spans several frames.
type headerBlock struct {
	stream uint32 // the stream's ID, or 0 if no header block is in progress
	flags  byte
	b      []byte
}

// read processes the client's input until the connection ends. The calls from one socket read are started together, and
// their immediate answers are written together.
func (c *conn) read(onReady func()) error {
	if err := c.readPreface(); err != nil {
		return err
	}
	for {
		if err := c.in.next(); err != nil {
			return err
		}
		c.heardAt.Store(c.server.ticks.Load())
		err := c.handleFrames()
		c.startOpened()
		if err != nil {
			return err
		}
		if c.heardClosing {
			// The client has seen the first GOAWAY, and all its earlier streams are now registered. Refuse any later
			// ones.
			c.heardClosing = false
			c.mu.Lock()
			c.closing.refuseLocked(c)
			c.mu.Unlock()
		}
		if c.gotSettings && onReady != nil {
			onReady()
			onReady = nil
		}
		c.flushBatch()
		if err := c.waitForRoom(); err != nil {
			return err
		}
	}
}

// readPreface reads the client's preface and nothing more.
func (c *conn) readPreface() error {
	var b [len(preface)]byte
	for n := 0; n < len(b); {
		// Read through c.nc, and not directly from the socket, because c.nc may already have buffered the preface.
		m, err := c.nc.Read(b[n:])
		n += m
		if !bytes.HasPrefix([]byte(preface), b[:n]) {
			return errPreface
		}
		if err != nil && n < len(b) {
			return err
		}
	}
	return nil
}

// waitForRoom blocks while too much output is unwritten, or too many canceled calls are still
// running.
func (c *conn) waitForRoom() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	for c.err == nil && (c.orphans >= maxOrphans || c.outputLen() > maxUnsent) {
		c.room.Wait()
	}
	return c.err
}

// handleFrames processes all complete frames in the input.
func (c *conn) handleFrames() error {
	for {
		b := c.in.unparsed()
		if len(b) < frameHeader {
			return nil
		}
		n := int(b[0])<<16 | int(b[1])<<8 | int(b[2])
		if n > minMaxFrame {
			return errFrameSize
		}
		if len(b) < frameHeader+n {
			return nil
		}
		c.in.from += frameHeader + n
		stream := binary.BigEndian.Uint32(b[5:]) & maxStreamID
		if err := c.handleFrame(b[3], b[4], stream, b[frameHeader:frameHeader+n:frameHeader+n]); err != nil {
			return err
		}
	}
}

func (c *conn) handleFrame(kind, flags byte, stream uint32, p []byte) error {
	if !c.gotSettings && kind != frameSettings {
		return errNoSettings
	}
	if c.block.stream != 0 && (kind != frameContinuation || stream != c.block.stream) {
		return errContinuation
	}
	switch kind {
	case frameData:
		return c.handleData(stream, flags, p)
	case frameHeaders:
		return c.handleHeaders(stream, flags, p)
	case frameContinuation:
		return c.handleContinuation(stream, flags, p)
	case frameWindowUpdate:
		return c.handleWindowUpdate(stream, p)
	case frameReset:
		return c.handleReset(stream, p)
	case framePriority:
		return c.handlePriority(stream, p)
	case frameSettings, framePing, frameGoAway:
		if stream != 0 {
			return errStreamZero
		}
		switch kind {
		case frameSettings:
			return c.handleSettings(flags, p)
		case framePing:
			return c.handlePing(flags, p)
		}
		return c.countIdle() // This is a GOAWAY. It needs no action, because the client is about to disconnect.
	case framePushPromise:
		return errPush
	}
	return c.countIdle()
}

// countIdle counts a frame that does no useful work. It returns an error if the client sends too many of them.
func (c *conn) countIdle() error {
	now := c.server.ticks.Load()
	if c.idleFrames == 0 || now-c.idleSince > c.server.inTicks(idleTime) {
		c.idleFrames, c.idleSince = 0, now
	}
	if c.idleFrames++; c.idleFrames > maxIdleFrames {
		return errIdleFrames
	}
	return nil
}

// find returns the call of a stream, or nil if the stream is closed.
func (c *conn) find(stream uint32) *Call {
	if n := len(c.newCalls); n > 0 && stream >= c.newCalls[0].id {
		if last := c.newCalls[n-1]; last.id == stream {
			return nilIfEnded(last)
		}
		i, ok := slices.BinarySearchFunc(c.newCalls, stream, func(s *Call, id uint32) int {
			return int(s.id) - int(id)
		})
		if !ok {
			return nil
		}
		return nilIfEnded(c.newCalls[i])
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.calls[stream]
}

// isNew reports whether call s arrived in the batch of frames that is being processed now. A new call is visible only
// to the goroutine that reads the connection.
func (c *conn) isNew(s *Call) bool { return len(c.newCalls) > 0 && s.id >= c.newCalls[0].id }

func nilIfEnded(s *Call) *Call {
	if s.over {
		return nil
	}
	return s
}

func (c *conn) handleHeaders(stream uint32, flags byte, p []byte) error {
	if stream == 0 {
		return errStreamZero
	}
	p, err := unpad(flags, p)
	if err != nil {
		return err
	}
	if flags&flagPriority != 0 {
		const priority = 5
		if len(p) < priority {
			return errFrameSize
		}
		if binary.BigEndian.Uint32(p)&maxStreamID == stream {
			return errDependency
		}
		p = p[priority:]
	}
	if flags&flagEndHeaders == 0 {
		c.block = headerBlock{stream, flags, append(c.block.b[:0], p...)}
		return nil
	}
	return c.handleHeaderBlock(stream, flags, p)
}

func (c *conn) handleContinuation(stream uint32, flags byte, p []byte) error {
	if c.block.stream == 0 {
		return errContinuation
	}
	if len(c.block.b)+len(p) > maxHeaderBlock {
		return errHeaderSize
	}
	c.block.b = append(c.block.b, p...)
	if len(p) == 0 {
		if err := c.countIdle(); err != nil {
			return err
		}
	}
	if flags&flagEndHeaders == 0 {
		return nil
	}
	b := c.block.b
	flags = c.block.flags
	c.block = headerBlock{}
	return c.handleHeaderBlock(stream, flags, b)
}

// handleHeaderBlock processes a header block, which opens a stream or holds the client's trailers.
func (c *conn) handleHeaderBlock(stream uint32, flags byte, b []byte) error {
	err := c.decoder.decode(b, maxHeaderList)
	if errors.Is(err, errMalformedBlock) {
		return errHeaderBlock
	}
	if stream > c.lastID {
		if stream%2 == 0 {
			return errEvenStream
		}
		c.lastID = stream
		c.idleFrames = 0
		c.freeResets++
		if err != nil {
			c.reset(stream, codeEnhanceYourCalm)
			return nil
		}
		c.open(stream, flags&flagEndStream != 0)
		return nil
	}
	s := c.find(stream)
	switch {
	case s == nil && c.wasEndedEarly(stream):
		return nil
	case s == nil || s.complete:
		return errClosedStream
	case err != nil || flags&flagEndStream == 0 || slices.ContainsFunc(c.decoder.fields, isPseudo):
		c.reset(stream, codeProtocol)
		return nil
	}
	c.completed(s)
	return nil
}

func isPseudo(f *field) bool { return f.name == "" || f.name[0] == ':' }

func (c *conn) wasEndedEarly(stream uint32) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.forgotten.has(stream)
}

// open creates the call for a new stream. startOpened starts it later.
func (c *conn) open(stream uint32, complete bool) {
	r := c.requestOf()
	if r.malformed || complete && r.length > 0 {
		c.reset(stream, codeProtocol)
		return
	}
	s := &Call{conn: c, id: stream, request: r, recvWindow: streamWindow, refusal: r.refusal}
	s.call, s.base = s, r.base
	c.newCalls = append(c.newCalls, s)
	if r.httpStatus == 0 && s.refusal == nil && !r.http {
		s.refusal = c.admit(s)
	}
	if s.refusal == nil && r.httpStatus == 0 && (r.http || r.method.stream != nil) {
		s.openStream()
		c.ready = append(c.ready, s)
	}
	if complete {
		c.completed(s)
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

// completed records that the client has sent all its data for s.
func (c *conn) completed(s *Call) {
	if s.request.length >= 0 && s.receivedBytes != s.request.length {
		c.reset(s.id, codeProtocol)
		return
	}
	if c.isNew(s) {
		s.complete = true
	} else {
		c.mu.Lock()
		s.complete = true
		c.mu.Unlock()
	}
	if s.incoming != nil {
		s.incoming.end()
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
	c.newCalls, c.ready = c.newCalls[:0], c.ready[:0]
}

// registerLocked adds a new call to the connection, or refuses it if there are too many.
func (c *conn) registerLocked(s *Call) {
	if s.over {
		return
	}
	// Add initialWindow only now, because a SETTINGS frame may have changed it since the stream was opened.
	s.sendWindow += c.initialWindow
	var code errorCode
	switch most := c.server.cfg.MaxStreams; {
	case c.closing.refuses():
		s.over = true // Drop the call silently. Our GOAWAY tells the client that new calls are refused.
		c.releaseLocked(s)
		return
	case most > 0 && len(c.calls) >= int(most), s.isPlainHTTP() && c.httpRequests == maxHTTPRequests:
		code = codeRefused
	case s.sendWindow > maxWindow:
		code = codeFlowControl
	default:
		c.calls[s.id] = s
		if s.movedAt = c.server.ticks.Load(); s.isPlainHTTP() {
			c.httpRequests++
		}
		c.closing.last = s.id
		if !s.deadline.IsZero() {
			c.deadlines.addLocked(c, s.deadline)
		}
		if s.refusal != nil && !s.complete {
			s.refuseLocked()
		}
		return
	}
	s.over = true
	c.releaseLocked(s)
	c.sendResetLocked(s.id, code)
}

// beginLocked reports whether the caller should start the call's handler. If so, it marks the call as running.
func (c *conn) beginLocked(s *Call) bool {
	switch {
	case s.over, s.ending: // The call was refused before its request was complete.
		return false
	case s.refusal != nil || s.request.httpStatus != 0:
		s.refuseLocked()
		return false
	case c.budgets[keptAnswers].full():
		// The client has too many unread answers.
		c.postponeLocked(s, &c.budgets[keptAnswers])
		return false
	}
	c.runLocked(s)
	return true
}

// runLocked marks the call as running, just before its handler starts.
func (c *conn) runLocked(s *Call) {
	c.releaseLocked(s)
	s.running = true
	c.server.handlers.Add(1)
}
