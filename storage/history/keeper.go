package history

import (
	"errors"
	"math"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// Keep connects a group's store to the history. The store then copies compacted versions to the history before it
// deletes them.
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

	// The interval (from, to] holds the revisions that the scrub is working on. The scrub removes the versions that
	// these revisions overwrote or deleted.
	from, to int64
	// covered lists the revision intervals that have already been copied to the history.
	covered []Interval
	// err is the first error since BeginRound. Once it is set, the keeper copies no more versions to the history.
	err error
	// lastMissing is the highest revision that may be missing from the history.
	lastMissing int64
	// sealUntil is the revision up to which rounds only seal, because disk space was short. See [sealedGroup].
	sealUntil int64
	// newestKept is the revision of the newest put that this round copies. It is the maximum unless the round only seals.
	newestKept int64
	// slot is the ten-minute period under which the current batch of versions is stored.
	slot slot
	// minNextSlot is a lower bound for the next batch's slot, so that the batches stay in time order.
	minNextSlot slot
	// nowSlot is the ten-minute period in which BeginRound was last called.
	nowSlot slot
	// parts holds the writers of the current round, one for each goroutine of the scrub.
	parts []*keeperPart
}

// keeperPart writes the versions that one goroutine of a scrub finds.
type keeperPart struct {
	writer runWriter
	// err is the writer's first error.
	err error
}

// closeParts finishes the sstables of all parts, and returns them as one run, even after an error.
func (k *keeper) closeParts() (*run, error) {
	all := &run{usage: map[usageKey]*Usage{}}
	var err error
	for _, p := range k.parts {
		err = errors.Join(err, p.err, p.writer.close())
		all.merge(&p.writer.run)
	}
	k.parts = nil
	return all, err
}

// BeginRound implements mvcc.Keeper.
func (k *keeper) BeginRound(from, to int64) {
	st := k.history
	// If the previous round was aborted because it grew too large, discard the files that it wrote.
	aborted, _ := k.closeParts()
	st.discardRun(aborted)
	*k = keeper{
		history: st, group: k.group, store: k.store, from: from, to: to, covered: st.Covered(k.group), err: st.checkSpace(minSealBytes),
		// The history may have been disabled during earlier scrubs. So assume that it has gaps up to the last scrubbed
		// revision.
		lastMissing: max(k.lastMissing, k.store.Scrubbed()), nowSlot: slotOf(st.cfg.Clock.Now()),
		sealUntil: k.sealUntil, newestKept: math.MaxInt64,
	}
	if st.mustSeal() {
		// A round can end within a revision. So seal all that it might touch, even if space returns meanwhile.
		k.sealUntil = max(k.sealUntil, to)
	}
	if from < k.sealUntil {
		// A scrub may repeat work after a crash. The gap must not take in what is already covered.
		if n := len(k.covered); n > 0 {
			k.lastMissing = max(k.lastMissing, k.covered[n-1].To)
		}
		k.newestKept = max(from, k.lastMissing)
		if earlier, ok := reaching(st.Covered(sealedGroup(k.group)), k.newestKept); ok {
			k.newestKept = earlier.From
		}
	}
}

// maxScrubBytes limits the bytes that one round of a scrub copies to the history.
const maxScrubBytes = 256 << 20

// MaxRoundBytes implements mvcc.Keeper. It limits how much a scrub copies to the history at a time, so that the history
// cannot grow far beyond its size limit before it is trimmed.
func (k *keeper) MaxRoundBytes() int64 {
	// The groups that scrub at the same time share the limit.
	numScrubs := min(engine.BackgroundWorkers(), len(k.history.stores))
	limit := min(k.history.MaxBytes()/4/int64(numScrubs), maxScrubBytes)
	if !k.history.hasSpace(0) {
		return min(limit, spareBytes/int64(numScrubs))
	}
	return limit
}

// momentsPerRead is the number of revision timestamps to read at once.
const momentsPerRead = 1 << 10

