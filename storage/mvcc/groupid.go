package mvcc

import (
	"encoding/binary"
	"fmt"
	"math"

	"github.com/pebbledash/pebbledash/storage/engine"
)

// The bytes that identify the tables; see doc.go. They are part of the file format, and should not be changed.
const (
	tableAttach = 'a'
	tableBulk   = 'b'
	tableMember = 'c'
	tableData   = 'k'
	tableJoin   = 'j'
	tableLease  = 'l'
	tableMeta   = 'm'
	tableRecord = 'n'
	tableRevs   = 'r'
	tableStaged = 's'
	tableTime   = 't'
)

func isKnownTable(table byte) bool {
	switch table {
	case tableAttach, tableBulk, tableMember, tableData, tableJoin, tableLease, tableMeta, tableRecord, tableRevs, tableStaged, tableTime:
		return true
	}
	return false
}

const (
	tablePrefixLen = 3
	revsPrefixLen  = tablePrefixLen + 12
)

// GroupID identifies a group in engine keys. Part of the file format.
type GroupID uint16

// CoreGroup owns every key that no route matches.
const CoreGroup GroupID = 1

func (g GroupID) table(dst []byte, table byte) []byte {
	return append(dst, byte(g>>8), byte(g), table)
}

// bounds returns the range [lower, upper) of the group's Pebble keys in one table.
func (g GroupID) bounds(table byte) (lower, upper []byte) {
	return engine.AppendPrefix(g.table(nil, table)), engine.AppendPrefix(g.table(nil, table+1))
}

// dataPrefix returns an engine key that sorts before all versions of key, and after all versions of smaller
// user keys.
func (g GroupID) dataPrefix(dst, key []byte) []byte {
	return engine.AppendPrefix(append(g.table(dst, tableData), key...))
}

func (g GroupID) dataKey(dst, key []byte, rev Revision) []byte {
	return engine.AppendVersion(append(g.table(dst, tableData), key...), rev.Main, rev.Sub)
}

// maxSub is the greatest sub revision.
const maxSub = math.MaxUint32 - 1

// dataSeek returns the SeekGE target for reading a user key at the given main revision.
func (g GroupID) dataSeek(dst, key []byte, main int64) []byte {
	return g.dataKey(dst, key, Revision{main, maxSub + 1})
}

// dataBounds returns the range of Pebble keys that holds all versions in s.
func (g GroupID) dataBounds(s Span) (lower, upper []byte) {
	lower = g.dataPrefix(nil, s.Key)
	if s.End == nil {
		_, upper = g.bounds(tableData)
	} else {
		upper = g.dataPrefix(nil, s.End)
	}
	return lower, upper
}

func splitDataKey(k []byte) (key []byte, rev Revision, err error) {
	prefix, main, sub, err := engine.SplitVersion(k)
	if err != nil {
		return nil, Revision{}, err
	}
	if len(prefix) < tablePrefixLen {
		return nil, Revision{}, fmt.Errorf("mvcc: stored key %x is too short", k)
	}
	return prefix[tablePrefixLen:], Revision{main, sub}, nil
}

func (g GroupID) revsKey(dst []byte, rev Revision) []byte {
	dst = g.table(dst, tableRevs)
	dst = binary.BigEndian.AppendUint64(dst, uint64(rev.Main))
	dst = binary.BigEndian.AppendUint32(dst, uint32(rev.Sub))
	return engine.AppendPrefix(dst)
}

func splitRevsKey(k []byte) (Revision, error) {
	if len(k) != revsPrefixLen+1 {
		return Revision{}, fmt.Errorf("mvcc: key %x in the revision index has the wrong length", k)
	}
	return Revision{
		Main: int64(binary.BigEndian.Uint64(k[tablePrefixLen:])),
		Sub:  int64(binary.BigEndian.Uint32(k[tablePrefixLen+8:])),
	}, nil
}

func (g GroupID) timeKey(dst []byte, main int64) []byte {
	return engine.AppendPrefix(binary.BigEndian.AppendUint64(g.table(dst, tableTime), uint64(main)))
}

func (g GroupID) leaseKey(dst []byte, id int64) []byte {
	dst = g.table(dst, tableLease)
	return engine.AppendPrefix(binary.BigEndian.AppendUint64(dst, uint64(id)))
}

