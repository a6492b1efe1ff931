package sim

import (
	"encoding/binary"
	"hash/crc32"
	"slices"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// HashKV returns etcd's checksum of the key versions up to a revision; 0 means the latest. See also IsHashKV.
func (m *Model) HashKV(revision int64) (uint32, error) { return m.hashKV(revision, m.compacted) }

// IsHashKV reports whether etcd's HashKV could return hash for the given revision.
func (m *Model) IsHashKV(revision int64, hash uint32) bool {
	if revision <= 0 {
		revision = m.revision
	}
	before := []int64{m.compacted}
	// At the compacted revision, etcd may return a hash that it saved while compacting. That hash depends on the
	// previous compacted revision, so try every past one.
	if revision == m.compacted {
		before = m.compactions
	}
	return slices.ContainsFunc(before, func(compacted int64) bool {
		had, err := m.hashKV(revision, compacted)
		return err == nil && had == hash
	})
}

func (m *Model) hashKV(revision, compacted int64) (uint32, error) {
	switch {
	case revision > m.revision:
		return 0, mvcc.ErrFutureRevision
	case revision > 0 && revision < m.compacted:
		return 0, mvcc.ErrCompacted
	case revision <= 0:
		revision = m.revision
	}
	// A compacted change is hashed only if it is still its key's current version at anchorRev.
	anchorRev := revision
	// A quirk of etcd: if no key exists at the requested revision, it hashes everything that the compaction has left.
	if len(m.live([]byte{0}, []byte{0}, revision)) == 0 {
		anchorRev = compacted
	}
	row := []byte("key") // The name of etcd's bucket.
	sum := crc32.Checksum(row, crc32.MakeTable(crc32.Castagnoli))
	for _, c := range m.history {
		at := c.kv.ModRevision
		// Skip the changes after the requested revision, and the compacted changes that are not current at anchorRev.
		if at > revision || at <= compacted && m.at(string(c.kv.Key), anchorRev) != c.kv {
			continue
		}
		row = binary.BigEndian.AppendUint64(row[:0], uint64(at))
		row = append(row, '_')
		row = binary.BigEndian.AppendUint64(row, uint64(c.sub))
		kv := c.kv
		if c.deleted {
			row = append(row, 't')
			kv = &mvccpb.KeyValue{Key: kv.Key}
		}
		row, _ = proto.MarshalOptions{Deterministic: true}.MarshalAppend(row, kv)
		sum = crc32.Update(sum, crc32.MakeTable(crc32.Castagnoli), row)
	}
	return sum, nil
}
