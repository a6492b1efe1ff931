package mvcc

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/pebbledash/pebbledash/pkg/wire"
	"github.com/pebbledash/pebbledash/storage/engine"
)

// Records, such as users and alarms, have no revisions. Instead, each table of records has a version number, which
// increases with every change. The table stores this number in a row whose name is empty.

// RecordWrite sets or deletes one row of a table of records.
type RecordWrite struct {
	// Key is the name of the row. It must not be empty.
	Key string
	// Value is the new content of the row. A nil Value removes the row.
	Value []byte
}

// RecordChange is an applied change of a table of records. It pins no log entry.
type RecordChange struct {
	Table string
	// Version is the table's version after the change.
	Version int64
	Writes  []RecordWrite
}

func (g GroupID) recordKey(dst []byte, table, key string) []byte {
	dst = append(g.table(dst, tableRecord), table...)
	return engine.AppendPrefix(append(append(dst, 0), key...))
}

// recordsEnd returns the first key after a table of records.
func (g GroupID) recordsEnd(table string) []byte {
	return engine.AppendPrefix(append(append(g.table(nil, tableRecord), table...), 1))
}

// RecordsVersion returns the version of a table of records. The version is the number of changes to the table.
func (s *Store) RecordsVersion(table string) (int64, error) {
	row, closer, err := s.db.Get(s.group.recordKey(nil, table, ""))
	if errors.Is(err, engine.ErrNotFound) {
		return 0, nil
	}
	if err != nil {
		return 0, fmt.Errorf("mvcc: cannot read the version of cluster data table %q: %w", table, err)
	}
	version, err := recordsVersion(row)
	return version, errors.Join(err, closer.Close())
}

func recordsVersion(row []byte) (int64, error) {
	if len(row) != 8 {
		return 0, fmt.Errorf("mvcc: malformed version counter: got %x, want 8 bytes", row)
	}
	return int64(binary.BigEndian.Uint64(row)), nil
}

// Records returns a table's version and its rows. It may be called concurrently with any method.
func (s *Store) Records(table string) (version int64, rows map[string][]byte, err error) {
	return s.group.readRecords(s.each, table)
}

func (g GroupID) readRecords(each rowSource, table string) (version int64, rows map[string][]byte, err error) {
	first := g.recordKey(nil, table, "")
	prefix := len(first) - 1
	upper := g.recordsEnd(table)
	rows = map[string][]byte{}
	// Read the table's version and its rows in one pass, so that they are consistent.
	err = each(first, upper, func(key, row []byte) (err error) {
		if name := key[prefix : len(key)-1]; len(name) > 0 {
			rows[string(name)] = bytes.Clone(row)
		} else {
			version, err = recordsVersion(row)
		}
		return err
	})
	return version, rows, err
}

// Records adds an effect that changes a table of records. The effect applies the writes in order, and sets the table's
// version number.
func (e *Effects) Records(table string, version int64, writes []RecordWrite) {
	e.kind(effectRecords)
	e.bytes([]byte(table))
	e.num(version)
	e.num(int64(len(writes)))
	for _, w := range writes {
		e.bytes([]byte(w.Key))
		if w.Value == nil {
			e.num(0)
			continue
		}
		e.num(1)
		e.bytes(w.Value)
	}
}

func (b *Batch) addRecords(r *wire.Reader) error {
	table := string(r.Bytes())
	version := r.Int()
	n := r.Int()
	g := b.store.group
	change := RecordChange{Table: table, Version: version}
	for ; n > 0 && r.Err() == nil; n-- {
		w := RecordWrite{Key: string(r.Bytes())}
		b.keyBuf = g.recordKey(b.keyBuf[:0], table, w.Key)
		var err error
		if r.Int() == 0 {
			err = b.pb.Delete(b.keyBuf, nil)
		} else {
			w.Value = append([]byte{}, r.Bytes()...)
			err = b.pb.Set(b.keyBuf, w.Value, nil)
		}
		if err != nil {
			return err
		}
		change.Writes = append(change.Writes, w)
	}
	if r.Err() != nil {
		return r.Err()
	}
	b.out.Records = append(b.out.Records, change)
	b.keyBuf = g.recordKey(b.keyBuf[:0], table, "")
	return b.pb.Set(b.keyBuf, binary.BigEndian.AppendUint64(nil, uint64(version)), nil)
}

// Records is like Store.Records, but reads from the view.
func (v *View) Records(table string) (version int64, rows map[string][]byte, err error) {
	return CoreGroup.readRecords(v.each, table)
}

// Records creates a table with the given rows, at version 1.
func (r *Restore) Records(table string, rows []RecordWrite) error {
	for _, w := range rows {
		r.keyBuf = CoreGroup.recordKey(r.keyBuf[:0], table, w.Key)
		if err := r.set(r.keyBuf, w.Value); err != nil {
			return err
		}
	}
	r.keyBuf = CoreGroup.recordKey(r.keyBuf[:0], table, "")
	return r.set(r.keyBuf, encodeRevision(1))
}

// RecordTable summarizes a table of records.
type RecordTable struct {
	Name             string
	Version, Records int64
}

// RecordTables calls fn for every table of records, in the order of their names.
func (s *Store) RecordTables(fn func(RecordTable)) error {
	lower, upper := s.group.bounds(tableRecord)
	var at RecordTable
	err := s.each(lower, upper, func(key, row []byte) error {
		table, name, ok := bytes.Cut(key[tablePrefixLen:len(key)-1], []byte{0})
		if !ok || len(table) == 0 {
			return fmt.Errorf("mvcc: an internal record has a malformed key: %x", key)
		}
		if string(table) != at.Name {
			if at.Name != "" {
				fn(at)
			}
			at = RecordTable{Name: string(table)}
		}
		if len(name) > 0 {
			at.Records++
			return nil
		}
		var err error
		at.Version, err = recordsVersion(row)
		return err
	})
	if err == nil && at.Name != "" {
		fn(at)
	}
	return err
}
