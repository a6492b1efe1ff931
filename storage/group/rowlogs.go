package group

import (
	"encoding/binary"
	"errors"
	"fmt"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/raftlog"
)

// A group's log is stored in three tables. A key consists of the group (2 bytes), the table (1 byte) and, for an entry,
// its index (8 bytes). This layout is part of the file format, and should not be changed.
//
//	'e' index   term and type as varints, then the entry's data
//	'h'         raft's HardState, as protobuf
//	't'         index and term of the last truncated entry, 8 bytes each
const (
	tableEntry     = 'e'
	tableHardState = 'h'
	tableTruncated = 't'
)

// RowLogs reads the raft logs of a directory from before [LogFileFormats], which are rows in Pebble.
type RowLogs struct{ db *engine.DB }

// NewRowLogs returns the logs stored in db.
func NewRowLogs(db *engine.DB) RowLogs { return RowLogs{db} }

func logKey(g mvcc.GroupID, table byte) []byte { return []byte{byte(g >> 8), byte(g), table, 0} }

func entryKey(dst []byte, g mvcc.GroupID, index uint64) []byte {
	dst = append(dst, byte(g>>8), byte(g), tableEntry)
	return engine.AppendPrefix(binary.BigEndian.AppendUint64(dst, index))
}

// Load implements Logs.
func (r RowLogs) Load(g mvcc.GroupID, entry func(raftlog.Position, int) error) (s raftlog.LogState, bootstrapped bool, err error) {
	row, err := r.get(g, tableTruncated)
	if err != nil || row == nil {
		return s, false, err
	}
	if len(row) != 16 {
		return s, false, fmt.Errorf("group: the stored start position of the raft log is damaged: %x", row)
	}
	s.Truncated = raftlog.Position{Index: binary.BigEndian.Uint64(row), Term: binary.BigEndian.Uint64(row[8:])}
	if s.HardState, err = r.get(g, tableHardState); err != nil {
		return s, false, err
	}
	return s, true, r.each(entryKey(nil, g, s.Truncated.Index+1), logKey(g, tableEntry+1), func(e *raftpb.Entry) error {
		return entry(raftlog.Position{Index: e.GetIndex(), Term: e.GetTerm()}, len(e.GetData()))
	})
}

func (r RowLogs) get(g mvcc.GroupID, table byte) ([]byte, error) {
	row, err := r.db.GetCopy(logKey(g, table))
	if err != nil {
		return nil, fmt.Errorf("group: cannot read the raft log: %w", err)
	}
	return row, nil
}

// each is an iterator: it calls fn for every entry whose row key is in [lower, upper).
func (r RowLogs) each(lower, upper []byte, fn func(*raftpb.Entry) error) error {
	it, err := r.db.NewIter(&engine.IterOptions{LowerBound: lower, UpperBound: upper})
	if err != nil {
		return fmt.Errorf("group: cannot read the raft log: %w", err)
	}
	defer func() { _ = it.Close() }()
	for ok := it.First(); ok; ok = it.Next() {
		e, err := decodeLogRow(it)
		if err == nil {
			err = fn(e)
		}
		if err != nil {
			return err
		}
	}
	if err := it.Error(); err != nil {
		return fmt.Errorf("group: cannot read the raft log: %w", err)
	}
	return nil
}

func decodeLogRow(it *engine.Iterator) (*raftpb.Entry, error) {
	key := it.Key()
	row, err := it.ValueAndErr()
	if err != nil {
		return nil, fmt.Errorf("group: cannot read the raft log: %w", err)
	}
	term, n := binary.Uvarint(row)
	kind, m := binary.Uvarint(row[max(n, 0):])
	if len(key) != 12 || n <= 0 || m <= 0 {
		return nil, fmt.Errorf("group: the log is damaged: cannot decode the entry at database key %x", key)
	}
	index := binary.BigEndian.Uint64(key[3:])
	return &raftpb.Entry{
		Index: &index, Term: &term,
		Type: raftpb.EntryType(kind).Enum(),
		Data: append([]byte(nil), row[n+m:]...),
	}, nil
}

// errStopIteration tells [RowLogs.each] to stop early.
var errStopIteration = errors.New("enough")

// Read implements Logs.
func (r RowLogs) Read(g mvcc.GroupID, lo, hi uint64, fn func(*raftpb.Entry) bool) error {
	err := r.each(entryKey(nil, g, lo), entryKey(nil, g, hi), func(e *raftpb.Entry) error {
		if e.GetIndex() != lo {
			return fmt.Errorf("the log is damaged: found entry %d instead of %d", e.GetIndex(), lo)
		}
		lo++
		if !fn(e) {
			return errStopIteration
		}
		return nil
	})
	if errors.Is(err, errStopIteration) {
		return nil
	}
	if err == nil && lo != hi {
		return fmt.Errorf("the log is damaged: entry %d is missing", lo)
	}
	return err
}

// PinnedBytes implements Logs.
func (RowLogs) PinnedBytes(mvcc.GroupID, uint64) int64 { return 0 }

// Write implements Logs. It always fails.
func (RowLogs) Write([]raftlog.Change, bool) error {
	return errors.New("group: a raft log in Pebble can only be read")
}
