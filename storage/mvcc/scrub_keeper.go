package mvcc

import (
	"bytes"
	"fmt"

	"github.com/pebbledash/pebbledash/storage/engine"
)

// Keeper receives the compacted versions that [Store.Scrub] is about to delete. The same version may arrive again after
// a crash or a raft snapshot. All methods run on Scrub's goroutine.
type Keeper interface {
	// BeginRound announces that Keep will receive the versions that were overwritten or deleted at revisions in
	// (from, to]. Scrub can abandon a round without calling EndRound. It then sends these versions again later.
	BeginRound(from, to int64)
	// MaxRoundBytes returns the approximate limit on the bytes that Keep receives between BeginRound and EndRound.
	MaxRoundBytes() int64
	// BatchEnd lets the Keeper divide the revisions into batches. Given a batch's first revision, it returns the last.
	BatchEnd(rev int64) (last int64)
	// Wants reports whether to pass a version of key to Keep. freedAt is the revision at which the version was
	// overwritten or deleted. For a tombstone, freedAt is the tombstone's own revision plus one.
	Wants(key []byte, freedAt int64) bool
	// Keep receives one version of a key. The record is the encoded metadata and value, or empty for a tombstone. Both
	// slices are valid only during the call. Within a batch (see BatchEnd), the calls are ordered by key, and then from
	// newest to oldest.
	Keep(key []byte, rev Revision, record []byte)
	// EndRound signals that all compacted versions up to the given revision have been sent. The Keeper must make them
	// durable before it returns, because Scrub deletes them next.
	EndRound(to int64)
}

// SetKeeper sets the store's Keeper. It must be called before the first [Store.Scrub].
func (s *Store) SetKeeper(k Keeper) { s.keeper = k }

// KeyRevision identifies one version of a key. It also holds the revision of the key's next version.
type KeyRevision struct {
	Key []byte
	Rev Revision
	// Newer is the revision of the key's next version, or 0 if that is unknown.
	Newer int64
}

// FillNewer looks up KeyRevision.Newer for each element that lacks it.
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
