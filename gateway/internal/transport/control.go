package transport

import (
	"encoding/binary"
	"math"
)

func (c *conn) handleWindowUpdate(stream uint32, p []byte) error {
	if len(p) != 4 {
		return errFrameSize
	}
	if stream > c.lastID {
		return errIdleStream
	}
	n := int64(binary.BigEndian.Uint32(p) & maxWindow)
	if stream == 0 {
		if n == 0 {
			return errWindowZero
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		if c.sendWindow += n; c.sendWindow > maxWindow {
			return errWindow
		}
		// A WINDOW_UPDATE shows that the client is reading, so restart the write timeout.
		c.progressAt = c.server.ticks.Load()
		c.pumpLocked()
		return nil
	}
	s := c.find(stream)
	if s == nil {
		return nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	s.sendWindow += n
	switch {
	case s.closed:
	case n == 0:
		c.resetLocked(stream, codeProtocol)
	case s.sendWindow > maxWindow:
		c.resetLocked(stream, codeFlowControl)
	default:
		c.scheduleSendLocked(s)
		c.pumpLocked()
	}
	return nil
}

func (c *conn) handleSettings(flags byte, p []byte) error {
	if flags&flagAck != 0 {
		if len(p) != 0 {
			return errFrameSize
		}
		return nil
	}
	const setting = 6
	if len(p)%setting != 0 {
		return errFrameSize
	}
	if err := c.countIdle(); err != nil {
		return err
	}
	c.gotSettings = true
	c.mu.Lock()
	defer c.mu.Unlock()
	window := c.initialWindow
	for ; len(p) > 0; p = p[setting:] {
		value := binary.BigEndian.Uint32(p[2:])
		switch binary.BigEndian.Uint16(p) {
		case settingTableSize:
			c.encoder.setTableSize(value)
		case settingEnablePush:
			if value > 1 {
				return errSetting
			}
		case settingInitialWindow:
			if value > maxWindow {
				return errWindow
			}
			window = int64(value)
		case settingMaxFrame:
			if value < minMaxFrame || value > maxMaxFrame {
				return errSetting
			}
			c.maxFrame = min(int(value), largestFrame)
		case settingMaxHeaderList:
			c.peerMaxHeaderList = int(min(value, math.MaxInt32))
		}
	}
	if err := c.setInitialWindowLocked(window); err != nil {
		return err
	}
	out := c.outLocked()
	// NB: the acknowledgement must precede any frame that depends on the settings.
	out.b = appendFrame(out.b, 0, frameSettings, flagAck, 0)
	c.pumpLocked()
	return nil
}

// setInitialWindowLocked sets the send window of new streams, and adjusts the windows of open streams to
// match.
func (c *conn) setInitialWindowLocked(n int64) error {
	grown := n - c.initialWindow
	c.initialWindow = n
	if grown == 0 {
		return nil
	}
	for _, s := range c.calls {
		if s.sendWindow += grown; s.sendWindow > maxWindow {
			return errWindow
		}
		c.scheduleSendLocked(s)
	}
	return nil
}

func (c *conn) handleReset(stream uint32, p []byte) error {
	if stream == 0 {
		return errStreamZero
	}
	if len(p) != 4 {
		return errFrameSize
	}
	if stream > c.lastID {
		// Tolerate the reset of a stream that was never opened. gRPC's C library sends such a reset if a call is
		// canceled early. Such resets count toward maxIdleFrames only if their stream IDs do not increase.
		if stream > c.maxIdleResetID {
			c.maxIdleResetID = stream
			return nil
		}
		return c.countIdle()
	}
	if s := c.find(stream); s != nil {
		c.drop(s)
	}
	// Allow the client one reset for each stream that it has opened. Count any extra resets toward maxIdleFrames.
	if c.freeResets > 0 {
		c.freeResets--
		return nil
	}
	return c.countIdle()
}

// drop ends a call that was reset by the client or by the server.
func (c *conn) drop(s *Call) {
	if c.isNew(s) {
		c.mu.Lock()
		defer c.mu.Unlock()
		s.closed = true
		c.releaseRequestLocked(s)
		return
	}
	c.abandon(s)
}

func (c *conn) handlePriority(stream uint32, p []byte) error {
	if stream == 0 {
		return errStreamZero
	}
	if len(p) != 5 {
		c.reset(stream, codeFrameSize)
	} else if binary.BigEndian.Uint32(p)&maxStreamID == stream {
		c.reset(stream, codeProtocol)
	}
	return c.countIdle()
}

// grant sends a WINDOW_UPDATE that widens the given stream's window by n bytes.
func (c *conn) grant(stream uint32, n int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.grantLocked(stream, n)
}

func (c *conn) grantLocked(stream uint32, n int) {
	out := c.outLocked()
	out.b = appendWindowUpdate(out.b, stream, n)
}

// reset ends a stream whose client has broken the protocol or exceeded a limit.
func (c *conn) reset(stream uint32, code errorCode) {
	if s := c.find(stream); s != nil {
		c.drop(s)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.sendResetLocked(stream, code)
}

func (c *conn) sendResetLocked(stream uint32, code errorCode) {
	out := c.outLocked()
	out.b = appendReset(out.b, stream, code)
	c.endedEarly.add(stream)
}

// resetLocked is like reset, for callers that hold mu. NB: it releases mu briefly.
func (c *conn) resetLocked(stream uint32, code errorCode) {
	c.mu.Unlock()
	c.reset(stream, code)
	c.mu.Lock()
}
