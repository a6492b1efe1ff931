package migrate

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"hash/fnv"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// A restored source may keep its cluster ID, and pass the destination's revision again before the migration sees it. So a
// migration that resumes compares what both have: here if it resumes from a watch, and in findGap if from a snapshot.

// overlapRevisions is how many of the destination's last revisions are compared with the source's. After a restore the
// source has other changes at the last of them, or else has repeated them all.
const overlapRevisions = 16

// errUnproven means that only a snapshot can show whether the source continues the destination's data.
const errUnproven = transientError("the source has compacted the destination's last revision")

// A keyVersion identifies a version of a key.
type keyVersion struct {
	revision int64
	checksum uint32
}

func versionOf(revision int64, value []byte) keyVersion {
	return keyVersion{revision, crc32.ChecksumIEEE(value)}
}

// checkContinuity returns errRestored unless the source has had the destination's last changes.
func (m *migration) checkContinuity(ctx context.Context) error {
	last := m.batch.lastAcked
	compacted, err := m.src.compacted(ctx, m.compacted)
	if err != nil {
		return fmt.Errorf("source: %w", err)
	}
	m.compacted = max(m.compacted, compacted)
	isEqual := false
	if first := max(last-overlapRevisions, mvcc.FirstRevision) + 1; first > max(m.compacted, m.sentCompacted) {
		isEqual, err = m.compareEvents(ctx, first, last)
	} else {
		isEqual, err = m.compareHashes(ctx, last)
	}
	if err == nil && !isEqual {
		err = fmt.Errorf("the source has other changes up to revision %d than the destination: %w", last, errRestored)
	}
	return err
}

// compareEvents reports whether both clusters have the same changes in a range of revisions.
func (m *migration) compareEvents(ctx context.Context, first, last int64) (bool, error) {
	sum := func(c *cluster) (uint64, error) {
		h := fnv.New64a()
		err := m.eachEvent(ctx, c, &pb.WatchCreateRequest{StartRevision: first}, last, func(e *mvccpb.Event) error {
			if kv := e.Kv; kv.ModRevision <= last {
				_, _ = fmt.Fprintf(h, "%v %q %d %d %v\n", e.Type, kv.Key, kv.Version, kv.Lease, versionOf(kv.ModRevision, kv.Value))
			}
			return nil
		})
		return h.Sum64(), err
	}
	want, err := sum(m.src)
	if err != nil {
		return false, fmt.Errorf("source: %w", err)
	}
	got, err := sum(m.dst)
	if err != nil {
		return false, fmt.Errorf("destination: %w", err)
	}
	return got == want, nil
}

// compareHashes is like compareEvents for revisions that the source has compacted. It costs the source a scan of its data.
func (m *migration) compareHashes(ctx context.Context, revision int64) (bool, error) {
	if revision <= m.compacted && revision != m.head {
		return false, errUnproven
	}
	m.forwardCompaction()
	if err := m.batch.drain(); err != nil {
		return false, err
	}
	got, want, err := m.hashBoth(ctx, revision, m.compacted)
	if errors.Is(err, errCompactedDuringCompare) {
		return false, errUnproven
	}
	return got.GetHash() == want.GetHash(), err
}
