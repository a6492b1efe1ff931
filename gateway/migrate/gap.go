package migrate

import (
	"context"
	"fmt"
	"hash/crc32"
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/snapshot"
)

// minDeletions is the default number of keys to delete at each revision of a [gap]. If the gap has too few revisions,
// each revision deletes more keys.
const minDeletions = 1000

// A keyVersion identifies a version of a key.
type keyVersion struct {
	revision int64
	checksum uint32
}

func versionOf(revision int64, value []byte) keyVersion {
	return keyVersion{revision, crc32.ChecksumIEEE(value)}
}

// A gap is a range of revisions that the source compacted before the destination received them.
//
// The migration fills a gap from a new snapshot of the source. But the snapshot has no record of the deletions in the
// gap. So the migration looks for keys that the destination has and the snapshot lacks, and deletes them at revisions
// inside the gap. The exact revisions do not matter, because the destination later compacts the whole gap.
//
// Invariant: all these deletions are sent before any revision after the gap. A restarted migration relies on this,
// because it never looks back for missing deletions.
type gap struct {
	batch *batch
	// snapshotKeys holds the keys that the source had at its compacted revision. The destination must delete all other
	// keys. The map is nil if the gap is empty, and once the list of keys to delete is final.
	snapshotKeys map[string]keyVersion
	// toDelete lists the keys that remain to be deleted at the destination. They are deleted in chunks of perRevision
	// keys, one chunk per revision.
	toDelete    []string
	perRevision int
	// nextRev is the destination's revision at which the next keys in toDelete will be deleted.
	nextRev int64
	// end is the revision at which the gap ends, which is the source's compacted revision.
	end int64
}

// findGap returns the range of revisions that the source compacted before the destination received them. The range may
// be empty. The result also lists the keys that the destination must delete, because the source's snapshot no longer
// has them. It returns errRestored if the snapshot does not continue the destination's data. It changes nothing.
//
// isProven is set if the source is known to continue that data.
func (m *migration) findGap(ctx context.Context, file *snapshot.File, compacted int64, isProven bool) (*gap, error) {
	before, err := m.dst.head(ctx)
	if err != nil {
		return nil, fmt.Errorf("destination: %w", err)
	}
	at := before.Revision
	g := &gap{nextRev: at + 1, end: compacted}
	if at == mvcc.FirstRevision || !m.isResuming || (isProven && compacted <= at) {
		return g, nil
	}
	dstKeys, err := m.dst.keys(ctx, true)
	if err != nil {
		return nil, fmt.Errorf("destination: %w", err)
	}
	snapshotKeys := map[string]keyVersion{}
	last, err := file.Versions(ctx, func(v *mvcc.Version) error {
		if v.Tombstone && v.Rev.Main <= at {
			delete(snapshotKeys, string(v.Key))
		} else if v.Rev.Main <= max(at, compacted) {
			snapshotKeys[string(v.Key)] = versionOf(v.Rev.Main, v.Value)
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	now, err := m.dst.head(ctx)
	switch {
	case err != nil:
		return nil, fmt.Errorf("destination: %w", err)
	case now.Revision != at:
		return nil, errOtherWriter
	case max(last, compacted) < at && m.src != nil && !m.src.runsPebbledash:
		return nil, errOldSnapshot
	}
	for key, v := range snapshotKeys {
		if v.revision <= at && v != dstKeys[key] {
			return nil, fmt.Errorf("the destination is missing a write to key %q at source revision %d: %w", key, v.revision, errRestored)
		}
	}
	if at < compacted {
		g.snapshotKeys = snapshotKeys
		g.plan(dstKeys)
	} else if len(dstKeys) != len(snapshotKeys) {
		return nil, fmt.Errorf("the source had other keys at revision %d than the destination: %w", at, errRestored)
	}
	return g, nil
}

const errOtherWriter = transientError("another migration is writing to the destination")

// begin makes the gap send its deletions through b.
func (g *gap) begin(b *batch) error {
	g.batch = b
	if g.snapshotKeys == nil {
		return nil
	}
	if b.lastAcked != g.nextRev-1 {
		return errOtherWriter
	}
	b.gapEnd = g.end
	return nil
}

// plan schedules the deletion of the keys that the destination has but the snapshot lacks.
func (g *gap) plan(dstKeys map[string]keyVersion) {
	g.toDelete = nil
	for key := range dstKeys {
		if _, ok := g.snapshotKeys[key]; !ok {
			g.toDelete = append(g.toDelete, key)
		}
	}
	slices.Sort(g.toDelete)
	// Try to fit all deletions into the revisions below g.end, so that the compaction at g.end drops their tombstones.
	// The source no longer has these tombstones. If the destination kept any, the clusters' hashes would differ.
	g.perRevision = max(minDeletions, int(int64(len(g.toDelete))/max(g.end-g.nextRev, 1))+1)
}

// advance prepares the batch for the given revision, by adding all deletions that are scheduled for earlier revisions.
// Call it before adding a revision's changes, so that the batch stays in revision order.
func (g *gap) advance(ctx context.Context, revision int64) error {
	if last := g.end - 1; g.snapshotKeys != nil && revision >= last && g.batch.lastAdded < last {
		if err := g.replan(ctx, last); err != nil {
			return err
		}
	}
	return g.deleteBefore(revision)
}

// replan checks which keys remain to be deleted at the destination. It schedules their deletion for the given revision.
//
// The check is needed because the destination may have ignored some of our deletions. The destination ignores revisions
// that it already has, and an earlier or concurrent attempt may have written the revisions that we chose.
func (g *gap) replan(ctx context.Context, revision int64) error {
	err := g.deleteBefore(revision)
	if err == nil && g.batch.lastAdded < revision-1 {
		err = g.batch.startRevision(revision - 1)
	}
	if err == nil {
		err = g.batch.drain()
	}
	if err != nil {
		return err
	}
	dstKeys, err := g.batch.m.dst.keys(ctx, false)
	if err != nil {
		return fmt.Errorf("destination: %w", err)
	}
	g.nextRev = revision
	g.plan(dstKeys)
	g.snapshotKeys = nil
	return nil
}

// deleteBefore adds pending deletions to the batch, at revisions below the given one. Each revision deletes at most
// g.perRevision keys.
func (g *gap) deleteBefore(revision int64) error {
	for ; len(g.toDelete) > 0 && g.nextRev < revision; g.nextRev++ {
		n := min(g.perRevision, len(g.toDelete))
		for _, key := range g.toDelete[:n] {
			kv := &mvccpb.KeyValue{Key: []byte(key)}
			if err := g.batch.add(g.nextRev, g.batch.nextSub(g.nextRev), kv, true, time.Time{}); err != nil {
				return err
			}
		}
		g.toDelete = g.toDelete[n:]
	}
	return nil
}