// splitLeaseKey is the inverse of leaseKey.
func splitLeaseKey(key []byte) (id int64, err error) {
	if len(key) < tablePrefixLen+8 {
		return 0, fmt.Errorf("mvcc: a stored lease has a malformed key: %x", key)
	}
	return int64(binary.BigEndian.Uint64(key[tablePrefixLen:])), nil
}

func (g GroupID) memberKey(dst []byte, id uint64) []byte {
	return engine.AppendPrefix(binary.BigEndian.AppendUint64(g.table(dst, tableMember), id))
}

// splitMemberKey is the inverse of memberKey.
func splitMemberKey(key []byte) (id uint64, err error) {
	if len(key) < tablePrefixLen+8 {
		return 0, fmt.Errorf("mvcc: a member record has a malformed key: %x", key)
	}
	return binary.BigEndian.Uint64(key[tablePrefixLen:]), nil
}

func (g GroupID) joinKey(dst []byte, id int64, joined GroupID) []byte {
	dst = binary.BigEndian.AppendUint64(g.table(dst, tableJoin), uint64(id))
	return engine.AppendPrefix(binary.BigEndian.AppendUint16(dst, uint16(joined)))
}

// splitJoinKey is the inverse of joinKey.
func splitJoinKey(key []byte) (id int64, joined GroupID, err error) {
	key = key[tablePrefixLen:]
	if len(key) < 10 {
		return 0, 0, fmt.Errorf("mvcc: malformed key in the table that maps leases to raft groups: %x", key)
	}
	return int64(binary.BigEndian.Uint64(key)), GroupID(binary.BigEndian.Uint16(key[8:])), nil
}

func (g GroupID) attachKey(dst []byte, id int64, key []byte) []byte {
	dst = g.table(dst, tableAttach)
	dst = binary.BigEndian.AppendUint64(dst, uint64(id))
	return engine.AppendPrefix(append(dst, key...))
}

// splitAttachKey is the inverse of attachKey.
func splitAttachKey(row []byte) (id int64, key []byte) {
	row = row[tablePrefixLen : len(row)-1]
	return int64(binary.BigEndian.Uint64(row)), row[8:]
}

// attachBounds returns the iterator bounds for one lease's rows in the lease index. These rows list the lease's keys.
func (g GroupID) attachBounds(id int64) (lower, upper []byte) {
	lower = engine.AppendPrefix(binary.BigEndian.AppendUint64(g.table(nil, tableAttach), uint64(id)))
	if uint64(id) == math.MaxUint64 {
		_, upper = g.bounds(tableAttach)
		return lower, upper
	}
	upper = engine.AppendPrefix(binary.BigEndian.AppendUint64(g.table(nil, tableAttach), uint64(id)+1))
	return lower, upper
}

// span returns the range [lower, upper) of Pebble keys that holds all rows of the group.
func (g GroupID) span() (lower, upper []byte) {
	return engine.AppendPrefix(g.table(nil, 0)), engine.AppendPrefix(g.table(nil, 0xff))
}

// checkKey returns an error unless key is a valid Pebble key of the group (see Layout in doc.go).
func (g GroupID) checkKey(key []byte) error {
	// The shortest valid key consists of the group's ID (2 bytes), a table's letter (1 byte), and 0x00.
	if len(key) <= tablePrefixLen || key[0] != byte(g>>8) || key[1] != byte(g) {
		return fmt.Errorf("row %x does not belong to group %d", key, g)
	}
	switch table := key[2]; {
	case table == tableData && !isHeadRow(key):
		prefix, main, sub, err := engine.SplitVersion(key)
		if err != nil || len(prefix) < tablePrefixLen || key[len(prefix)] != 0 || main <= 0 || sub > maxSub ||
			(sub == 0) != (len(key) == len(prefix)+10) {
			return fmt.Errorf("row %x does not encode a key and a revision", key)
		}
	case isKnownTable(table):
		if key[len(key)-1] != 0 {
			return fmt.Errorf("row %x has an unexpected revision suffix", key)
		}
	default:
		return fmt.Errorf("row %x has an unknown key prefix; the sender might be running a newer version", key)
	}
	return nil
}
