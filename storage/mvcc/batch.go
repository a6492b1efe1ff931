package mvcc

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"weak"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/pkg/wire"
	"github.com/pebbledash/pebbledash/storage/engine"
)

// Batch collects the effects of committed raft entries. [Batch.Commit] writes these effects to the state together. Only
// the goroutine that applies the log may use a Batch.
type Batch struct {
	store *Store
	pb    *engine.Batch
	// rows is the Pebble batch for key versions and their index rows. Normally it is the same batch as pb. It is
	// separate only for a log entry that is too large for one batch (see long_entry.go).
	rows *engine.Batch
	long bool
	// written is the number of bytes that this Batch has already written to Pebble. It is used for a log entry that is
	// too large for one Pebble batch.
	written int
	out     Outcome
	next    Applied
	// main is the main revision that the batch is adding changes to.
	// nextSub is the lowest sub-revision that the next change may have.
	main, nextSub int64
	// time is the timestamp to store with the next revision, in Unix milliseconds. 0 means that there is none.
	time int64

	// isImported is set if the batch holds changes of a migration.
	isImported bool
	// indexed is the number of events in Batch.out that already have a row in the revision index.
	indexed int

	// lastLeaseChange maps a lease ID to the lease's last grant or revocation in out.Leases[:leasesSeen].
	lastLeaseChange map[int64]LeaseChange
	leasesSeen      int
	// bulk holds the BulkDeletes that were added to the batch.
	bulk bulkDeletes
	// detached holds obsolete rows of the lease index. A pending BulkDelete may still need them to find a lease's keys,
	// so [Batch.Commit] decides which rows can be deleted.
	detached map[string]struct{}
	// staged holds the pieces of a split entry that have arrived so far (see staged.go).
	staged [][]byte

	// These fields count the keys that the batch has put and deleted.
	puts, deletes int64
	// putBytes is the total size of the keys and values that were put.
	putBytes int64

	// freeEvents holds events that were allocated together, to avoid one allocation per change.
	freeEvents []eventWithKV

	*scratch
}

// scratch holds memory that is reused from one batch to the next.
type scratch struct {
	keyBuf, valueBuf, headBuf []byte
	// spare is an empty Pebble batch that has grown to the size of recent ones. Pebble's pool would often return a small
	// batch instead, which then grows by doubling. The pointer is weak, so that a burst leaves nothing behind.
	spare weak.Pointer[engine.Batch]
	// eventsHint is the number of events in the previous batch, capped at maxEventsHint.
	eventsHint int
	headless   headlessKeys
}

const maxEventsHint = 512

// eventWithKV is an event with its KeyValue, in one allocation.
type eventWithKV struct {
	event mvccpb.Event
	kv    mvccpb.KeyValue
}

// maxEventsPerAlloc limits how many events share one allocation. Keeping any one of these events keeps all of
// them in memory.
const maxEventsPerAlloc = 16

// event adds an event to the batch's Outcome, and returns the event's Kv for the caller to fill in.
func (b *Batch) event(kind mvccpb.Event_EventType, sub int64) *mvccpb.KeyValue {
	n := len(b.out.Events)
	if n == 0 {
		b.out.Events = make([]*mvccpb.Event, 0, b.eventsHint)
		b.out.Subs = make([]uint32, 0, b.eventsHint)
	}
	if len(b.freeEvents) == 0 {
		b.freeEvents = make([]eventWithKV, min(max(b.eventsHint-n, n+1), maxEventsPerAlloc))
	}
	e := &b.freeEvents[0]
	b.freeEvents = b.freeEvents[1:]
	e.event.Type = kind
	e.event.Kv = &e.kv
	b.out.Events = append(b.out.Events, &e.event)
	b.out.Subs = append(b.out.Subs, uint32(sub))
	return &e.kv
}

