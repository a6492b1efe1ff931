package evaluate

import (
	"errors"
	"fmt"
	"slices"

	"github.com/pebbledash/pebbledash/storage/lease"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

var (
	// ErrDrain means that a request depends on changes that are not applied yet. The caller must retry when nothing is
	// in flight.
	//
	// It is returned for a read at an unapplied revision, and for a bulk delete that overlaps another one in flight.
	ErrDrain = errors.New("evaluate: the request must wait until all entries in flight are applied")
	// ErrMultiGroup means that a request involves several groups, so a [MultiGroup] must evaluate it.
	ErrMultiGroup = errors.New("evaluate: the request involves more than one raft group")
)

// Evaluator evaluates the requests of one group in log order, and builds the group's log entries from their
// effects. Only the group's loop may use it.
type Evaluator struct {
	stage
	group mvcc.GroupID
	// effects holds the effects of the entry being built.
	effects *mvcc.Effects
	// main is the main revision of the last change in the entry being built.
	main int64
	// lastTime is the timestamp that this Evaluator last wrote into a log entry, in Unix milliseconds.
	lastTime int64
}

// New returns an Evaluator that starts from the group's applied state.
func New(store *mvcc.Store, group mvcc.GroupID, cfg Config) *Evaluator {
	e := &Evaluator{group: group, stage: stage{cfg: cfg, state: store, recordsVersion: store.RecordsVersion}}
	e.init(e)
	return e
}

// Reset discards everything in flight and returns to the applied state. REQUIRES: every entry that e has built is
// already applied, or never will be.
func (e *Evaluator) Reset() {
	e.reset()
	e.effects = nil
	e.lastTime = 0
}

// InFlight returns the number of entries that have been built but not yet applied.
func (e *Evaluator) InFlight() int { return len(e.entries) }

// Begin starts a new entry. Its encoded effects are appended to dst.
func (e *Evaluator) Begin(dst []byte) {
	e.begin()
	e.effects = mvcc.NewEffects(dst)
	e.main = 0
}

// Len returns the current size of the entry, including the bytes passed to Begin.
func (e *Evaluator) Len() int { return len(e.effects.Bytes()) }

// Seal ends the entry and returns its encoding. If the entry has no effects, Seal discards it and returns false.
// headerLen is the number of bytes that were passed to Begin.
func (e *Evaluator) Seal(headerLen int) (encoded []byte, ok bool) {
	encoded = e.effects.Bytes()
	e.effects = nil
	if len(encoded) == headerLen {
		e.entries = e.entries[:len(e.entries)-1]
		return nil, false
	}
	return encoded, true
}

// Applied tells e that the oldest of its pending log entries has been applied to the group's state.
func (e *Evaluator) Applied() {
	done := e.entries[0]
	e.entries = slices.Delete(e.entries, 0, 1)
	isLarge := len(done.keys.keys) > maxReusedKeys || done.bulk
	if isLarge {
		// Clear the cache of key metadata. Updating it key by key is not worthwhile for so many keys, and is impossible
		// for a bulk delete, which does not list its keys.
		e.w.heads.reset()
	}
	if done.bulk {
		e.overlay.bulk = slices.DeleteFunc(e.overlay.bulk, func(d bulkInFlight) bool { return d.entry == done.number })
	}
	for _, k := range done.keys.keys {
		e.step()
		if v := e.overlay.keys[k]; v != nil && v.entry == done.number {
			e.overlay.remove(k)
			if !isLarge {
				e.w.heads.put(k, headOrNone{v.head, !v.deleted})
			}
		}
	}
	if isLarge && len(e.overlay.keys) == 0 {
		e.overlay.keys = map[string]*version{}
	}
	for _, id := range done.leases {
		if l, ok := e.overlay.leases[id]; ok && l.entry == done.number {
			delete(e.overlay.leases, id)
		}
	}
	for _, t := range done.tables {
		if r := e.overlay.records[t]; r.entry == done.number {
			delete(e.overlay.records, t)
		}
	}
}

// mayAttach implements [scope]. It checks that this group is allowed to attach keys to the lease.
func (e *Evaluator) mayAttach(id int64) error {
	switch {
	case e.group != mvcc.CoreGroup:
		// Core lists the groups that use each existing lease. If this group is not listed yet, the request must add it
		// to the list. That is a write to a second group, so return ErrMultiGroup.
		if !e.cfg.Leases.Joined(id, e.group) {
			return ErrMultiGroup
		}
	case !e.leaseExists(id):
		return lease.ErrNotFound
	}
	return nil
}

// mayRevoke implements [scope].
func (e *Evaluator) mayRevoke(id int64) error {
	if len(e.cfg.Leases.Groups(id)) > 0 {
		return ErrMultiGroup
	}
	return nil
}

// change implements [scope].
func (e *Evaluator) change(c *change) {
	if e.main == 0 && e.cfg.Time != nil {
		e.recordTime()
	}
	if e.main != c.main {
		e.main = c.main
		e.effects.Revision(c.main)
	}
	c.encode(e.effects)
}

// timeStep is the minimum interval between two timestamps in a group's log entries, in milliseconds.
const timeStep = 1000

// recordTime records the current time in the entry, normally at most once per timeStep.
func (e *Evaluator) recordTime() {
	now := e.cfg.Time()
	// Record the time if timeStep has passed since the last timestamp, or if the clock has gone backwards.
	if now != 0 && (now >= e.lastTime+timeStep || now < e.lastTime) {
		e.lastTime = now
		e.effects.Time(now)
	}
}

// grow implements [scope]. It reserves space in the buffer of encoded effects.
func (e *Evaluator) grow(bytes int) { e.effects.Grow(bytes) }

// advanceRevision implements [scope], but must never be called. Only migration requests need this method, and a
// [MultiGroup] evaluates those.
func (e *Evaluator) advanceRevision(main int64) {
	panic(fmt.Sprintf("evaluate: a single-group evaluator cannot jump to revision %d", main))
}

// core implements [scope].
func (e *Evaluator) core() *mvcc.Effects { return e.effects }

// revoked implements [scope]. It does nothing, because an Evaluator revokes only leases that no other group uses.
func (e *Evaluator) revoked(int64) {}

// mayHoldLeaseKeys implements [scope]. An Evaluator assumes that a group might hold keys of any lease.
func (e *Evaluator) mayHoldLeaseKeys(int64, mvcc.GroupID) bool { return true }
