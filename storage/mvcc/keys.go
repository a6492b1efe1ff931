package mvcc

import (
	"encoding/binary"
	"fmt"
	"iter"
	"math"
	"math/bits"

	"go.etcd.io/etcd/api/v3/mvccpb"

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

const (
	tablePrefixLen = 3
	revsPrefixLen  = tablePrefixLen + 12
)

// GroupID identifies a group in engine keys. Part of the file format.
type GroupID uint16

// CoreGroup owns every key that no route matches.
const CoreGroup GroupID = 1

// GroupSet is a set of groups, stored as a bit mask. Bit n stands for the group with ID n.
type GroupSet uint64

// OnlyCore is the set that contains only core.
const OnlyCore GroupSet = 1 << CoreGroup

// With returns the set with g in it.
func (s GroupSet) With(g GroupID) GroupSet { return s | 1<<g }

// Without returns the set without g.
func (s GroupSet) Without(g GroupID) GroupSet { return s &^ (1 << g) }

// Has reports whether g is in the set.
func (s GroupSet) Has(g GroupID) bool { return s>>g&1 == 1 }

// All returns the groups in the order of their ids.
func (s GroupSet) All() iter.Seq[GroupID] {
	return func(yield func(GroupID) bool) {
		for ; s != 0; s &= s - 1 {
			if !yield(GroupID(bits.TrailingZeros64(uint64(s)))) {
				return
			}
		}
	}
}

// Only returns the only group in the set. ok is false unless the set contains exactly one group.
func (s GroupSet) Only() (g GroupID, ok bool) {
	return GroupID(bits.TrailingZeros64(uint64(s))), s != 0 && s&(s-1) == 0
}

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

// dataSeek returns the Pebble key to pass to SeekGE in order to read key as of the given main revision.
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

func (g GroupID) memberKey(dst []byte, id uint64) []byte {
	return engine.AppendPrefix(binary.BigEndian.AppendUint64(g.table(dst, tableMember), id))
}

func (g GroupID) joinKey(dst []byte, id int64, joined GroupID) []byte {
	dst = binary.BigEndian.AppendUint64(g.table(dst, tableJoin), uint64(id))
	return engine.AppendPrefix(binary.BigEndian.AppendUint16(dst, uint16(joined)))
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

// attachBounds returns the iterator bounds for one lease's attachments ('a' rows), which list the keys of that lease.
func (g GroupID) attachBounds(id int64) (lower, upper []byte) {
	lower = engine.AppendPrefix(binary.BigEndian.AppendUint64(g.table(nil, tableAttach), uint64(id)))
	if uint64(id) == math.MaxUint64 {
		_, upper = g.bounds(tableAttach)
		return lower, upper
	}
	upper = engine.AppendPrefix(binary.BigEndian.AppendUint64(g.table(nil, tableAttach), uint64(id)+1))
	return lower, upper
}

// Head is the metadata of a version.
type Head struct {
	// Mod, Create, Version and Lease have the meaning that they have in etcd.
	Mod, Create, Version, Lease int64
}

// appendRecord encodes a version of a key as a row of tableData. The encoding is never empty, because an empty row is a
// tombstone.
func appendRecord(dst []byte, h Head, value []byte) []byte {
	dst = binary.AppendUvarint(dst, uint64(h.Create))
	dst = binary.AppendUvarint(dst, uint64(h.Version))
	dst = binary.AppendUvarint(dst, uint64(h.Lease))
	return append(dst, value...)
}

// splitRecord decodes rec, a stored version of a key, into its metadata and value. The returned value shares memory
// with rec. Do not call it for a tombstone.
func splitRecord(rec []byte, mod int64) (h Head, value []byte, err error) {
	h.Mod = mod
	value = rec
	for _, field := range []*int64{&h.Create, &h.Version, &h.Lease} {
		v, n := binary.Uvarint(value)
		if n <= 0 {
			return Head{}, nil, fmt.Errorf("mvcc: malformed key-value record (%d bytes) at revision %d", len(rec), mod)
		}
		*field, value = int64(v), value[n:]
	}
	return h, value, nil
}

// keyValue builds a KeyValue that aliases key and value.
func (h Head) keyValue(key, value []byte) *mvccpb.KeyValue {
	kv := new(mvccpb.KeyValue)
	h.setKeyValue(kv, key, value)
	return kv
}

func (h Head) setKeyValue(kv *mvccpb.KeyValue, key, value []byte) {
	kv.Key, kv.Value = key, value
	kv.CreateRevision, kv.ModRevision, kv.Version, kv.Lease = h.Create, h.Mod, h.Version, h.Lease
}
