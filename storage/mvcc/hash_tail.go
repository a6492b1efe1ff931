package mvcc

import "context"

// HashTail is a saved checksum of the changes between the last two compactions.
//
// A client may ask for HashKV at the compacted revision. As in etcd, the answer must cover all these changes. But
// [Store.Scrub] deletes many of them, so they are hashed in advance.
type HashTail struct {
	// From is the revision of the previous compaction. The checksum covers the changes after it.
	From int64
	// To is the revision of the new compaction. The hash is computed at this revision.
	To int64
	// sum is the checksum of the changes in (From, To].
	sum uint32
	// size is the number of bytes that went into the checksum.
	size int64
	// isFullHash is set if the checksum starts at revision 0. The checksum is then the complete result of HashKV.
	isFullHash bool
}

// NewHashTail hashes the changes in (from, to], between the previous compaction and a new one. Call it before
// [Store.Scrub] deletes any of these changes. NewHashTail returns nil if the range is empty, or if any store's
// [Store.Scrubbed] differs from the revision of the previous compaction.
//
// REQUIRES: all changes up to the new compaction are applied, and Scrub is not running.
func NewHashTail(ctx context.Context, stores []*Store, journal *HashJournal, from, to int64) (*HashTail, error) {
	runs := journal.take(from, to)
	t := &HashTail{From: from, To: to}
	if t.From >= to || !areScrubbed(stores, t.From) {
		return nil, nil
	}
	live, err := anyLive(ctx, stores, to)
	if err != nil {
		return nil, err
	}
	var h hasher
	first := t.From + 1
	// If no key exists at t.To, etcd's hash also covers the versions that were current at the previous compaction. The
	// scrub is about to delete those versions. So in this case compute the complete hash now, instead of hashing only
	// the changes in (t.From, t.To].
	if t.isFullHash = !live; t.isFullHash {
		h = newHasher()
		first = 0
	}
	// Read only the changes that the journal lacks.
	for _, run := range append(runs, hashedRun{from: to}) {
		if first <= run.from {
			w, err := newWalk(ctx, stores, Span{}, first, run.from)
			if err != nil {
				return nil, err
			}
			err = h.addAll(w, Revision{}, t.From, t.From)
			w.close()
			if err != nil {
				return nil, err
			}
		}
		h.sum = joinChecksums(h.sum, run.sum, run.size)
		h.size += run.size
		first = run.to + 1
	}
	// Check again, because a raft snapshot may have replaced a store's rows since the first call of areScrubbed.
	if !areScrubbed(stores, t.From) {
		return nil, nil
	}
	t.sum = h.sum
	t.size = h.size
	return t, nil
}

// areScrubbed reports whether the scrub has reached exactly revision rev in every store.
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

// HashKV returns the checksum at revision t.To, as if the compaction at t.To had not happened yet. compactedRev must
// return the current compacted revision.
func (t *HashTail) HashKV(ctx context.Context, stores []*Store, compactedRev func() int64) (uint32, error) {
	if t.isFullHash {
		return t.sum, nil
	}
	view, err := openHashView(ctx, stores, t.From)
	if err != nil {
		return 0, err
	}
	defer view.close()
	// The hash is computed at revision t.To. A compaction above that revision may have removed versions that the hash
	// needs.
	if maxCompactedRevision(stores, compactedRev()) > t.To {
		return 0, ErrCompacted
	}
	sum, err := view.hash(t.From, t.To)
	if err != nil {
		return 0, err
	}
	return joinChecksums(sum, t.sum, t.size), nil
}

// joinChecksums computes the CRC-32C of two concatenated byte strings from their separate checksums, like zlib's
// crc32_combine. size is the length of the second string.
//
// It treats the checksums as polynomials, and computes first*x^(8*size) + second.
func joinChecksums(first, second uint32, size int64) uint32 {
	// the polynomials 1 and x^8; the top bit stands for x^0
	const (
		one = 1 << 31
		x8  = 1 << 23
	)
	shift := uint32(one)
	power := uint32(x8)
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
