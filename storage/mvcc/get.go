package mvcc

import (
	"fmt"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/storage/engine"
)

// Get returns the key as it was at main revision rev, or nil if it did not exist. The KeyValue
// belongs to the caller.
func (s *Store) Get(key []byte, rev int64) (kv *mvccpb.KeyValue, err error) {
	err = s.lookup(key, rev, func(it *engine.Iterator, pending bulkDeletes, seek []byte) error {
		if !it.SeekPrefixGE(s.group.dataSeek(seek, key, rev)) {
			return nil
		}
		var v Version
		err := v.read(it)
		if err == nil && !v.Tombstone && !pending.deletesHead(key, v.Head, rev) {
			kv = v.Head.cloneKeyValue(key, v.Value)
		}
		return err
	})
	return kv, err
}

// Head returns the key's newest applied version without its value. ok reports whether the key
// exists.
func (s *Store) Head(key []byte) (h Head, ok bool, err error) { return s.HeadAt(key, maxRevision) }

// HeadAt returns the key's metadata at main revision rev. ok reports whether the key existed then.
func (s *Store) HeadAt(key []byte, rev int64) (h Head, ok bool, err error) {
	err = s.lookup(key, rev, func(it *engine.Iterator, pending bulkDeletes, seek []byte) error {
		found, live, err := newestVersion(s, it, &seek, key, rev)
		if live && !pending.deletesHead(key, found, rev) {
			h = found
			ok = true
		}
		mean := s.meanReadWait.Load()
		s.meanReadWait.Store(mean + (int64(it.Stats().InternalStats.BlockReadDuration)-mean)/readWaitSamples)
		return err
	})
	return h, ok, err
}

const (
	// readWaitSamples is about the number of lookups that Store.meanReadWait covers.
	readWaitSamples = 128
	// slowReadWait is a mean wait that the operating system's cache does not cause.
	slowReadWait = 100 * time.Microsecond
)

// HasSlowLookups reports whether recent calls of Head have had to wait for the disk.
func (s *Store) HasSlowLookups() bool { return s.meanReadWait.Load() > int64(slowReadWait) }

// Latest is like Get, but returns the newest applied version.
func (s *Store) Latest(key []byte) (*mvccpb.KeyValue, error) { return s.Get(key, maxRevision) }

// lookup calls fn with an iterator for reading one key at rev, the pending bulk deletes, and room for a Pebble key. fn must
// leave the iterator at the key's version, if there is one. lookup does not call fn if the key is in a gap.
func (s *Store) lookup(key []byte, rev int64, fn func(it *engine.Iterator, pending bulkDeletes, seek []byte) error) error {
	if len(key) == 0 {
		return nil
	}
	var keyBuf, upperBuf [256]byte
	span := Span{key, append(append(keyBuf[:0], key...), 0)}
	if _, end := s.gaps.first(span, rev); end != "" {
		return s.checkCompacted(rev)
	}
	appliedRev := min(rev, s.Revision())
	// Every creation looks for a missing key. The filters of the last level spare it a read of that level.
	opts := engine.IterOptions{UpperBound: s.group.dataPrefix(upperBuf[:0], key), UseL6Filters: true}
	// Append a zero byte, which moves the upper bound just past all versions of key.
	opts.UpperBound = engine.AppendPrefix(opts.UpperBound)
	it, pending, err := s.view(&opts)
	if err != nil {
		return fmt.Errorf("mvcc: cannot open an iterator to read a key: %w", err)
	}
	if err := s.checkCompacted(rev); err != nil {
		_ = it.Close()
		return err
	}
	err = fn(it, pending, keyBuf[:0])
	rows := rowsWalked(it)
	isGap := rows >= minGapRows && !isAtValue(it)
	if cerr := it.Close(); err == nil && cerr != nil {
		err = fmt.Errorf("mvcc: cannot close the iterator after reading a key: %w", cerr)
	}
	if err == nil && isGap {
		err = s.noteGap(SpanOf(key, nil), appliedRev, rows)
	}
	return err
}

// isAtValue reports whether an iterator of tableData is at a row other than a tombstone.
func isAtValue(it *engine.Iterator) bool {
	if !it.Valid() {
		return false
	}
	row := it.LazyValue()
	return row.Len() > 0
}
