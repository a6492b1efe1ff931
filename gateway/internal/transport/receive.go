package transport

import (
	"bytes"
	"encoding/binary"
	"errors"
	"slices"
)

// headerBlock collects a header block that spans several frames.
type headerBlock struct {
	stream uint32 // the stream's ID, or 0 if no header block is in progress
	flags  byte
	b      []byte
}

// read handles the client's input until the connection ends. Calls that arrive in the same socket read are started
// together. Any answers that are ready immediately are then sent in one write.
func (c *conn) read(onReady func()) error {
	if err := c.readPreface(); err != nil {
		return err
	}
	for {
		if err := c.in.next(); err != nil {
			return err
		}
		c.lastReadAt.Store(c.server.ticks.Load())
		err := c.handleFrames()
		// Report the end of the handshake before a call runs. Until then, a graceful stop just closes the connection.
		if c.gotSettings && onReady != nil {
			onReady()
			onReady = nil
		}
		c.startOpened()
		if err != nil {
			return err
		}
		if c.closingPingAcked {
			// The client has seen the first GOAWAY. All streams that it opened before seeing the GOAWAY are now
			// registered. Refuse any later streams.
			c.closingPingAcked = false
			c.mu.Lock()
			c.closing.refuseLocked(c)
			c.mu.Unlock()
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
		c.writeCond.Wait()
	}
	return c.err
}

// handleFrames processes all complete frames in the input.
func (c *conn) handleFrames() error {
	for {
		b := c.in.unparsed()
		if len(b) < frameHeaderLen {
			return nil
		}
		n := int(b[0])<<16 | int(b[1])<<8 | int(b[2])
		if n > minMaxFrame {
			return errFrameSize
		}
		if len(b) < frameHeaderLen+n {
			return nil
		}
		c.in.from += frameHeaderLen + n
		stream := binary.BigEndian.Uint32(b[5:]) & maxStreamID
		if err := c.handleFrame(b[3], b[4], stream, b[frameHeaderLen:frameHeaderLen+n:frameHeaderLen+n]); err != nil {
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

// countIdle counts a frame that does no useful work. It returns an error if the client sends too many such frames.
func (c *conn) countIdle() error {
	now := c.server.ticks.Load()
	if c.idleFrames == 0 || now-c.idleSince > c.server.inTicks(idleTime) {
		c.idleFrames = 0
		c.idleSince = now
	}
	if c.idleFrames++; c.idleFrames > maxIdleFrames {
		return errIdleFrames
	}
	return nil
}

// find returns the Call on the given stream, or nil if the stream is closed.
func (c *conn) find(stream uint32) *Call {
	if n := len(c.newCalls); n > 0 && stream >= c.newCalls[0].id {
		i := n - 1
		ok := true
		if c.newCalls[i].id != stream {
			i, ok = slices.BinarySearchFunc(c.newCalls, stream, func(s *Call, id uint32) int { return int(s.id) - int(id) })
		}
		if !ok || c.newCalls[i].closed {
			return nil
		}
		return c.newCalls[i]
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.calls[stream]
}

// isNew reports whether s arrived in the batch of frames that is being processed now. A new call is visible only
// to the goroutine that reads the connection, unless it waits for memory or for an upload slot.
func (c *conn) isNew(s *Call) bool { return len(c.newCalls) > 0 && s.id >= c.newCalls[0].id }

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
	case s == nil || s.requestComplete:
		return errClosedStream
	case err != nil || flags&flagEndStream == 0 || slices.ContainsFunc(c.decoder.fields, isPseudo):
		c.reset(stream, codeProtocol)
		return nil
	}
	c.handleEndStream(s)
	return nil
}

func (c *conn) wasEndedEarly(stream uint32) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.endedEarly.has(stream)
}
