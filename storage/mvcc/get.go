package mvcc

import (
	"fmt"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/storage/engine"
)

// Get returns the key as it was at main revision rev, or nil if it did not exist. The KeyValue
// belongs to the caller.
func (s *Store) Get(key []byte, rev int64) (*mvccpb.KeyValue, error) {
	var kv *mvccpb.KeyValue
	err := s.lookup(key, rev, func(h Head, value []byte) { kv = h.cloneKeyValue(key, value) })
	return kv, err
}

// Head returns the key's newest applied version without its value. ok reports whether the key
// exists.
func (s *Store) Head(key []byte) (h Head, ok bool, err error) { return s.HeadAt(key, maxRevision) }

// HeadAt returns the key's metadata at main revision rev. ok reports whether the key existed then.
func (s *Store) HeadAt(key []byte, rev int64) (h Head, ok bool, err error) {
	err = s.lookup(key, rev, func(found Head, _ []byte) { h, ok = found, true })
	return h, ok, err
}

// Latest is like Get, but returns the newest applied version.
func (s *Store) Latest(key []byte) (*mvccpb.KeyValue, error) { return s.Get(key, maxRevision) }

// lookup calls fn with the key's version at rev, if the key existed then. The value is valid only during the call.
func (s *Store) lookup(key []byte, rev int64, fn func(Head, []byte)) error {
	if len(key) == 0 {
		return nil
	}
	var keyBuf, upperBuf [256]byte
	seek := s.group.dataSeek(keyBuf[:0], key, rev)
	opts := engine.IterOptions{UpperBound: s.group.dataPrefix(upperBuf[:0], key)}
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
	if it.SeekPrefixGE(seek) {
		var v Version
		if err = v.read(it); err == nil && !v.Tombstone && !pending.deletesHead(key, v.Head, rev) {
			fn(v.Head, v.Value)
		}
	}
	if cerr := it.Close(); err == nil && cerr != nil {
		err = fmt.Errorf("mvcc: cannot close the iterator after reading a key: %w", cerr)
	}
	return err
}