// BatchEnd implements mvcc.Keeper. It returns the last revision that was written in the same ten-minute period as rev.
// The batch must end there, because each period is stored in separate sstables.
func (k *keeper) BatchEnd(rev int64) (last int64) {
	last = math.MaxInt64
	for from := rev; k.err == nil; {
		var all []mvcc.Moment
		if all, k.err = k.store.Moments(from, momentsPerRead); k.err != nil {
			break
		}
		if len(all) == 0 {
			// This group has no timestamps yet, for example after a restore. Store its versions under the current time.
			k.slot = k.nowSlot
			k.minNextSlot = k.nowSlot
			k.err = k.history.checkHasTimes()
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

// Wants implements mvcc.Keeper. It reports whether to copy a version of key to the history. The second argument is the
// revision at which that version became obsolete, for example by being overwritten.
func (k *keeper) Wants(key []byte, by int64) bool {
	// Skip the revisions that are already in the history (k.covered), because a scrub may repeat work after a crash.
	return k.err == nil && k.history.classes.keeps(key) && !contains(k.covered, by)
}

// Part implements mvcc.Keeper. The sstables of the parts do not overlap, because each batch has a slot of its own.
func (k *keeper) Part(i int) func(key []byte, rev mvcc.Revision, record []byte) {
	for len(k.parts) <= i {
		k.parts = append(k.parts, &keeperPart{writer: newRunWriter(k.history)})
	}
	p := k.parts[i]
	return func(key []byte, rev mvcc.Revision, record []byte) {
		if isTombstone := len(record) == 0; k.err == nil && p.err == nil && (rev.Main <= k.newestKept || isTombstone) {
			p.err = p.writer.add(k.slot, key, rev, record)
		}
	}
}

// EndRound implements mvcc.Keeper.
func (k *keeper) EndRound(to int64) {
	st := k.history
	written, err := k.closeParts()
	k.err = errors.Join(k.err, err)
	i := Interval{From: max(k.from, k.lastMissing), Since: st.cfg.Clock.Now()}
	i.To = max(i.From, to)
	if k.err == nil {
		var m mvcc.Moment
		var ok bool
		if m, ok, k.err = k.store.MomentOf(i.From); ok {
			i.Since = m.Time
		}
	}
	isSealing := k.from < k.sealUntil
	if k.err == nil {
		// Give the closure a copy of k's field, to avoid a data race. If the database fails, st.do returns at once and
		// leaves the closure running.
		g := k.group
		if isSealing {
			g = sealedGroup(g)
		}
		k.err = st.do(func() error { return st.ingestRun(g, i, written) })
	}
	if k.err == nil && isSealing {
		st.noteSealed(k.group, k.newestKept, to)
	}
	if k.err == nil {
		return
	}
	k.lastMissing = max(k.lastMissing, k.to)
	if errors.Is(k.err, errNoTimes) {
		// This error is expected during an upgrade, because timestamps are not recorded until all members support them.
		st.cfg.Logger.Info("not saving compacted versions to the history, because no revision has a timestamp yet",
			"group", k.group, "up_to_revision", to)
	} else {
		st.FailedSaves.Add(1)
		st.cfg.Logger.Warn("cannot save compacted versions to the history; they are lost",
			"group", k.group, "above_revision", k.from, "up_to_revision", to, "error", k.err)
	}
	st.discardRun(written)
}

// noteSealed reports that a lack of disk space has cost the given revisions.
func (st *Store) noteSealed(g mvcc.GroupID, from, to int64) {
	st.FailedSaves.Add(1)
	if skipped, ok := st.sealLogThrottle.Allow(st.cfg.Clock.Now()); ok {
		st.cfg.Logger.Warn("too little disk space is free, so the history gets a gap; it keeps what it has",
			"needed_bytes", minFreeBytes, "group", g, "above_revision", from, "up_to_revision", to, "suppressed", skipped)
	}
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
