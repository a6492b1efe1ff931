package transport

import (
	"cmp"
	"maps"
	"slices"

	"github.com/pebbledash/pebbledash/gateway/internal/memory"
)

const (
	// minShedBytes is the memory below which a connection loses no call.
	minShedBytes = 256 << 10
	// streamBytes estimates the memory of an idle stream and its handler.
	streamBytes = 8 << 10
	// maxStreamsUnderPressure is the number of calls from which a connection gets no new stream at a high pressure.
	maxStreamsUnderPressure = 256
	// maxConnsUnderPressure is the number of connections from which new ones are closed at a critical pressure.
	maxConnsUnderPressure = 256
)

func (s *Server) pressure() memory.Pressure {
	if s.cfg.Memory == nil {
		return memory.PressureNone
	}
	return s.cfg.Memory.Pressure()
}

func (s *Server) isCrowdedUnderPressure() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.conns) >= maxConnsUnderPressure && s.pressure() == memory.PressureCritical
}

// shedBytesLocked returns the memory that a reset of the call would free.
func (s *Call) shedBytesLocked() int {
	if s.incoming != nil {
		return s.queued + streamBytes + int(s.incoming.bufferedBytes.Load())
	}
	return s.queued + int(s.heldBytes)
}

// Shed ends calls that hold about the given bytes in streams, incomplete requests and unread answers. It begins with the largest
// calls of the connection that holds the most.
func (s *Server) Shed(bytes int) {
	type holder struct {
		conn  *conn
		bytes int
	}
	s.mu.Lock()
	conns := slices.Collect(maps.Keys(s.conns))
	s.mu.Unlock()
	var holders []holder
	for _, c := range conns {
		h := holder{conn: c}
		c.mu.Lock()
		for _, call := range c.calls {
			h.bytes += call.shedBytesLocked()
		}
		c.mu.Unlock()
		if h.bytes >= minShedBytes {
			holders = append(holders, h)
		}
	}
	slices.SortFunc(holders, func(a, b holder) int { return cmp.Compare(b.bytes, a.bytes) })
	for _, h := range holders {
		if bytes <= 0 {
			return
		}
		bytes -= h.conn.shed(bytes)
	}
}

// shed resets the largest calls until they have freed the given bytes. It returns what they have freed.
func (c *conn) shed(bytes int) (freedBytes int) {
	heldBytes := (*Call).shedBytesLocked
	c.mu.Lock()
	calls := slices.SortedFunc(maps.Values(c.calls), func(a, b *Call) int { return cmp.Compare(heldBytes(b), heldBytes(a)) })
	var ended []*Call
	for _, s := range calls {
		if freedBytes >= bytes || heldBytes(s) == 0 {
			break
		}
		freedBytes += heldBytes(s)
		code := codeInternal // If a reset has this error code, etcd's clients resume their watches.
		if s.incoming == nil && !s.running && !s.ending {
			code = codeRefused // The call has not begun.
		}
		c.sendResetLocked(s.id, code)
		c.removeLocked(s)
		ended = append(ended, s)
	}
	c.mu.Unlock()
	c.reportStalled(ended)
	c.flushAsync()
	return freedBytes
}