// Outcome holds the decoded effects of an applied batch.
type Outcome struct {
	// Events holds the changes in revision order, without PrevKv. Each has its own copy of its key and value, so that
	// a cache can keep them without pinning a log entry. They are shared, and must not be modified.
	Events []*mvccpb.Event
	// Subs holds the sub-revision of each event.
	Subs []uint32
	// Bulk holds the bulk deletes, in revision order. They have no events in Outcome.Events.
	Bulk []BulkDelete
	// Leases are the changes of leases, in order.
	Leases []LeaseChange
	// Records holds the changes of record tables, in order.
	Records []RecordChange
	// Compactions lists the revisions of the batch's compactions, in order.
	Compactions []int64
	// Compacted is the revision of the batch's last compaction, or 0 if it has none.
	Compacted int64
	// ConfChanged is set if the batch has stored raft's configuration.
	ConfChanged bool
	// Revision is the store's revision after the batch.
	Revision int64
}

// LeaseChange describes a change to a lease, such as a grant or a revocation.
type LeaseChange struct {
	ID int64
	// TTL is the granted TTL, in seconds.
	TTL int64
	// Remaining is the lease's remaining TTL in seconds, as recorded by a checkpoint.
	Remaining int64
	// Group is the group that gains (LeaseJoined) or loses (LeaseLeft) the right to attach keys.
	Group GroupID
	Kind  LeaseChangeKind
}

// LeaseChangeKind is the type of a LeaseChange.
type LeaseChangeKind int8

// The kinds of LeaseChange.
const (
	LeaseGranted LeaseChangeKind = iota
	LeaseRevoked
	LeaseCheckpointed
	LeaseJoined
	LeaseLeft
)

// NewBatch returns an empty batch that continues from the last applied entry.
func (s *Store) NewBatch() *Batch {
	pb := s.scratch.spare.Value()
	s.scratch.spare = weak.Pointer[engine.Batch]{}
	if pb == nil {
		pb = s.db.NewBatch()
	}
	return &Batch{store: s, pb: pb, rows: pb, next: s.applied, staged: s.staged, scratch: &s.scratch}
}

// Add adds the effects of the entry at index. The effects may be empty. The batch keeps no reference to them.
//
// An error means that the entry is damaged or comes from a newer release. The caller must then drop the batch.
//
// REQUIRES: index is above the previous entry's index.
func (b *Batch) Add(index, term uint64, effects []byte) error {
	if index <= b.next.Index {
		return fmt.Errorf("mvcc: entry %d is out of order: the previous entry is %d", index, b.next.Index)
	}
	b.next.Index = index
	b.next.Term = term
	r := wire.NewReader(effects)
	b.main = 0
	b.time = 0
	if b.store.IsLong(len(effects)) {
		b.beginLong()
	}
	for r.Len() > 0 {
		kind, err := readEffectKind(&r)
		if err == nil {
			err = b.add(kind, &r)
		}
		if err == nil {
			err = r.Err()
		}
		if err == nil && b.long {
			err = b.maybeWriteLong()
		}
		if err != nil {
			return fmt.Errorf("mvcc: cannot write the effects of log entry %d: %w", index, err)
		}
	}
	return nil
}

