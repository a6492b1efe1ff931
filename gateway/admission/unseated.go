package admission

import (
	"hash/maphash"
	"sync/atomic"
)

const (
	// DefaultMaxUnseatedBytes is the usual value of Config.MaxUnseatedBytes.
	DefaultMaxUnseatedBytes = 64 << 20
	// minUnseatedBytes is the least size with which a write is counted. So the bound limits their number too.
	minUnseatedBytes = 32 << 10
	// numShares is the number of shares into which the resources of all control planes are hashed.
	numShares = 1024
)

// unseated counts the writes that the store has without a seat. They wait in their raft group's fair queue. If they held
// seats there, a storm would hold all, and the other resources would wait for it.
//
// A resource may have as many bytes there as remain free. So one storm gets half, two get a third each, and there is
// always room for a quiet resource (Choudhury and Hahne, IEEE/ACM Transactions on Networking 6(2), 1998). Only the
// writes beyond a resource's share need seats.
type unseated struct {
	maxBytes int64
	bytes    atomic.Int64
	shares   [numShares]atomic.Int64
}

// unseatedWrite is one write's part of [unseated]. The zero value is no part.
type unseatedWrite struct {
	bytes int32
	share uint16
}

// tryUnseated counts a write of one key. It returns false if the write must take a seat.
func (l *Limiter) tryUnseated(key []byte, size int) (unseatedWrite, bool) {
	u := &l.unseated
	if int64(size) >= u.maxBytes {
		return unseatedWrite{}, false
	}
	w := unseatedWrite{
		bytes: int32(max(size, minUnseatedBytes)),
		share: l.shareOf(key),
	}
	own := u.shares[w.share].Add(int64(w.bytes))
	all := u.bytes.Add(int64(w.bytes))
	if own > u.maxBytes-all {
		u.leave(w)
		return unseatedWrite{}, false
	}
	return w, true
}

func (l *Limiter) shareOf(key []byte) uint16 {
	return uint16(maphash.Bytes(l.seed, l.planes.ResourcePath(key)) % numShares)
}

func (u *unseated) leave(w unseatedWrite) {
	u.shares[w.share].Add(-int64(w.bytes))
	u.bytes.Add(-int64(w.bytes))
}
