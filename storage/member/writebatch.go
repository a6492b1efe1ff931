package member

import (
	"context"
	"errors"
	"hash/crc32"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// A WriteBatch collects writes, to submit them in one step. Each outcome arrives through the write's group.Proposal. A
// WriteBatch never blocks, and is not safe for concurrent use. On the zero value, Add always returns false.
type WriteBatch struct {
	writes *writePath
	// local holds the proposals for each group, in the order of replicas.All.
	local  [][]*group.Proposal
	remote []*forwarded
}

// NewWriteBatch returns an empty batch.
func (m *Member) NewWriteBatch() WriteBatch { return m.writes.newBatch() }

func (wp *writePath) newBatch() WriteBatch { return WriteBatch{writes: wp} }

// Add tries to add a request to the batch. It returns false for some requests, such as range deletes. The caller must
// then use [Member.Do] instead.
//
// When an added request finishes, the caller must check the outcome with [NeedsRetry]. The caller must also report each
// added request to [Member.ObserveWrite] or [Member.ObserveAbandonedWrite].
func (b *WriteBatch) Add(p *group.Proposal) (ok bool) {
	wp := b.writes
	switch {
	case wp == nil, !wp.canBatch(p.Op):
	case !wp.seq.IsLocal():
		ok = b.addRemote(p)
	default:
		ok = !wp.pauses.MayBeDeposed() && b.addLocal(p)
	}
	if ok {
		wp.metrics.pendingWrites.Add(1)
	}
	return ok
}

// NeedsRetry reports whether a write that failed with err in a WriteBatch must be repeated with Member.Do. Such a write
// had no effect.
func NeedsRetry(err error) bool {
	return errors.Is(err, group.ErrNotSequencer) || errors.Is(err, evaluate.ErrMultiGroup) ||
		errors.Is(err, evaluate.ErrMigrating) || errors.Is(err, evaluate.ErrRecordsChanged)
}

// canBatch reports whether op is a put, a delete of a single key, or a transaction without range deletes. It returns
// false during a CORRUPT alarm, so that doLocal refuses the write.
func (wp *writePath) canBatch(op evaluate.Op) bool {
	switch op.(type) {
	case *evaluate.Put, *evaluate.DeleteRange, *evaluate.Txn:
		return !evaluate.DeletesRanges(op) && !wp.restrictions.corrupt.Load()
	}
	return false
}

// addLocal queues a request for its group. It returns false if the request touches several groups.
func (b *WriteBatch) addLocal(p *group.Proposal) bool {
	wp := b.writes
	g, ok := wp.leases.GroupsOf(p.Op).Only()
	if !ok {
		return false
	}
	if b.local == nil {
		b.local = make([][]*group.Proposal, len(wp.replicas.All))
	}
	i := g - mvcc.CoreGroup
	p.Executor = wp.replicas.All[i].Group
	p.Flow = wp.flowOf(p.Op)
	b.local[i] = append(b.local[i], p)
	return true
}

// flowOf returns the control plane and the resource of the first key that op changes.
func (wp *writePath) flowOf(op evaluate.Op) group.Flow {
	key := firstChangedKey(op)
	planes := wp.planes
	if planes == nil {
		return group.Flow{}
	}
	resource, _ := planes.ResourceOf(key)
	return group.Flow{Plane: crc32.ChecksumIEEE(planes.RootOf(key)), Resource: crc32.ChecksumIEEE(resource)}
}

func firstChangedKey(op evaluate.Op) []byte {
	switch op := op.(type) {
	case *evaluate.Put:
		return op.Key
	case *evaluate.DeleteRange:
		return op.Key
	case *evaluate.Txn:
		for _, branch := range [...][]evaluate.Op{op.Success, op.Failure} {
			for _, o := range branch {
				if key := firstChangedKey(o); key != nil {
					return key
				}
			}
		}
	}
	return nil
}

// addRemote queues a request for the sequencer. It returns false if this member has no peer transport.
func (b *WriteBatch) addRemote(p *group.Proposal) bool {
	wp := b.writes
	if wp.network.Peers() == nil {
		return false
	}
	f := &forwarded{pending: &wp.pending, proposal: p, room: wp.firstRoom(p.Op)}
	f.call = &f.firstCall
	if g, ok := wp.leases.GroupsOf(p.Op).Only(); ok {
		f.call.Flow = uint16(g)
	}
	f.call.UserData = f
	p.Executor = f
	b.remote = append(b.remote, f)
	return true
}

// Submit hands the writes to their groups, or forwards them to the sequencer. It empties the batch.
func (b *WriteBatch) Submit() {
	wp := b.writes
	for i, ps := range b.local {
		if len(ps) > 0 {
			wp.replicas.All[i].DoAsync(ps)
			b.local[i] = nil
		}
	}
	if len(b.remote) > 0 {
		wp.forward(b.remote)
		b.remote = nil
	}
}

// ObserveWrite updates the metrics for p, a finished write from a WriteBatch.
func (m *Member) ObserveWrite(p *group.Proposal) {
	res, err := p.Outcome()
	m.metrics.endWrite(p.Op, res, err)
}

// ObserveAbandonedWrite updates the metrics when a caller stops waiting for a write from a WriteBatch.
func (m *Member) ObserveAbandonedWrite() { m.metrics.endWrite(nil, nil, context.Canceled) }
