package mvcc

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/pebbledash/pebbledash/storage/engine"
)

// Replay applies the changes from incremental backups on top of a full backup. It is not safe for concurrent use.
//
// The caller must run [Adopt] twice: first on the full backup, and again on the result after [Replay.Finish].
type Replay struct {
	// rows is the batching writer for the replayed versions. It also counts their bytes, to keep each group's size up
	// to date.
	rows      *Restore
	revision  int64
	compacted int64
}

// NewReplay prepares to apply incremental backups to db. The groups in db must be at the given revision.
func NewReplay(db *engine.DB, groups []GroupID, groupOf func(key []byte) GroupID, revision int64) *Replay {
	r := &Replay{rows: NewRestore(db, groups, groupOf), revision: revision}
	r.rows.last = Revision{Main: revision, Sub: maxSub}
	return r
}

// Version adds v. Versions must be added in strictly ascending order of revision.
func (r *Replay) Version(v *Version) error {
	if err := r.rows.Version(v); err != nil {
		return err
	}
	r.revision = v.Rev.Main
	return nil
}

// Moment records that revision m.Revision was made at m.Time.
func (r *Replay) Moment(m Moment) error {
	row := binary.BigEndian.AppendUint64(nil, uint64(m.Time.UnixMilli()))
	// Store the time in every group, because we do not know which groups changed at this revision.
	for _, g := range r.rows.groups {
		if err := r.rows.set(g.timeKey(nil, m.Revision), row); err != nil {
			return err
		}
	}
	return nil
}

// Retain deletes all versions except those that the caller lists. Successive calls of nextKept must return the
// revisions of the versions to keep, in ascending order.
func (r *Replay) Retain(ctx context.Context, nextKept func() (Revision, bool, error)) error {
	stores, err := r.stores()
	if err != nil {
		return err
	}
	w, err := newWalk(ctx, stores, Span{}, 0, r.revision)
	if err != nil {
		return err
	}
	defer w.close()
	keptRev, more, err := nextKept()
	for err == nil && w.next() {
		for more && err == nil && keptRev.Compare(w.rev) < 0 {
			keptRev, more, err = nextKept()
		}
		if err == nil && (!more || keptRev != w.rev) {
			err = r.remove(w)
		}
	}
	return errors.Join(err, w.err)
}

// remove deletes the version at which w is positioned.
func (r *Replay) remove(w *walk) error {
	rec, err := w.record()
	if err != nil {
		return err
	}
	g := w.cur.store.group
	r.rows.written[g] -= versionBytes(w.key, len(rec))
	if err := r.rows.delete(g.dataKey(nil, w.key, w.rev)); err != nil {
		return err
	}
	if err := r.rows.delete(g.revsKey(nil, w.rev)); err != nil {
		return err
	}
	return r.rows.delete(g.headKey(nil, w.key)) // If the key has a newer version, AddHeadRows brings its head row back.
}

// replayScrubRows is how many rows Compact deletes in one batch.
const replayScrubRows = 1000

// Compact deletes the versions that a compaction at rev frees. This keeps a long replay from using more space
// than the original store.
// REQUIRES: all changes up to rev have been added.
func (r *Replay) Compact(ctx context.Context, rev int64) error {
	if rev <= r.compacted {
		return nil
	}
	r.compacted = rev
	r.revision = max(r.revision, rev)
	stores, err := r.stores()
	if err != nil {
		return err
	}
	for _, s := range stores {
		s.Compact(rev)
		if err := s.Scrub(replayScrubRows, func() bool { return ctx.Err() == nil }); err != nil {
			return err
		}
	}
	return ctx.Err()
}

// stores commits the pending rows, and then opens the Store of each group.
func (r *Replay) stores() (stores []*Store, err error) {
	db := r.rows.db
	if err := r.rows.commit(); err != nil {
		return nil, fmt.Errorf("mvcc: cannot write the replayed changes: %w", err)
	}
	for _, g := range r.rows.groups {
		s, err := Open(db, g)
		if err != nil {
			return nil, err
		}
		applied := Applied{Revision: r.revision, Written: s.applied.Written + r.rows.written[g]}
		if err := db.Set(g.metaKey(metaApplied), applied.encode(), engine.NoSync); err != nil {
			return nil, fmt.Errorf("mvcc: cannot record the revision of the replayed changes: %w", err)
		}
		delete(r.rows.written, g)
		if s, err = Open(db, g); err != nil {
			return nil, err
		}
		stores = append(stores, s)
	}
	return stores, nil
}

// Table holds one table of records: cluster data other than client keys, such as users or alarms.
type Table struct {
	Name    string
	Version int64
	Rows    []RecordWrite
}

// Replace replaces all leases, and the given tables of records. Other tables stay: an older release may have left them out.
func (r *Replay) Replace(leases []Lease, tables []Table) error {
	for _, table := range []byte{tableLease, tableJoin} {
		lower, upper := CoreGroup.bounds(table)
		if err := r.rows.batch.DeleteRange(lower, upper, nil); err != nil {
			return err
		}
	}
	for _, l := range leases {
		if err := r.rows.Lease(l.ID, l.TTL, l.Remaining); err != nil {
			return err
		}
	}
	for _, t := range tables {
		if err := r.rows.batch.DeleteRange(CoreGroup.recordKey(nil, t.Name, ""), CoreGroup.recordsEnd(t.Name), nil); err != nil {
			return err
		}
		if err := r.rows.Records(t.Name, t.Rows); err != nil {
			return err
		}
		if err := r.rows.set(CoreGroup.recordKey(nil, t.Name, ""), encodeRevision(t.Version)); err != nil {
			return err
		}
	}
	return nil
}

// Finish completes the replay, and removes stale rows from the lease index. If a key refers to a lease that the
// restored data lacks, Finish recreates the lease from fallbackLeases.
func (r *Replay) Finish(ctx context.Context, fallbackLeases []Lease) error {
	stores, err := r.stores()
	if err != nil {
		return err
	}
	candidates := map[int64]Lease{}
	for _, l := range fallbackLeases {
		candidates[l.ID] = l
	}
	for _, s := range stores {
		err := r.rows.pruneLeaseIndex(ctx, s, func(id int64) error {
			l, ok := candidates[id]
			if !ok {
				return nil
			}
			delete(candidates, id)
			if exists, err := hasLease(s.db, id); err != nil || exists {
				return err
			}
			return r.rows.Lease(l.ID, l.TTL, l.Remaining)
		})
		if err != nil {
			return err
		}
	}
	return r.rows.commit()
}

// Drop releases the replay's resources, whether or not it has finished.
func (r *Replay) Drop() { r.rows.Drop() }
