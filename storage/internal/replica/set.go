package replica

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/internal/identity"
	"github.com/pebbledash/pebbledash/storage/internal/node"
	"github.com/pebbledash/pebbledash/storage/internal/statedb"
	"github.com/pebbledash/pebbledash/storage/keyspace"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/revline"
)

// Set holds this member's replicas. Its exported fields never change.
type Set struct {
	// All is sorted by group ID, so core comes first.
	All  []*Replica
	Core *Replica
	// Groups is the set of the replicas' group IDs.
	Groups mvcc.GroupSet
	Space  *keyspace.Space
	Line   *revline.Line
	// Origin describes the data with which the cluster began.
	Origin identity.Origin

	env   *node.Env
	state *statedb.State
}

// Stores returns the groups' states, starting with core's.
func (rs *Set) Stores() []*mvcc.Store {
	stores := make([]*mvcc.Store, len(rs.All))
	for i, r := range rs.All {
		stores[i] = r.Store
	}
	return stores
}

// WithCopiedStores is like [statedb.State.WithCopy], but calls fn with one store for each group.
//
// REQUIRES: the caller keeps the databases open with [node.Env.Hold].
func (rs *Set) WithCopiedStores(fn func([]*mvcc.Store) error) error {
	return rs.state.WithCopy(rs.Bytes(), func(db *engine.DB) error {
		stores := rs.Stores()
		if db == rs.state.DB() {
			return fn(stores)
		}
		for i := range stores {
			var err error
			if stores[i], err = mvcc.Open(db, stores[i].Group()); err != nil {
				return fmt.Errorf("member: %w", err)
			}
			stores[i].DeferCompactions() // Core's last compaction may still be waiting for a lagging group.
		}
		return fn(stores)
	})
}

// debtPollInterval is how often AwaitLowDebt looks at the debt.
const debtPollInterval = 10 * time.Millisecond

// AwaitLowDebt waits while the state has too much left to write, but not beyond the timeout or the end of ctx. It is for
// the writers that the pacer does not see.
func (rs *Set) AwaitLowDebt(ctx context.Context, timeout time.Duration) {
	for ; timeout > 0 && ctx.Err() == nil; timeout -= debtPollInterval {
		if d := rs.state.DB().Debt(rs.env.Clock.Now()); d.Bytes < d.MaxBytes {
			return
		}
		// Flushes take real time.
		<-clock.Real{}.After(debtPollInterval)
	}
}

// MaxCompacted returns the revision below which versions may be missing on this member.
func (rs *Set) MaxCompacted() int64 {
	// Check both the key space and its stores, because they can disagree while a raft snapshot is being installed.
	compacted := rs.Space.Compacted()
	for _, s := range rs.Stores() {
		compacted = max(compacted, s.Compacted())
	}
	return compacted
}

// NoBulkDeleteAfter returns true if no group has applied a bulk delete after revision rev.
func (rs *Set) NoBulkDeleteAfter(rev int64) bool {
	return !slices.ContainsFunc(rs.Stores(), func(s *mvcc.Store) bool { return s.LastBulk() > rev })
}

// Bytes returns the uncompressed size of all versions that no compaction has freed.
func (rs *Set) Bytes() (n int64) {
	for _, r := range rs.All {
		n += r.Store.Bytes()
	}
	return n
}

// Leads reports whether this member leads r's group.
func (rs *Set) Leads(r *Replica) bool { return r.Status().Leader == rs.env.ID.MemberID }

// HasAllReplicas reports whether this member is a voter or a learner in every group.
func (rs *Set) HasAllReplicas() bool {
	return !slices.ContainsFunc(rs.All, func(r *Replica) bool { return !r.Replicas().Has(rs.env.ID.MemberID) })
}

// IsRestoring reports whether a snapshot is being received or applied.
func (rs *Set) IsRestoring() bool {
	return slices.ContainsFunc(rs.All, func(r *Replica) bool { return r.incomingSnapshots.Load() > 0 || r.Restoring() > 0 })
}

// Sum returns a function that adds up value(r) for all replicas r.
func (rs *Set) Sum(value func(*Replica) int64) func() float64 {
	return func() float64 {
		var n int64
		for _, r := range rs.All {
			n += value(r)
		}
		return float64(n)
	}
}

// WorkCounter returns a counter that grows while this member works on large requests.
func (rs *Set) WorkCounter() (n int64) {
	for _, r := range rs.All {
		n += r.Store.WorkDone() + r.WorkDone()
	}
	return n
}

// ServeWorkCounter tells a peer how much work this member has done, so that the peer can detect a stall.
func (rs *Set) ServeWorkCounter() []byte {
	return binary.BigEndian.AppendUint64(nil, uint64(rs.WorkCounter()))
}

// LogMismatch logs and swallows mvcc.ErrBulkDiffers, which means that this member's keys differ from the sequencer's.
// It returns any other error unchanged.
func (rs *Set) LogMismatch(r *Replica, err error) error {
	if !errors.Is(err, mvcc.ErrBulkDiffers) {
		return err
	}
	rs.env.Logger.Error("a large deletion removed an unexpected set of keys, so this member's data might differ from "+
		"that of other members; compare their hashes (etcdctl endpoint hashkv --cluster)",
		"group", r.Name, "error", err)
	return nil
}

// FinishDeletes writes the outstanding tombstones of every bulk delete at or below revision rev, in all groups.
func (rs *Set) FinishDeletes(ctx context.Context, rev int64) error {
	for _, r := range rs.All {
		for {
			err := r.Store.FinishDeletes(ctx, rev)
			if err == nil {
				break
			}
			if err = rs.LogMismatch(r, err); err != nil {
				return fmt.Errorf("member: cannot write the tombstones of a bulk delete in group %q: %w", r.Name, err)
			}
		}
	}
	return nil
}