func (b *Batch) add(kind effectKind, r *wire.Reader) error {
	switch kind {
	case effectRevision:
		main := r.Int()
		if main <= b.next.Revision {
			return fmt.Errorf("revision %d is out of order: the previous revision is %d", main, b.next.Revision)
		}
		b.main = main
		b.nextSub = 0
		b.next.Revision = main
		if b.time != 0 {
			return b.addTime()
		}
		return nil
	case effectPut:
		return b.addPut(r)
	case effectDelete:
		return b.addDelete(r)
	case effectGrant:
		id := r.Int()
		ttl := r.Int()
		return b.addLease(LeaseChange{ID: id, TTL: ttl, Kind: LeaseGranted}, ttl, 0)
	case effectRevoke:
		id := r.Int()
		b.out.Leases = append(b.out.Leases, LeaseChange{ID: id, Kind: LeaseRevoked})
		b.keyBuf = b.store.group.leaseKey(b.keyBuf[:0], id)
		return b.pb.Delete(b.keyBuf, nil)
	case effectCheckpoint:
		id := r.Int()
		remaining := r.Int()
		ttl, err := b.leaseTTL(id)
		if errors.Is(err, engine.ErrNotFound) {
			return nil // Ignore the checkpoint: an earlier log entry has revoked the lease.
		}
		if err != nil {
			return err
		}
		return b.addLease(LeaseChange{ID: id, Remaining: remaining, Kind: LeaseCheckpointed}, ttl, remaining)
	case effectCompact:
		main := r.Int()
		if before := max(b.store.decidedCompaction, b.out.Compacted); main <= before {
			return fmt.Errorf("compaction at revision %d is out of order: the previous one was at %d", main, before)
		}
		b.out.Compactions = append(b.out.Compactions, main)
		b.out.Compacted = main
		return b.setMetaRevision(metaCompacted, main)
	case effectJoin:
		id := r.Int()
		g := GroupID(r.Int())
		b.out.Leases = append(b.out.Leases, LeaseChange{ID: id, Group: g, Kind: LeaseJoined})
		b.keyBuf = b.store.group.joinKey(b.keyBuf[:0], id, g)
		return b.pb.Set(b.keyBuf, nil, nil)
	case effectLeave:
		id := r.Int()
		g := GroupID(r.Int())
		b.out.Leases = append(b.out.Leases, LeaseChange{ID: id, Group: g, Kind: LeaseLeft})
		b.keyBuf = b.store.group.joinKey(b.keyBuf[:0], id, g)
		return b.pb.Delete(b.keyBuf, nil)
	case effectRecords:
		return b.addRecords(r)
	case effectTime:
		b.time = r.Int()
		return nil
	case effectImported:
		b.isImported = true
		return nil
	case effectBulk:
		return b.addBulk(r)
	}
	return fmt.Errorf("cannot apply a change of unsupported kind %d", kind)
}

func (b *Batch) addPut(r *wire.Reader) error {
	rev := Revision{Main: b.main, Sub: r.Int()}
	key := r.Bytes()
	h := Head{Mod: b.main, Create: r.Int(), Version: r.Int(), Lease: r.Int()}
	leaseBefore := r.Int()
	value := r.Bytes()
	if r.Err() != nil {
		return r.Err()
	}
	if err := b.checkRevision(rev); err != nil {
		return err
	}
	g := b.store.group
	b.valueBuf = appendRecord(b.valueBuf[:0], h, nil)
	length := len(b.valueBuf) + len(value)
	if needsHeadRow(length) {
		b.headless.remove(key)
	}
	if needsHeadRow(length) && b.store.writesHeadRows.Load() {
		b.keyBuf = g.headKey(b.keyBuf[:0], key)
		b.headBuf = (&headRow{h, rev.Sub}).append(b.headBuf[:0])
		if err := b.rows.Set(b.keyBuf, b.headBuf, nil); err != nil {
			return err
		}
	}
	b.keyBuf = g.dataKey(b.keyBuf[:0], key, rev)
	row := b.rows.SetDeferred(len(b.keyBuf), length)
	copy(row.Key, b.keyBuf)
	copy(row.Value[copy(row.Value, b.valueBuf):], value)
	if err := row.Finish(); err != nil {
		return err
	}
	if leaseBefore != h.Lease {
		if err := b.detach(leaseBefore, key); err != nil {
			return err
		}
		if h.Lease != 0 {
			b.keyBuf = g.attachKey(b.keyBuf[:0], h.Lease, key)
			if len(b.detached) > 0 {
				delete(b.detached, string(b.keyBuf))
			}
			if err := b.rows.Set(b.keyBuf, nil, nil); err != nil {
				return err
			}
		}
	}
	b.next.Written += versionBytes(key, length)
	b.puts++
	b.putBytes += int64(len(key) + len(value))
	key, value = clonePair(key, value)
	h.setKeyValue(b.event(mvccpb.Event_PUT, rev.Sub), key, value)
	return nil
}

func (b *Batch) addDelete(r *wire.Reader) error {
	rev := Revision{Main: b.main, Sub: r.Int()}
	key := r.Bytes()
	leaseBefore := r.Int()
	if r.Err() != nil {
		return r.Err()
	}
	if err := b.checkRevision(rev); err != nil {
		return err
	}
	if b.headless.add(key) {
		b.keyBuf = b.store.group.headKey(b.keyBuf[:0], key)
		if err := b.rows.Delete(b.keyBuf, nil); err != nil {
			return err
		}
	}
	b.keyBuf = b.store.group.dataKey(b.keyBuf[:0], key, rev)
	if err := b.rows.Set(b.keyBuf, nil, nil); err != nil {
		return err
	}
	if err := b.detach(leaseBefore, key); err != nil {
		return err
	}
	b.next.Written += versionBytes(key, 0)
	b.deletes++
	kv := b.event(mvccpb.Event_DELETE, rev.Sub)
	kv.Key = slices.Clip(bytes.Clone(key))
	kv.ModRevision = rev.Main
	return nil
}

