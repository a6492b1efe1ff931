package migrate

import (
	"context"
	"fmt"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/snapshot"
)

const (
	// keysPerPage is how many keys of the destination are listed at once.
	keysPerPage = 1000
	// minDeletions is the lower bound of gap.perRevision, the number of keys to delete in each revision of a [gap].
	minDeletions = 1000
)

// A gap is a range of revisions that the source compacted before the destination received them.
//
// A snapshot does not record which keys were deleted during the gap. So the migration deletes the keys that only the
// destination has, in the gap's first revisions. It then compacts the destination at gap.end, which drops these
// tombstones and leaves both clusters with the same versions.
//
// Invariant: all deletions are added before any revision above gap.end, so that an interrupted migration still sees the
// gap when it resumes.
type gap struct {
	batch *batch
	// snapshotKeys maps the snapshot's keys to their mod revisions at the end of the gap. It is nil after replan.
	snapshotKeys map[string]int64
	// toDelete lists the keys that still have to be deleted. Each revision deletes up to perRevision of them.
	toDelete    []string
	perRevision int
	// nextRev is the destination's revision at which the next keys in toDelete will be deleted.
	nextRev int64
	// end is the revision at which the gap ends, which is the source's compacted revision.
	end int64
}

// findGap returns the [gap] between the destination and the snapshot, with its deletions planned. It may be empty.
func (m *mirror) findGap(ctx context.Context, file *snapshot.File, compacted int64) (*gap, error) {
	at := m.batch.lastAcked
	g := &gap{batch: m.batch, nextRev: at + 1, end: compacted}
	if at == mvcc.FirstRevision || at >= compacted {
		return g, nil
	}
	have, err := m.dst.keys(ctx)
	if err != nil {
		return nil, fmt.Errorf("destination: %w", err)
	}
	g.snapshotKeys = map[string]int64{}
	_, err = file.Versions(ctx, func(v *mvcc.Version) error {
		if v.Tombstone && v.Rev.Main <= at {
			delete(g.snapshotKeys, string(v.Key))
		} else if v.Rev.Main <= compacted {
			g.snapshotKeys[string(v.Key)] = v.Rev.Main
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	now, err := m.dst.head(ctx)
	if err != nil {
		return nil, fmt.Errorf("destination: %w", err)
	}
	if now.Revision != at {
		return nil, transientError("another migration is writing to the destination")
	}
	for key, revision := range g.snapshotKeys {
		if revision <= at && revision != have[key] {
			return nil, fmt.Errorf("the destination is missing a write to key %q at source revision %d: %w",
				key, revision, errRestored)
		}
	}
	m.batch.gapEnd = compacted
	g.plan(have)
	return g, nil
}

// plan schedules the deletion of the keys that the destination has but the snapshot lacks.
func (g *gap) plan(have map[string]int64) {
	g.toDelete = nil
	for key := range have {
		if _, ok := g.snapshotKeys[key]; !ok {
			g.toDelete = append(g.toDelete, key)
		}
	}
	slices.Sort(g.toDelete)
	// Try to fit all deletions below g.end. The compaction at g.end then drops their tombstones, which the source
	// lacks.
	g.perRevision = max(minDeletions, int(int64(len(g.toDelete))/max(g.end-g.nextRev, 1))+1)
}

// advance adds to the batch the deletions planned for revisions below the given one. Call it before adding that
// revision's changes.
func (g *gap) advance(ctx context.Context, revision int64) error {
	if last := g.end - 1; g.snapshotKeys != nil && revision >= last && g.batch.lastAdded < last {
		if err := g.replan(ctx, last); err != nil {
			return err
		}
	}
	return g.deleteBefore(ctx, revision)
}

// replan plans the remaining deletions anew, from the given revision on. Some deletions may have been lost, because the
// destination skips revisions that a delayed batch or a second migration has already written.
func (g *gap) replan(ctx context.Context, revision int64) error {
	err := g.deleteBefore(ctx, revision)
	if err == nil && g.batch.lastAdded < revision-1 {
		err = g.batch.startRevision(ctx, revision-1)
	}
	if err == nil {
		err = g.batch.drain(ctx)
	}
	if err != nil {
		return err
	}
	have, err := g.batch.m.dst.keys(ctx)
	if err != nil {
		return fmt.Errorf("destination: %w", err)
	}
	g.nextRev = revision
	g.plan(have)
	g.snapshotKeys = nil
	return nil
}

// deleteBefore adds planned deletions to the batch, and stops before the given revision.
func (g *gap) deleteBefore(ctx context.Context, revision int64) error {
	for ; len(g.toDelete) > 0 && g.nextRev < revision; g.nextRev++ {
		n := min(g.perRevision, len(g.toDelete))
		for _, key := range g.toDelete[:n] {
			kv := &mvccpb.KeyValue{Key: []byte(key)}
			if err := g.batch.add(ctx, g.nextRev, g.batch.nextSub(g.nextRev), kv, true, time.Time{}); err != nil {
				return err
			}
		}
		g.toDelete = g.toDelete[n:]
	}
	return nil
}

// keys lists all keys of the cluster, each with its mod revision.
func (c *cluster) keys(ctx context.Context) (map[string]int64, error) {
	keys := map[string]int64{}
	for from := []byte{0}; ; {
		r, err := c.kv.Range(ctx, &pb.RangeRequest{Key: from, RangeEnd: []byte{0}, KeysOnly: true, Limit: keysPerPage})
		if err != nil {
			return nil, err
		}
		for _, kv := range r.Kvs {
			keys[string(kv.Key)] = kv.ModRevision
		}
		if !r.More || len(r.Kvs) == 0 {
			return keys, nil
		}
		from = slices.Concat(r.Kvs[len(r.Kvs)-1].Key, []byte{0})
	}
}
