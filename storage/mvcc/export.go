package mvcc

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"

	"github.com/pebbledash/pebbledash/storage/engine"
)

// A raft snapshot sends all rows of a group as a stream of chunks. The first byte of a chunk gives its kind:
//
//	rows   1 | key length | key | value length | value | ... | checksum (4)
//	end    2 | number of rows (8) | checksum (4)
//
// Numbers in parentheses are sizes in bytes. Lengths are varints, and rows are in key order. The checksum is a running
// CRC-32C of the whole stream, excluding the checksum fields. So it also detects a missing or repeated chunk.
//
// The format is part of the protocol between members, and should not be changed, except to add new kinds of chunk.
const (
	chunkRows = 1
	chunkEnd  = 2

	chunkSumLen = 4
	chunkEndLen = 1 + 8 + chunkSumLen
)

// Export reads all rows of a group as of one instant, a chunk at a time. An open Export keeps Pebble from deleting old
// files, so it must be closed. It is not safe for concurrent use.
type Export struct {
	it       *engine.Iterator
	maxBytes int
	applied  Applied
	conf     []byte
	// closedKey and restoredKey are the keys of two rows that describe the member, not the group. The export skips
	// these rows.
	closedKey, restoredKey []byte
	// headRowsKey is set if the receiver might not know head rows. The export then skips them, and this row.
	headRowsKey []byte
	sum         uint32 // the running checksum
	rows        uint64
	buf         []byte
	started     bool // the iterator is positioned
	ended       bool // the last chunk has been returned
}

// Export pins a view of the applied state (see [engine.NewFileIter]). It may be called concurrently
// with any method. maxBytes is the approximate size of a chunk, and must be positive.
func (s *Store) Export(maxBytes int) (*Export, error) {
	lower, upper := s.group.span()
	it, err := engine.NewFileIter(context.Background(), s.db, lower, upper)
	if err != nil {
		return nil, fmt.Errorf("mvcc: cannot open a read view for a snapshot: %w", err)
	}
	e := &Export{
		it: it, maxBytes: maxBytes,
		closedKey: s.group.metaKey(metaClosed), restoredKey: s.group.metaKey(metaRestored),
	}
	if !s.writesHeadRows.Load() {
		e.headRowsKey = s.group.metaKey(metaHeadRows)
	}
	if e.applied, err = s.viewApplied(it); err == nil {
		e.conf, err = viewRow(it, s.group.metaKey(metaConfState))
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("mvcc: cannot read the metadata for a snapshot: %w", err), it.Close())
	}
	return e, nil
}

// Applied returns the applied log position of the exported state.
func (e *Export) Applied() Applied { return e.applied }

// ConfState returns the raft configuration of the exported state, or nil if there is none.
func (e *Export) ConfState() []byte { return e.conf }

// Next returns the next chunk of rows, which is valid until the next call. After the last chunk it returns io.EOF.
func (e *Export) Next() ([]byte, error) {
	if e.ended {
		return nil, io.EOF
	}
	if !e.started {
		e.started = true
		e.it.First()
	}
	e.buf = append(e.buf[:0], chunkRows)
	for ; e.it.Valid(); e.it.Next() {
		key := e.it.Key()
		if bytes.Equal(key, e.closedKey) || bytes.Equal(key, e.restoredKey) {
			continue
		}
		if e.headRowsKey != nil && (bytes.Equal(key, e.headRowsKey) || (key[tablePrefixLen-1] == tableData && isHeadRow(key))) {
			continue
		}
		value, err := e.it.ValueAndErr()
		if err != nil {
			return nil, fmt.Errorf("mvcc: cannot read a row for a snapshot: %w", err)
		}
		// Stay within maxBytes, but take at least one row.
		if len(e.buf) > 1 && len(e.buf)+len(key)+len(value)+2*binary.MaxVarintLen32+chunkSumLen > e.maxBytes {
			break
		}
		e.buf = binary.AppendUvarint(e.buf, uint64(len(key)))
		e.buf = append(e.buf, key...)
		e.buf = binary.AppendUvarint(e.buf, uint64(len(value)))
		e.buf = append(e.buf, value...)
		e.rows++
	}
	if err := e.it.Error(); err != nil {
		return nil, fmt.Errorf("mvcc: cannot read rows for export: %w", err)
	}
	if len(e.buf) == 1 {
		e.ended = true
		e.buf = append(e.buf[:0], chunkEnd)
		e.buf = binary.BigEndian.AppendUint64(e.buf, e.rows)
	}
	e.sum = crc32.Update(e.sum, castagnoli, e.buf)
	e.buf = binary.BigEndian.AppendUint32(e.buf, e.sum)
	return e.buf, nil
}

// Close releases the export's Pebble iterator.
func (e *Export) Close() error {
	if err := e.it.Close(); err != nil {
		return fmt.Errorf("mvcc: cannot close the iterator of an export: %w", err)
	}
	return nil
}
