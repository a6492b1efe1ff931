package history

import (
	"encoding/binary"
	"errors"
	"fmt"
	"time"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// The first byte of a Pebble key gives the kind of row (see doc.go). These values are part of the file format, and
// should not be changed.
const (
	tableCoverage  = 'c'
	tableForgotten = 'd'
	tableJournaled = 'j' // obsolete, and never read
	tableUsage     = 's'
	tableVersions  = 'v'
)

// slotSpan is the length of a [slot]. It is part of the file format.
const slotSpan = 10 * time.Minute

// slot is the number of a ten-minute period, counted from the Unix epoch. The history groups its rows by these periods.
type slot uint32

func slotOf(t time.Time) slot { return slot(max(t.UnixMilli(), 0) / slotSpan.Milliseconds()) }

// begin returns the time at which the ten-minute period s starts.
func (s slot) begin() time.Time { return time.UnixMilli(int64(s) * slotSpan.Milliseconds()) }

// slotPrefixLen is the length of a row key's prefix: one byte for the table, and four for the [slot].
const slotPrefixLen = 5

func (s slot) table(dst []byte, table byte) []byte {
	return binary.BigEndian.AppendUint32(append(dst, table), uint32(s))
}

// bounds returns the range of engine keys that holds the versions of the ten-minute period s.
func (s slot) bounds() (lower, upper []byte) {
	return engine.AppendPrefix(s.table(nil, tableVersions)), engine.AppendPrefix((s + 1).table(nil, tableVersions))
}

// versionsKey returns the position in Pebble at which the versions of key begin, within the ten-minute period s.
func (s slot) versionsKey(dst, key []byte) []byte {
	return engine.AppendPrefix(append(s.table(dst, tableVersions), key...))
}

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
