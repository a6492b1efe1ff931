package mvcc

import (
	"bytes"
	"fmt"

	"github.com/pebbledash/pebbledash/storage/engine"
)

// Keeper is given what scrubs are about to delete. It is called by the goroutine that scrubs.
//
// What was kept may come again, if a crash, or rows of another replica, came between that
// and the deletion.
type Keeper interface {
	// Begin says that versions will be deleted that changes above a revision have replaced, up
	// to another. If Kept was not called since the last Begin, what came then comes again, or later.
	Begin(from, to int64)
	// Most is about how many bytes may come between Begin and Kept.
	Most() int64
	// BatchEnd returns up to where the changes from revision rev on are looked at together. What they
	// have replaced comes by key, and of a key from the newest to the oldest.
	BatchEnd(rev int64) (last int64)
	// Wants says whether a version of a key is to be kept that a compaction at revision by, and none
	// before it, frees: that which has replaced it, or the next if it is a deletion.
	Wants(key []byte, by int64) bool
	// Keep takes a version: its key, and its 'k' row. Both are valid only within the call.
	Keep(key []byte, rev Revision, record []byte)
	// Kept says that this was all, up to a revision. When it returns the versions may be
	// deleted: they are durable elsewhere, or are given up.
	Kept(to int64)
}

// SetKeeper has scrubs give what they delete to k. To be called before the first.
func (s *Store) SetKeeper(k Keeper) { s.keeper = k }

// KeyRevision is a version, and the one that follows.
type KeyRevision struct {
	Key []byte
	Rev Revision
	// Newer is the revision of the next version of the key, 0 if that is not known.
	Newer int64
}

// Newer looks for the next versions that are still there, of those of which none is known.
func (s *Store) Newer(all []KeyRevision) error {
	lower, upper := s.group.bounds(tableData)
	it, err := s.db.NewIter(&engine.IterOptions{LowerBound: lower, UpperBound: upper})
	if err != nil {
		return fmt.Errorf("mvcc: newer versions: %w", err)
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
				return fmt.Errorf("mvcc: newer versions: %w", err)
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

// DecodeVersion returns the version of a key that a 'k' row is. It shares the memory of both.
func DecodeVersion(rev Revision, key, record []byte) (v Version, err error) {
	err = v.set(rev, key, record)
	return v, err
}