// checkRevision returns an error if rev is invalid or out of order.
func (b *Batch) checkRevision(rev Revision) error {
	if rev.Main == 0 || rev.Sub < b.nextSub || rev.Sub > maxSub {
		return fmt.Errorf("a change has the invalid revision %d.%d", rev.Main, rev.Sub)
	}
	b.nextSub = rev.Sub + 1
	return nil
}

func deletion(key []byte, main int64) *mvccpb.Event {
	return &mvccpb.Event{Type: mvccpb.Event_DELETE, Kv: &mvccpb.KeyValue{Key: key, ModRevision: main}}
}

// addIndex writes a row to the revision index for each event that has none yet. The rows are written together because
// Pebble inserts consecutive keys faster. Every commit of versions directly follows a call of addIndex.
func (b *Batch) addIndex() error {
	b.store.gaps.beginWrite(b.out.Events[b.indexed:], b.next.Revision)
	for ; b.indexed < len(b.out.Events); b.indexed++ {
		kv := b.out.Events[b.indexed].Kv
		b.keyBuf = b.store.group.revsKey(b.keyBuf[:0], Revision{kv.ModRevision, int64(b.out.Subs[b.indexed])})
		if err := b.rows.Set(b.keyBuf, kv.Key, nil); err != nil {
			return err
		}
	}
	return nil
}

func (b *Batch) detach(lease int64, key []byte) error {
	if lease == 0 {
		return nil
	}
	b.keyBuf = b.store.group.attachKey(b.keyBuf[:0], lease, key)
	if b.bulk.mayUseRow(lease, key) || b.store.pending().mayUseRow(lease, key) {
		if b.detached == nil {
			b.detached = map[string]struct{}{}
		}
		b.detached[string(b.keyBuf)] = struct{}{}
		return nil
	}
	return b.rows.Delete(b.keyBuf, nil)
}

// EpochPosition returns [Applied.Epoch], [Applied.EntryNumber] and [Applied.Completed] as they will be once this batch
// is committed.
func (b *Batch) EpochPosition() (epoch, number, completed uint64) {
	return b.next.Epoch, b.next.EntryNumber, b.next.Completed
}

// SetEpochPosition sets the group's sequencer epoch, and the number of the last entry applied in that epoch. See
// [Applied.Epoch].
func (b *Batch) SetEpochPosition(epoch, number uint64) {
	b.next.Epoch = epoch
	b.next.EntryNumber = number
}

// SetCompleted records that the group has applied its part of the multi-group change with the given ID.
func (b *Batch) SetCompleted(id uint64) { b.next.Completed = id }

// SetDecision records the ID of the latest decision, and the decision's encoded effects on the groups other than core.
func (b *Batch) SetDecision(id uint64, others []byte) error {
	row := binary.BigEndian.AppendUint64(make([]byte, 0, 8+len(others)), id)
	return b.setMeta(metaDecision, append(row, others...))
}

// SetClosed records rev as the closed revision.
//
// REQUIRES: every group has already written its changes up to rev to Pebble.
func (b *Batch) SetClosed(rev int64) error {
	return b.setMetaRevision(metaClosed, rev)
}

func (b *Batch) setMetaRevision(name string, rev int64) error {
	b.valueBuf = binary.BigEndian.AppendUint64(b.valueBuf[:0], uint64(rev))
	return b.setMeta(name, b.valueBuf)
}

func (b *Batch) setMeta(name string, row []byte) error {
	b.keyBuf = b.store.group.appendMetaKey(b.keyBuf[:0], name)
	return b.pb.Set(b.keyBuf, row, nil)
}

// SetMember stores a member's row. An empty row marks the member as removed.
func (b *Batch) SetMember(id uint64, row []byte) error {
	b.keyBuf = b.store.group.memberKey(b.keyBuf[:0], id)
	return b.pb.Set(b.keyBuf, row, nil)
}

