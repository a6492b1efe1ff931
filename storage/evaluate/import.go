package evaluate

import (
	"context"
	"errors"
	"fmt"

	"github.com/pebbledash/pebbledash/storage/lease"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

var (
	// ErrMigrating is returned for a write during a migration from another cluster.
	ErrMigrating = errors.New("evaluate: writes are refused during a migration from another cluster")
	// ErrNotMigrating is returned for an Import while no migration is running.
	ErrNotMigrating = errors.New("evaluate: no migration is running")
	// ErrImportGap means that an Import does not continue from the current revision: some changes of the
	// source cluster are missing.
	ErrImportGap = errors.New("evaluate: the migration request would skip changes of the source cluster")
)

// Import is a request that copies changes from the source cluster during a migration. The changes keep their original
// revisions. It is safe to resend a revision: the request skips revisions that this cluster already has.
//
// The request is atomic. Its fields are applied in this order: Grants, Revisions, Revokes, Compact.
type Import struct {
	// After is the revision of the source cluster's last change before Revisions[0].
	After int64
	// Grants lists the leases to create. A lease that already exists gets the new TTL.
	Grants []LeaseGrant
	// Revisions lists the source's revisions, in increasing order.
	Revisions []ImportedRevision
	// Revokes lists the leases to revoke because they have ended in the source cluster. A lease is skipped if it has
	// keys in this cluster. Those keys must stay until their deletions are copied from the source, so that the
	// revisions match.
	Revokes []int64
	// Compact is the source's compacted revision; 0 for none.
	Compact int64
}

// RaiseTo returns the request that raises the revision to the given one, and compacts it.
func RaiseTo(revision int64) *Import {
	return &Import{After: mvcc.FirstRevision, Revisions: []ImportedRevision{{Revision: revision}}, Compact: revision}
}

// isBareRaise reports whether m only raises the revision. Such a request needs no migration.
func (m *Import) isBareRaise() bool {
	return m.After == mvcc.FirstRevision && len(m.Revisions) == 1 && len(m.Revisions[0].Changes)+len(m.Grants)+len(m.Revokes) == 0 && m.Compact == 0
}

// ImportedRevision is one revision of the source cluster. If it has no changes, it only advances this cluster's revision.
type ImportedRevision struct {
	Revision int64
	Changes  []ImportedChange
}

// ImportedChange is one version of a key, or its deletion.
type ImportedChange struct {
	// Sub is the change's sub-revision. Changes with lower sub-revisions may be missing, if the source has
	// compacted them.
	Sub                    int64
	Key, Value             []byte
	Create, Version, Lease int64
	Deleted                bool
}

// maxImportedSub is the greatest valid sub-revision.
const maxImportedSub = 1<<32 - 2

// Check returns an error if m is malformed. It does not look at any stored data.
func (m *Import) Check() error {
	if m.After < mvcc.FirstRevision {
		return fmt.Errorf("evaluate: the migration request has the invalid base revision %d", m.After)
	}
	for _, g := range m.Grants {
		if g.ID == 0 || g.TTL <= 0 || g.TTL > lease.MaxTTL {
			return fmt.Errorf("evaluate: a migrated lease has an invalid ID or TTL (ID %x, TTL %d s)", g.ID, g.TTL)
		}
	}
	last := m.After
	for _, rev := range m.Revisions {
		if rev.Revision <= last {
			return fmt.Errorf("evaluate: migrated revision %d is out of order: the previous revision is %d", rev.Revision, last)
		}
		if last = rev.Revision; last > mvcc.MaxImportedRevision {
			return fmt.Errorf("evaluate: migrated revision %d exceeds the highest supported revision", last)
		}
		sub := int64(-1)
		for i := range rev.Changes {
			c := &rev.Changes[i]
			if c.Sub <= sub || c.Sub > maxImportedSub {
				return fmt.Errorf("evaluate: migrated revision %d has an invalid sub-revision %d (previous: %d)",
					last, c.Sub, sub)
			}
			sub = c.Sub
			if len(c.Key) == 0 || (!c.Deleted && (c.Create <= 0 || c.Create > last || c.Version <= 0 || c.Version > mvcc.MaxImportedRevision)) {
				return fmt.Errorf("evaluate: the migrated change at revision %d, sub-revision %d has an invalid "+
					"key, create revision or version",
					last, sub)
			}
		}
	}
	return nil
}

// checkMigrating returns ErrMigrating for an ordinary write during a migration, and ErrNotMigrating for an Import while
// no migration is running.
func (s *stage) checkMigrating(op Op) error {
	migrating := s.cfg.Migrating != nil && s.cfg.Migrating()
	switch op := op.(type) {
	case *Import:
		if !migrating && !op.isBareRaise() {
			return ErrNotMigrating
		}
	case *Put, *DeleteRange, *Txn, *Compact, *LeaseGrant, *LeaseRevoke, *LeaseCheckpoint:
		if migrating {
			return ErrMigrating
		}
	}
	return nil
}

// importChanges evaluates an Import.
func (r *request) importChanges(ctx context.Context, m *Import, res *Result) error {
	if r.s.cfg.NextAt == nil {
		return ErrMultiGroup // Only a MultiGroup can write at revisions that the request chooses.
	}
	if err := m.Check(); err != nil {
		return err
	}
	if m.After > r.head {
		return ErrImportGap
	}
	for _, g := range m.Grants {
		r.importGrant(g)
	}
	last := r.head
	for i := range m.Revisions {
		rev := &m.Revisions[i]
		if rev.Revision <= r.head {
			continue // already imported
		}
		if err := ctx.Err(); err != nil {
			return err
		}
		last = rev.Revision
		for j := range rev.Changes {
			if err := r.importChange(rev.Revision, &rev.Changes[j]); err != nil {
				return err
			}
		}
	}
	if m.Compact > last {
		return mvcc.ErrFutureRevision
	}
	for _, id := range m.Revokes {
		if err := r.importRevoke(id); err != nil {
			return err
		}
	}
	if m.Compact > r.compacted {
		r.afterChanges = append(r.afterChanges, func(e *mvcc.Effects) { e.Compact(m.Compact) })
		r.compact = m.Compact
	}
	if last > r.head {
		r.jumpTo = last
	}
	res.Revision = last
	return nil
}

// importGrant grants a lease, or updates its TTL.
func (r *request) importGrant(g LeaseGrant) {
	r.beforeChanges = append(r.beforeChanges, func(e *mvcc.Effects) { e.LeaseGrant(g.ID, g.TTL) })
	r.setLeaseExists(g.ID, true)
}

// importRevoke revokes a lease during a migration. It does nothing if keys remain attached to the lease.
func (r *request) importRevoke(id int64) error {
	if !r.leaseExists(id) {
		return nil
	}
	keys, err := r.leaseKeys(r.scanContext(), id, -1)
	if err != nil || len(keys) > 0 {
		return err
	}
	r.afterChanges = append(r.afterChanges, func(e *mvcc.Effects) { e.LeaseRevoke(id) })
	r.setLeaseExists(id, false)
	return nil
}

func (r *request) importChange(main int64, c *ImportedChange) error {
	before, _, err := r.s.w.head(c.Key)
	if err != nil {
		return err
	}
	v := &version{deleted: c.Deleted}
	if !c.Deleted {
		if c.Lease != 0 && !r.leaseExists(c.Lease) {
			return lease.ErrNotFound
		}
		v.value = c.Value
		v.head = mvcc.Head{Create: c.Create, Version: c.Version, Lease: c.Lease, Mod: main}
	}
	r.add(change{main: main, sub: c.Sub, key: c.Key, keyString: string(c.Key), v: v, leaseBefore: before.Lease})
	return nil
}

// reserveImportedRevisions marks the revisions copied from the source cluster as in flight. Watchers cannot move past
// such a revision until it is applied.
func (r *request) reserveImportedRevisions() {
	if len(r.changes) > 0 {
		// Reserve the first revision. Watchers receive revisions in order, so this holds back all the later ones.
		r.s.cfg.NextAt(r.changes[0].main)
	}
	// Advance the revision counter to the request's last revision, so that new revisions continue from there.
	r.s.cfg.NextAt(r.jumpTo)
}
