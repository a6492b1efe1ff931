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

// IsHashKV reports whether hash is a valid answer to HashKV at the given revision. In etcd, more than one answer can be
// valid.
func (m *Model) IsHashKV(revision int64, hash uint32) bool {
	if revision <= 0 {
		revision = m.revision
	}
	before := []int64{m.compacted}
	// At exactly the compacted revision, etcd may return a hash that it cached while compacting. That hash depends on
	// the revision of the previous finished compaction. etcd can skip compactions, so try the revisions of all
	// compactions.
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
	// Of the versions at or below the compacted revision, etcd hashes at most one per key: the version that a read at
	// anchorRev sees.
	anchorRev := revision
	// Imitate a quirk of etcd: if the store is empty at the requested revision, etcd hashes the versions that were
	// current at the compacted revision instead.
	if len(m.live([]byte{0}, []byte{0}, revision)) == 0 {
		anchorRev = compacted
	}
	row := []byte("key") // The name of etcd's bucket.
	sum := crc32.Checksum(row, crc32.MakeTable(crc32.Castagnoli))
	for _, c := range m.history {
		at := c.kv.ModRevision
		// Skip changes after the requested revision. Also skip compacted changes, except for the one version per key
		// that etcd hashes.
		if at > revision || (at <= compacted && m.at(string(c.kv.Key), anchorRev) != c.kv) {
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
