package transport

import (
	"cmp"
	"maps"
	"slices"
)

// minShedBytes is the memory below which a connection loses no call.
const minShedBytes = 256 << 10

// Shed ends calls that hold about the given bytes in incomplete requests and unread answers. It begins with the largest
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
		c.mu.Lock()
		if held := c.queued + c.incompleteBytes; held >= minShedBytes {
			holders = append(holders, holder{c, held})
		}
		c.mu.Unlock()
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
	heldBytes := func(s *Call) int { return s.queued + int(s.heldBytes) }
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
