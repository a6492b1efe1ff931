package mvcc

import (
	"bytes"
	"fmt"

	"github.com/pebbledash/pebbledash/storage/engine"
)

// Keeper receives the compacted versions that [Store.Scrub] is about to delete. Its methods run on Scrub's goroutine.
//
// The Keeper may receive a version twice, if the member crashes or ingests a snapshot before that version is deleted.
type Keeper interface {
	// BeginRound starts a round, which lasts until Keeper.EndRound is called. The round covers the versions that were
	// replaced at a revision in (from, to]. If the scrub abandons a round, the Keeper receives the same versions again
	// in later rounds.
	BeginRound(from, to int64)
	// MaxRoundBytes returns the approximate limit on the bytes that Keep receives between BeginRound and EndRound.
	MaxRoundBytes() int64
	// BatchEnd returns the last revision of the batch that starts at rev. The scrub sorts each batch by key, so the
	// Keeper ends a batch where versions must not mix. For example, the history has a separate batch for each
	// ten-minute slot of revisions.
	BatchEnd(rev int64) (last int64)
	// Wants reports whether to keep a version of key. freedAt is the first compaction revision that frees the version.
	// For example, a key is put at revision 3 and deleted at 7. freedAt is 7 for the put, and 8 for the tombstone.
	Wants(key []byte, freedAt int64) bool
	// Keep receives one version of a key. The last argument holds the version's encoded metadata and value, and is
	// empty for a tombstone. Both slices are valid only during the call.
	//
	// Within a batch, the versions arrive in key order. The versions of one key arrive newest first.
	Keep(key []byte, rev Revision, record []byte)
	// EndRound ends the round that BeginRound started. The Keeper now has all compacted versions up to the given
	// revision. EndRound must make these versions durable before it returns, because the scrub may then delete them.
	EndRound(to int64)
}

// SetKeeper sets the Keeper that receives compacted versions before they are deleted. It must be called before the
// first call of [Store.Scrub].
func (s *Store) SetKeeper(k Keeper) { s.keeper = k }

// KeyRevision identifies one version of a key. It also holds the revision of the key's next version.
type KeyRevision struct {
	Key []byte
	Rev Revision
	// Newer is the revision of the key's next version, or 0 if that is unknown.
	Newer int64
}

// FillNewer fills in KeyRevision.Newer for each element of the slice, by looking up the key's next version in the
// store. It skips elements in which the field is already set.
func (s *Store) FillNewer(all []KeyRevision) error {
	lower, upper := s.group.bounds(tableData)
	it, err := s.db.NewIter(&engine.IterOptions{LowerBound: lower, UpperBound: upper})
	if err != nil {
		return fmt.Errorf("mvcc: cannot look up newer versions of keys: %w", err)
	}
	defer func() { _ = it.Close() }()
	var seek []byte
	for i := range all {
		v := &all[i]
		if v.Newer > 0 {
			continue
		}
		seek = s.group.dataKey(seek[:0], v.Key, v.Rev)
		if !it.SeekLT(seek) {
			if err := it.Error(); err != nil {
				return fmt.Errorf("mvcc: cannot look up the next version of a key: %w", err)
			}
			continue
		}
		key, rev, err := splitDataKey(it.Key())
		if err != nil {
			return err
		}
		if bytes.Equal(key, v.Key) {
			v.Newer = rev.Main
		}
	}
	return nil
}

// DecodeVersion decodes the arguments of [Keeper.Keep] into a Version. The result shares memory with the key and record
// slices.
func DecodeVersion(rev Revision, key, record []byte) (v Version, err error) {
	err = v.set(rev, key, record)
	return v, err
}
