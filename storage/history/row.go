package history

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// The first byte of a Pebble key gives the kind of row (see doc.go). These values are part of the file format, and
// should not be changed.
const (
	tableCoverage   = 'c'
	tableStartTimes = 'd'
	tableJournaled  = 'j' // obsolete, and never read
	tableUsage      = 's'
	tableVersions   = 'v'
)

var errBadRow = errors.New("history: a stored version of a key is damaged")

// splitRow decodes a row of tableVersions. The version shares the row's memory.
func splitRow(key, row []byte) (at slot, v mvcc.Version, err error) {
	prefix, main, sub, err := engine.SplitVersion(key)
	if err != nil || len(prefix) <= slotPrefixLen || prefix[0] != tableVersions || main <= 0 {
		return 0, v, fmt.Errorf("%w: %x", errBadRow, key)
	}
	if v, err = mvcc.DecodeVersion(mvcc.Revision{Main: main, Sub: sub}, prefix[slotPrefixLen:], row); err != nil {
		return 0, v, fmt.Errorf("%w: %w", errBadRow, err)
	}
	return slot(binary.BigEndian.Uint32(prefix[1:])), v, nil
}

// each calls fn for every row of a table.
func each(db *engine.DB, table byte, fn func(key, row []byte) error) (err error) {
	it, err := db.NewIter(&engine.IterOptions{LowerBound: engine.AppendPrefix([]byte{table}), UpperBound: engine.AppendPrefix([]byte{table + 1})})
	if err != nil {
		return fmt.Errorf("history: %w", err)
	}
	defer func() { err = errors.Join(err, it.Close()) }()
	for ok := it.First(); ok; ok = it.Next() {
		row, err := it.ValueAndErr()
		if err == nil {
			err = fn(it.Key(), row)
		}
		if err != nil {
			return err
		}
	}
	return it.Error()
}
