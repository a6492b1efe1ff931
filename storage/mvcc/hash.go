package mvcc

import (
	"cmp"
	"context"
	"encoding/binary"
	"hash/crc32"

	"google.golang.org/protobuf/encoding/protowire"
)

// HashKV returns the same checksum as etcd's HashKV (etcd, storage/mvcc/hash.go) for revision rev, or for the current
// revision if rev is 0. It ignores the versions that a compaction has freed, whether or not the scrub has deleted them
// yet.
func (s *Store) HashKV(ctx context.Context, rev int64) (hash uint32, hashRev, compacted int64, err error) {
	if rev <= 0 {
		rev = s.Revision()
	}
	if rev > s.Revision() {
		return 0, 0, 0, ErrFutureRevision
	}
	if err := s.checkCompacted(rev); err != nil {
		return 0, 0, 0, err
	}
	hash, compacted, err = HashKV(ctx, []*Store{s}, rev, 0)
	return hash, rev, compacted, err
}

// HashKV computes etcd's HashKV checksum over several stores. It treats all stores as compacted at one revision,
// maxCompacted. This is the maximum of minCompacted and the stores' own compacted revisions.
//
// REQUIRES: all changes up to rev are applied.
func HashKV(
	ctx context.Context, stores []*Store, rev, minCompacted int64,
) (hash uint32, maxCompacted int64, err error) {
	view, err := openHashView(ctx, stores, rev)
	if err != nil {
		return 0, 0, err
	}
	defer view.close()
	// Open the read views first, and then check the compacted revision. In the opposite order, a compaction could
	// delete versions between the two steps.
	if maxCompacted = maxCompactedRevision(stores, minCompacted); rev < maxCompacted {
		return 0, 0, ErrCompacted
	}
	// As in etcd, a version from before the compaction is hashed only if it is current at rev. etcd makes an exception
	// if no key exists at rev: it then hashes the versions that were current at the compacted revision.
	liveRev := rev
	if live, err := anyLive(ctx, stores, rev); err != nil {
		return 0, 0, err
	} else if !live {
		liveRev = maxCompacted
	}
	hash, err = view.hash(maxCompacted, liveRev)
	return hash, maxCompacted, err
}

// maxCompactedRevision returns the maximum of the given revision and the stores' compacted revisions.
func maxCompactedRevision(stores []*Store, compacted int64) int64 {
	for _, s := range stores {
		compacted = max(compacted, s.Compacted())
	}
	return compacted
}

// anyLive reports whether any key exists at rev.
func anyLive(ctx context.Context, stores []*Store, rev int64) (bool, error) {
	segments := make([]Segment, len(stores))
	for i, s := range stores {
		segments[i].Store = s
	}
	sc, err := ScanSegments(ctx, segments, rev)
	if err != nil {
		return false, err
	}
	ok := sc.Next()
	return ok, cmp.Or(sc.Err(), sc.Close())
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

type hasher struct {
	sum uint32
	// size is how many bytes were hashed.
	size int64
	buf  []byte
}

// newHasher returns a hasher that has already hashed "key", the name of etcd's key bucket. etcd's hash starts the same
// way.
func newHasher() hasher { return hasher{sum: crc32.Checksum([]byte("key"), castagnoli)} }

// addAll looks up and hashes the versions in w, starting at revision first. It skips a version at or below the compacted
// revision, unless the version is still current at revision liveRev.
func (h *hasher) addAll(w *walk, first Revision, compacted, liveRev int64) error {
	for w.next() {
		if w.rev.Compare(first) < 0 {
			continue
		}
		if w.rev.Main <= compacted {
			if isLive, err := w.live(liveRev); err != nil {
				return err
			} else if !isLive {
				continue
			}
		}
		var v Version
		if err := w.read(&v); err != nil {
			return err
		}
		h.add(&v)
	}
	return w.err
}

// add updates the hash with a version as etcd stores it: its revision, and then a KeyValue in protobuf. It encodes the
// fields itself, to avoid copying the value.
func (h *hasher) add(v *Version) {
	b := binary.BigEndian.AppendUint64(h.buf[:0], uint64(v.Rev.Main))
	b = binary.BigEndian.AppendUint64(append(b, '_'), uint64(v.Rev.Sub))
	if v.Tombstone {
		b = append(b, 't')
	}
	field := func(number protowire.Number, kind protowire.Type, n int64) {
		if n != 0 {
			b = protowire.AppendVarint(protowire.AppendTag(b, number, kind), uint64(n))
		}
	}
	field(1, protowire.BytesType, int64(len(v.Key)))
	b = append(b, v.Key...)
	field(2, protowire.VarintType, v.Head.Create)
	field(3, protowire.VarintType, v.Head.Mod)
	field(4, protowire.VarintType, v.Head.Version)
	field(5, protowire.BytesType, int64(len(v.Value)))
	valueAt := len(b)
	field(6, protowire.VarintType, v.Head.Lease)
	for _, part := range [][]byte{b[:valueAt], v.Value, b[valueAt:]} {
		h.sum = crc32.Update(h.sum, castagnoli, part)
	}
	h.buf = b
	h.size += int64(len(b) + len(v.Value))
}
