package mvcc

import "context"

// HashTail lets a member report the hash at the compacted revision, as etcd does. That hash has two parts:
//   - The head covers the surviving versions up to the previous compaction. It can be computed later.
//   - The tail covers the changes between the two compactions. A HashTail saves it before [Store.Scrub] runs.
type HashTail struct {
	// From is the revision of the previous compaction. The checksum covers the changes after it.
	From int64
	// To is the revision of the new compaction. The hash is computed at this revision.
	To int64
	// sum is the checksum of the changes in (From, To].
	sum uint32
	// size is the number of bytes that went into the checksum.
	size int64
	// isFullHash is set if sum covers the head as well as the tail.
	isFullHash bool
}

// NewHashTail hashes the changes between the previous compaction and a new one. Call it before the new one is scrubbed.
// It returns nil if that scrub is done, or if the stores are scrubbed up to different revisions.
//
// REQUIRES: all changes up to the new compaction are applied, and [Store.Scrub] is not running.
func NewHashTail(ctx context.Context, stores []*Store, to int64) (*HashTail, error) {
	t := &HashTail{From: stores[0].Scrubbed(), To: to}
	if t.From >= to || !areScrubbed(stores, t.From) {
		return nil, nil
	}
	live, err := anyLive(ctx, stores, to)
	if err != nil {
		return nil, err
	}
	var h hasher
	first := t.From + 1
	// If no key is left, the head includes versions that the scrub will delete (see [HashKV]), so hash it now too.
	if t.isFullHash = !live; t.isFullHash {
		h, first = newHasher(), 0
	}
	w, err := newWalk(ctx, stores, Span{}, first, to)
	if err != nil {
		return nil, err
	}
	defer w.close()
	// Check again, because a raft snapshot may have replaced a store's rows since the first call of areScrubbed.
	if !areScrubbed(stores, t.From) {
		return nil, nil
	}
	err = h.addAll(w, t.From, t.From)
	t.sum, t.size = h.sum, h.size
	return t, err
}

// areScrubbed reports whether [Store.Scrubbed] is exactly rev for every store.
func areScrubbed(stores []*Store, rev int64) bool {
	for _, s := range stores {
		s.scrubMu.Lock()
		scrubbed := s.Scrubbed()
		s.scrubMu.Unlock()
		if scrubbed != rev {
			return false
		}
	}
	return true
}

// HashKV returns the hash at t.To, as if the compaction at t.To had not happened yet. compactedRev must return the
// current compacted revision.
func (t *HashTail) HashKV(ctx context.Context, stores []*Store, compactedRev func() int64) (uint32, error) {
	if t.isFullHash {
		return t.sum, nil
	}
	w, err := newWalk(ctx, stores, Span{}, 0, t.From)
	if err != nil {
		return 0, err
	}
	defer w.close()
	// The hash is computed at revision t.To. A compaction above that revision may have removed versions that the hash
	// needs.
	if compactedIn(stores, compactedRev()) > t.To {
		return 0, ErrCompacted
	}
	h := newHasher()
	if err := h.addAll(w, t.From, t.To); err != nil {
		return 0, err
	}
	return joinChecksums(h.sum, t.sum, t.size), nil
}

// joinChecksums returns the CRC-32C of the concatenation of two byte strings, given their checksums and the
// size of the second. A CRC is the remainder of a polynomial division over GF(2), so the result is
// first*x^(8*size) + second.
func joinChecksums(first, second uint32, size int64) uint32 {
	const one, x8 = 1 << 31, 1 << 23 // the polynomials 1 and x^8; the top bit stands for x^0
	shift, power := uint32(one), uint32(x8)
	for n := size; n > 0; n >>= 1 {
		if n&1 != 0 {
			shift = multiply(shift, power)
		}
		power = multiply(power, power)
	}
	return multiply(first, shift) ^ second
}

// multiply multiplies two polynomials modulo the CRC-32C polynomial.
func multiply(a, b uint32) (product uint32) {
	const polynomial = 0x82f63b78
	for ; a != 0; a <<= 1 {
		if a>>31 != 0 {
			product ^= b
		}
		carry := b & 1
		b >>= 1
		b ^= carry * polynomial
	}
	return product
}