// SetConfState stores raft's configuration as of this batch.
func (b *Batch) SetConfState(state []byte) error {
	b.out.ConfChanged = true
	return b.setMeta(metaConfState, state)
}

// Len returns the size of the batch in bytes.
func (b *Batch) Len() int {
	if b.long {
		return b.pb.Len() + b.written + b.rows.Len()
	}
	return b.pb.Len()
}

// Commit applies the batch and makes it visible. It does not sync, because the log is durable. Commit must be called at
// most once, even if it fails.
func (b *Batch) Commit() (Outcome, error) {
	s := b.store
	err := b.addIndex()
	if err == nil && (b.long || s.partlyAppliedRev != 0) {
		err = b.endLong()
	}
	if err != nil {
		return Outcome{}, fmt.Errorf("mvcc: cannot write a batch of changes: %w", err)
	}
	b.valueBuf = b.next.append(b.valueBuf[:0])
	if err := b.setMeta(metaApplied, b.valueBuf); err != nil {
		return Outcome{}, fmt.Errorf("mvcc: cannot write a batch of changes: %w", err)
	}
	if len(b.bulk)+len(b.detached) > 0 {
		err = b.commitBulk()
	} else {
		err = b.commitAndRecycle()
	}
	if err != nil {
		return Outcome{}, fmt.Errorf("mvcc: cannot write the effects of raft entries to the database: %w", err)
	}
	s.gaps.endWrite()
	s.bytes.Add(b.next.Written - s.applied.Written)
	s.applied = b.next
	if len(b.staged)+len(s.staged) > 0 {
		s.setStaged(b.staged)
	}
	s.stats.add(b)
	if b.out.Compacted > 0 {
		s.decidedCompaction = b.out.Compacted
		if !s.compactionsDeferred {
			s.Compact(b.out.Compacted)
		}
	}
	b.out.Revision = b.next.Revision
	if b.isImported {
		s.running.reset(b.out.Revision)
	} else {
		s.running.apply(&b.out)
	}
	// Store the revision last. If a reader sees the new revision, it then sees all of the batch's effects too.
	s.revision.Store(b.next.Revision)
	b.eventsHint = min(len(b.out.Events), maxEventsHint)
	return b.out, nil
}

// commitAndRecycle commits b.pb, and leaves it to the next Batch.
func (b *Batch) commitAndRecycle() error {
	b.store.commitMu.Lock()
	defer b.store.commitMu.Unlock()
	if err := b.store.db.Commit(b.pb); err != nil {
		return err
	}
	b.pb.Reset()
	b.spare = weak.Make(b.pb)
	return nil
}

// commitBulk commits a batch that adds a bulk delete, or that may conflict with an unfinished one.
func (b *Batch) commitBulk() error {
	s := b.store
	s.commitMu.Lock()
	defer s.commitMu.Unlock()
	// Delete the obsolete rows of the lease index.
	for row := range b.detached {
		lease, key := splitAttachKey([]byte(row))
		if b.bulk.needsLeaseRow(lease, key) || s.pending().needsLeaseRow(lease, key) {
			continue // A bulk delete needs this row to find the key, and will remove the row afterwards.
		}
		if err := b.pb.Delete([]byte(row), nil); err != nil {
			return err
		}
	}
	if err := s.commitAndClose(b.pb); err != nil {
		return err
	}
	if len(b.bulk) > 0 {
		s.setPending(append(slices.Clip(s.pending()), b.bulk...))
	}
	return nil
}

// commitRows commits and closes a Pebble batch. Only the applying goroutine may call it.
func (s *Store) commitRows(rows *engine.Batch) error {
	s.commitMu.Lock()
	defer s.commitMu.Unlock()
	return s.commitAndClose(rows)
}

func (s *Store) commitAndClose(rows *engine.Batch) error {
	if err := s.db.Commit(rows); err != nil {
		return err
	}
	return rows.Close()
}

// Drop discards an uncommitted batch.
func (b *Batch) Drop() {
	b.headless = headlessKeys{}
	if b.long {
		_ = b.rows.Close()
	}
	_ = b.pb.Close()
}
