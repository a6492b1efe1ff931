package mvcc

import (
	"errors"
	"math"
)

// Keeper receives the compacted versions that [Store.Scrub] is about to delete. The same version may arrive again after
// a crash or a raft snapshot. Scrub calls the methods in turn, except as Part describes.
type Keeper interface {
	// BeginRound announces that the parts will receive the versions that were overwritten or deleted at revisions in
	// (from, to]. Scrub can abandon a round without calling EndRound. It then sends these versions again later.
	BeginRound(from, to int64)
	// MaxRoundBytes returns the approximate limit on the bytes that the parts receive between BeginRound and EndRound.
	MaxRoundBytes() int64
	// BatchEnd returns the last revision of the batch that begins at rev. It lets the Keeper divide the revisions into
	// batches.
	BatchEnd(rev int64) (last int64)
	// Wants reports whether to pass a version of key to its part. A compaction at revision freedAt or later frees the
	// version. For a put, freedAt is the revision of the key's next change. For a tombstone, freedAt is the tombstone's
	// revision plus 1.
	Wants(key []byte, freedAt int64) bool
	// Part returns the function that receives the versions of part i of the current batch (see BatchEnd). The parts are
	// disjoint ranges of keys. Within a part, the keys arrive in order, and each key's versions arrive newest first. The
	// record is the encoded metadata and value, or empty for a tombstone. Both slices are valid only during the call.
	//
	// The functions of different parts, and Wants, may run concurrently. They have all returned before Scrub calls any
	// other method.
	Part(i int) (keep func(key []byte, rev Revision, record []byte))
	// EndRound signals that all compacted versions up to the given revision have been sent. The Keeper must make them
	// durable before it returns, because Scrub deletes them next.
	EndRound(to int64)
}

// SetKeeper sets the store's Keeper. It must be called before the first [Store.Scrub].
func (s *Store) SetKeeper(k Keeper) { s.keeper = k }

// errRoundTooLarge means that one round of [Store.Scrub] would copy more than [Keeper.MaxRoundBytes] to the history.
var errRoundTooLarge = errors.New("mvcc: the batch of compacted versions is too large to copy to the history")

// withinKeeperLimit keeps the round within [Keeper.MaxRoundBytes]. It calls fn with a limit on the number of changes,
// and retries with a lower limit whenever fn returns errRoundTooLarge.
func (r *scrubRound) withinKeeperLimit(limit int, fn func(limit int) error) error {
	if r.keeper == nil {
		return fn(limit)
	}
	s := r.store
	bytes := r.keeper.MaxRoundBytes()
	for n := limit; ; {
		if s.roundChanges > 0 {
			n = min(limit, s.roundChanges)
		}
		r.changes = nil
		r.numExamined.Store(0)
		r.keptBytes.Store(0)
		r.maxBytes = bytes
		if n == 1 {
			r.maxBytes = math.MaxInt64
		}
		err := fn(n)
		if errors.Is(err, errRoundTooLarge) {
			s.roundChanges = max(min(int(r.numExamined.Load()), n)/2, 1)
			continue
		}
		if err == nil && r.keptBytes.Load() < bytes/4 {
			s.roundChanges = min(2*s.roundChanges, limit)
		}
		return err
	}
}
