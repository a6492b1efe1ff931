package migrate

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"golang.org/x/sync/errgroup"

	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/snapshot"
)

// errCompactedDuringCompare means that the two hashes cover different revisions and cannot be compared.
const errCompactedDuringCompare = transientError("the source was compacted during the comparison")

// compareKeys checks that both clusters have the same HashKV at the given revision. The clusters must have the same
// compacted revision.
func (m *migration) compareKeys(ctx context.Context, revision int64) (hash uint32, compacted int64, err error) {
	if err := m.followLeasesAndCompactions(ctx); err != nil {
		return 0, 0, err
	}
	got, want, err := m.hashBoth(ctx, revision, m.compacted)
	if err != nil {
		return 0, 0, err
	}
	if got.Hash != want.Hash {
		return 0, 0, fmt.Errorf("the destination differs from the source at revision %d (compact revision %d): "+
			"got hash %x, want %x; do not switch clients to the destination; "+
			"delete the destination's data and start the migration again",
			revision, m.compacted, got.Hash, want.Hash)
	}
	return got.Hash, max(got.CompactRevision, 0), nil
}

// hashBoth returns the destination's and the source's HashKV. It may run beside [migration.follow].
func (m *migration) hashBoth(ctx context.Context, revision, compacted int64) (got, want *pb.HashKVResponse, err error) {
	if got, want, err = m.hashAfterPurge(ctx, revision); got != nil || err != nil {
		return got, want, err
	}
	group, hashCtx := errgroup.WithContext(ctx)
	group.Go(func() (err error) {
		if want, err = m.src.hash(hashCtx, revision, compacted); err != nil {
			return fmt.Errorf("source: %w", err)
		}
		return nil
	})
	group.Go(func() (err error) {
		if got, err = m.dst.hash(hashCtx, revision, compacted); err != nil {
			return fmt.Errorf("destination: %w", err)
		}
		return nil
	})
	if err := group.Wait(); err != nil {
		return nil, nil, err
	}
	if !sameCompaction(got.CompactRevision, want.CompactRevision) {
		return nil, nil, errCompactedDuringCompare
	}
	if got.Hash != want.Hash && !m.src.runsPebbledash {
		// The hashes can differ although all keys are equal. Restoring etcd with --bump-revision adds a dummy record,
		// which etcd hashes but the migration does not copy. So compute the source's hash again from a snapshot,
		// without that record.
		want.Hash, err = m.hashSnapshot(ctx, revision, got.CompactRevision)
	}
	return got, want, err
}

// sameCompaction reports whether two compacted revisions are equal. A revision <= 1 means that nothing is compacted.
func sameCompaction(a, b int64) bool { return max(a, 1) == max(b, 1) }

// hashSnapshot downloads a snapshot of the source cluster, and computes HashKV from that file.
func (m *migration) hashSnapshot(ctx context.Context, revision, compacted int64) (uint32, error) {
	return readSnapshot(ctx, m, m.cfg.Report, func(file *snapshot.File) (uint32, error) {
		now, _, err := file.Compacted()
		if err != nil {
			return 0, err
		}
		if !sameCompaction(now, compacted) {
			return 0, errCompactedDuringCompare
		}
		hash, last, err := file.HashKV(ctx, revision, compacted)
		if err == nil && max(last, now, mvcc.FirstRevision) < revision {
			return 0, errOldSnapshot
		}
		return hash, err
	})
}

// hash returns the hash of the cluster's stored versions up to the given revision.
func (c *cluster) hash(ctx context.Context, revision, compacted int64) (r *pb.HashKVResponse, err error) {
	// NB: never pass the compacted revision to HashKV. HashKV would return a hash from before the compaction, and that
	// hash can differ between the clusters. So if revision <= compacted, ask for the hash of the current state. The
	// result is usable only if the cluster is still at the requested revision.
	switch {
	case revision > compacted:
		r, err = c.maintenance.HashKV(ctx, &pb.HashKVRequest{Revision: revision})
	case c.runsPebbledash:
		var all *pb.HashResponse
		all, err = c.maintenance.Hash(ctx, &pb.HashRequest{})
		r = &pb.HashKVResponse{Header: all.GetHeader(), Hash: all.GetHash(), CompactRevision: compacted}
	default:
		r, err = c.maintenance.HashKV(ctx, &pb.HashKVRequest{})
	}
	if isCompacted(err) || (err == nil && revision <= compacted && r.Header.GetRevision() != revision) {
		return nil, errCompactedDuringCompare
	}
	return r, err
}

var errOtherTTL = errors.New("the leases differ")

// compareLeases checks that the destination has every lease of the source, and returns the source's lease count. With
// mayLack, it only compares the TTLs of those that both have.
func (m *migration) compareLeases(ctx context.Context, mayLack bool) (int, error) {
	// Ignore leases that only the destination has. They have just ended at the source, and will end at the
	// destination too.
	leases, err := m.src.leases(ctx)
	if err != nil {
		return 0, fmt.Errorf("source: %w", err)
	}
	ids := slices.Collect(maps.Keys(leases))
	// Read the destination's TTLs before the source's. Otherwise a lease that expires between the two reads would look
	// as if it had never been copied.
	dstTTLs, err := m.dst.ttls(ctx, ids)
	if err != nil {
		return 0, fmt.Errorf("destination: %w", err)
	}
	srcTTLs, err := m.src.ttls(ctx, ids)
	if err != nil {
		return 0, fmt.Errorf("source: %w", err)
	}
	for i, id := range ids {
		if srcTTLs[i] > 0 && srcTTLs[i] != dstTTLs[i] && (dstTTLs[i] > 0 || !mayLack) {
			return len(ids), fmt.Errorf("%w: lease %x was granted for %d s at the source, but for %d s at the destination", errOtherTTL, id, srcTTLs[i], dstTTLs[i])
		}
	}
	return len(ids), nil
}
