package admission

import (
	"hash/maphash"
	"sync"
)

const (
	// DefaultMaxUnseatedBytes is the usual value of Config.MaxUnseatedBytes.
	DefaultMaxUnseatedBytes = 64 << 20
	// minUnseatedBytes is the least size with which a write is counted. So the bound limits their number too, to less
	// than a connection to the sequencer carries.
	minUnseatedBytes = 20 << 10
)

// unseated counts the writes that the store has without a seat. They wait in their raft group's fair queue. If they held
// seats there, a storm would hold all, and the other resources would wait for it.
//
// A resource may have as many bytes there as remain free. So one storm gets half, two get a third each, and there is
// always room for a quiet resource (Choudhury and Hahne, IEEE/ACM Transactions on Networking 6(2), 1998). Only the
// writes beyond a resource's share need seats.
type unseated struct {
	maxBytes int64

	mu    sync.Mutex // guards the fields below. No other lock is taken while it is held
	bytes int64
	// shares holds the bytes of each resource of each control plane that has any.
	shares map[uint64]int64
}

// unseatedWrite is one write's part of [unseated]. The zero value is no part.
type unseatedWrite struct {
	share uint64
	bytes int64
}

// tryUnseated counts a write of one key. It returns false if the write must take a seat.
func (l *Limiter) tryUnseated(key []byte, size int) (unseatedWrite, bool) {
	u := &l.unseated
	if u.maxBytes == 0 {
		return unseatedWrite{}, false
	}
	w := unseatedWrite{share: maphash.Bytes(l.seed, l.planes.ResourcePath(key)), bytes: int64(max(size, minUnseatedBytes))}
	u.mu.Lock()
	defer u.mu.Unlock()
	freeBytes := u.maxBytes - u.bytes - w.bytes
	if u.shares[w.share]+w.bytes > freeBytes {
		return unseatedWrite{}, false
	}
	u.shares[w.share] += w.bytes
	u.bytes += w.bytes
	return w, true
}

func (u *unseated) leave(w unseatedWrite) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.bytes -= w.bytes
	u.shares[w.share] -= w.bytes
	if u.shares[w.share] == 0 {
		delete(u.shares, w.share)
	}
}
