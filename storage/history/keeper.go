package history

import (
	"errors"
	"fmt"
	"math"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// Keep makes a group's store copy each compacted version to the history before deleting it.
//
// REQUIRES: store.Scrub has not run yet.
func (st *Store) Keep(g mvcc.GroupID, store *mvcc.Store) {
	st.stores = append(st.stores, store)
	store.SetKeeper(&keeper{history: st, group: g, store: store})
}

// keeper implements [mvcc.Keeper]. It writes compacted versions straight to the history's sstables.
type keeper struct {
	history *Store
	group   mvcc.GroupID
	store   *mvcc.Store

	// from and to bound the current round of the scrub, which deletes the versions replaced in (from, to].
	from, to int64
	// covered is the result of [Store.Covered] at the start of the round.
	covered []Interval
	// err is the first error since BeginRound. Once it is set, the keeper copies no more versions to the history.
	err error
	// lastMissing is the highest revision whose replaced versions may be missing from the history.
	lastMissing int64
	// slot is the [slot] of the current batch of versions.
	slot slot
	// minNextSlot is the earliest slot that the next batch may use.
	minNextSlot slot
	// nowSlot is the slot during which BeginRound was called.
	nowSlot slot
	run     runWriter
	// rangeHint speeds up classes.classOf, by remembering the key range of the previous key.
	rangeHint int
}

// BeginRound implements mvcc.Keeper.
func (k *keeper) BeginRound(from, to int64) {
	st := k.history
	if k.run.history != nil { // The scrub abandoned its previous round as too large. Discard that round's output.
		_ = k.run.close()
		st.drop(&k.run.run)
	}
	*k = keeper{
		history: st, group: k.group, store: k.store, from: from, to: to, covered: st.Covered(k.group), err: st.checkSpace(),
		// Earlier scrubs may have deleted versions without copying them, for example while the history was off.
		lastMissing: max(k.lastMissing, k.store.Scrubbed()), nowSlot: slotOf(st.cfg.Clock.Now()),
	}
	k.run = newRunWriter(st)
}

// maxScrubBytes limits the bytes that one round of a scrub copies to the history.
const maxScrubBytes = 256 << 20

// MaxRoundBytes implements mvcc.Keeper. Rounds must be small, because the history cannot trim a round's versions until
// the round ends.
func (k *keeper) MaxRoundBytes() int64 { return min(k.history.MaxBytes()/4, maxScrubBytes) }

// momentsPerRead is how many revision timestamps ([mvcc.Moment]) BatchEnd reads at once.
const momentsPerRead = 1 << 10

// BatchEnd implements mvcc.Keeper. It returns the last revision in rev's [slot]. A batch must not mix slots, because
// each slot is written to its own sstables, in key order.
func (k *keeper) BatchEnd(rev int64) (last int64) {
	last = math.MaxInt64
	for from := rev; k.err == nil; {
		var all []mvcc.Moment
		if all, k.err = k.store.Moments(from, momentsPerRead); k.err != nil {
			break
		}
		if len(all) == 0 {
			// The group has no timestamps yet, for example after a restore. Use the current slot. ReadSince still finds
			// the versions, because it reads all later slots too.
			k.slot, k.minNextSlot, k.err = k.nowSlot, k.nowSlot, k.history.checkHasTimes()
			break
		}
		if from == rev {
			k.slot = max(k.minNextSlot, k.slotOf(all[0]))
		}
		for _, m := range all {
			if s := k.slotOf(m); m.Revision > rev && s > k.slot {
				k.minNextSlot = s
				return m.Revision - 1
			}
		}
		if from = all[len(all)-1].Revision; len(all) < momentsPerRead || from >= k.to {
			break
		}
	}
	return last
}

// slotOf returns the ten-minute [slot] that contains m.Time. For a time in the future, it returns the current slot.
func (k *keeper) slotOf(m mvcc.Moment) slot { return min(slotOf(m.Time), k.nowSlot) }

// Wants implements mvcc.Keeper.
func (k *keeper) Wants(key []byte, by int64) bool {
	// Skip versions that the history already has. After a crash, the scrub may visit such versions a second time.
	return k.err == nil && k.history.classes.keeps(k.history.classes.classOf(key, &k.rangeHint), key) && !contains(k.covered, by)
}

// Keep implements mvcc.Keeper.
func (k *keeper) Keep(key []byte, rev mvcc.Revision, record []byte) {
	if k.err == nil {
		k.err = k.run.add(k.slot, key, rev, record)
	}
}

// EndRound implements mvcc.Keeper.
func (k *keeper) EndRound(to int64) {
	st := k.history
	defer func() { k.run = runWriter{} }()
	k.err = errors.Join(k.err, k.run.close())
	i := Interval{From: max(k.from, k.lastMissing), Since: st.cfg.Clock.Now()}
	i.To = max(i.From, to)
	if k.err == nil {
		var m mvcc.Moment
		var ok bool
		if m, ok, k.err = k.store.MomentOf(i.From); ok {
			i.Since = m.Time
		}
	}
	if k.err == nil {
		// Copy the keeper's fields for the closure below. If the database fails, st.do can return while the closure is
		// still running.
		g, r := k.group, k.run.run
		k.err = st.do(func() error { return st.add(g, i, &r) })
	}
	if k.err == nil {
		return
	}
	k.lastMissing = max(k.lastMissing, k.to)
	if errors.Is(k.err, errNoTimes) {
		// Timestamps are recorded only once all members support them, so this is expected during an upgrade.
		st.cfg.Logger.Info("not saving compacted versions to the history, because no revision has a timestamp yet",
			"group", k.group, "up_to_revision", to)
	} else {
		st.Lost.Add(1)
		st.cfg.Logger.Warn("cannot save compacted versions to the history; they are lost",
			"group", k.group, "above_revision", k.from, "up_to_revision", to, "error", k.err)
	}
	st.drop(&k.run.run)
}

var errNoTimes = errors.New("history: no revision has a timestamp yet")

// checkHasTimes returns errNoTimes if no group has recorded a revision timestamp.
func (st *Store) checkHasTimes() error {
	for _, s := range st.stores {
		if first, err := s.Moments(0, 1); err != nil || len(first) > 0 {
			return err
		}
	}
	return errNoTimes
}

var errNoSpace = fmt.Errorf("history: less than %d MiB of disk space is free", leastSpace>>20)

// checkSpace returns an error if the disk is nearly full or the database has failed.
func (st *Store) checkSpace() error {
	if !st.hasSpace(0) {
		return errors.Join(errNoSpace, st.Err())
	}
	return st.Err()
}

// hasSpace reports whether the disk has room for bytes plus leastSpace. It returns true if the free space is unknown,
// so that callers do not drop versions.
func (st *Store) hasSpace(bytes uint64) bool {
	left, _, known, err := engine.SpaceLeft(st.cfg.FS, st.cfg.Dir)
	return err != nil || !known || left >= leastSpace+bytes
}
