package mvcc

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/pebbledash/pebbledash/storage/engine"
)

// A very large log entry arrives in several pieces (docs/protocol.md, section 2). The store keeps the pieces in Pebble
// until the entry is complete. So the pieces survive a log truncation, and are included in raft snapshots.

// Stage stores a copy of the next piece of a large entry.
func (b *Batch) Stage(piece []byte) error {
	b.keyBuf = b.store.group.stagedKey(b.keyBuf[:0], len(b.staged))
	// NB: limit the capacity so that append makes a copy, because another Batch may share the slice's array.
	b.staged = append(slices.Clip(b.staged), bytes.Clone(piece))
	return b.pb.Set(b.keyBuf, piece, nil)
}

// Staged returns the stored pieces of an incomplete log entry, in order; see [Batch.Stage].
func (b *Batch) Staged() [][]byte { return b.staged }

// Unstage deletes all pieces stored by [Batch.Stage].
func (b *Batch) Unstage() error {
	for i := range b.staged {
		b.keyBuf = b.store.group.stagedKey(b.keyBuf[:0], i)
		if err := b.pb.Delete(b.keyBuf, nil); err != nil {
			return err
		}
	}
	b.staged = nil
	return nil
}

// Staged returns the stored pieces of an incomplete entry. Only the applying goroutine may call it.
func (s *Store) Staged() [][]byte { return s.staged }

// StagedBytes returns the total size of the stored pieces of an incomplete entry; see [Batch.Stage]. Any goroutine may
// call it.
func (s *Store) StagedBytes() int64 { return s.stagedBytes.Load() }

func (s *Store) setStaged(pieces [][]byte) {
	s.staged = pieces
	n := 0
	for _, p := range pieces {
		n += len(p)
	}
	s.stagedBytes.Store(int64(n))
}

func (s *Store) loadStaged() error {
	var pieces [][]byte
	lower, upper := s.group.bounds(tableStaged)
	err := s.each(lower, upper, func(key, row []byte) error {
		if want := s.group.stagedKey(nil, len(pieces)); !bytes.Equal(key, want) {
			return fmt.Errorf("mvcc: the stored parts of a large entry are out of sequence: found key %x, expected %x", key, want)
		}
		pieces = append(pieces, bytes.Clone(row))
		return nil
	})
	s.setStaged(pieces)
	return err
}

func (g GroupID) stagedKey(dst []byte, i int) []byte {
	return engine.AppendPrefix(binary.BigEndian.AppendUint64(g.table(dst, tableStaged), uint64(i)))
}
