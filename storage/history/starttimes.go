package history

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/route"
)

// tableStartTimes records how far back the history reaches. It has one row for each resource with its own retention
// limits, and one row for all other keys. A row holds the time before which versions may be missing, or 0 if none are
// missing. If the history is disabled, all versions are missing, so the row holds a time in the far future.
//
// A resource keeps its row when it returns to the default limits, because its deleted versions remain missing.
//
// A row whose name begins with a slash belongs to Store.planeStartTimes.

// readStartTimes loads st.startTimes from tableStartTimes.
func (st *Store) readStartTimes() error {
	return each(st.db, tableStartTimes, func(key, row []byte) error {
		if len(row) != 8 {
			return fmt.Errorf("%w: malformed row with key %x and value %x", errBadCoverage, key, row)
		}
		var t time.Time
		if ms := binary.BigEndian.Uint64(row); ms > 0 {
			t = time.UnixMilli(int64(ms))
		}
		if name := string(key[1 : len(key)-1]); strings.HasPrefix(name, "/") {
			st.planeStartTimes[name] = t
		} else {
			st.startTimes[name] = t
		}
		return nil
	})
}

func setStartTime(batch *engine.Batch, class string, t time.Time) error {
	var ms uint64
	if !t.IsZero() {
		ms = uint64(t.UnixMilli())
	}
	return batch.Set(engine.AppendPrefix(append([]byte{tableStartTimes}, class...)), binary.BigEndian.AppendUint64(nil, ms), nil)
}

// minYear is the earliest plausible year. A clock that shows an earlier year has not been set since the machine booted.
const minYear = 2026

// updateStartTimes updates the start time of each resource's history after a configuration change. For example, if the
// history has just been turned on for pods, that history starts now.
func (st *Store) updateStartTimes() error {
	now := st.cfg.Clock.Now()
	after := map[string]time.Time{}
	update := func(class string, enabled bool) {
		t, known := st.startTimes[class]
		if !known {
			// This resource has used the default limits so far, so it inherits the start time of the default class.
			// That class has the name "".
			t = st.startTimes[""]
		}
		if !enabled {
			t = MaxTime
		} else if t.Equal(MaxTime) || (t.After(now) && now.Year() >= minYear) {
			// Either the history was disabled until now, or it was trimmed while the clock was set to a future time.
			t = now
		}
		after[class] = t
	}
	for class := range st.startTimes {
		update(class, st.cfg.Limits.keeps())
	}
	for _, c := range st.classes.all {
		update(c.name, c.keeps())
	}
	batch := st.db.NewBatch()
	defer func() { _ = batch.Close() }()
	for class, t := range after {
		if err := setStartTime(batch, class, t); err != nil {
			return err
		}
	}
	st.startTimes = after
	for prefix, t := range st.planeStartTimes {
		if t.After(now) && now.Year() >= minYear {
			st.planeStartTimes[prefix] = now
			if err := setStartTime(batch, prefix, now); err != nil {
				return err
			}
		}
	}
	return batch.Commit(engine.Sync)
}

// noteMissing records that the history might be incomplete before the given time. Call it before deleting versions from
// the given slot, a period of ten minutes. noteMissing also drops the slot's size statistics for revisions up to rev.
//
// Only the classes of keys (see [class]) for which match returns true are affected.
//
// REQUIRES: st.writeMu is held.
func (st *Store) noteMissing(s slot, until time.Time, match func(class int) bool, rev int64) error {
	delete(st.slotSizes, s)
	batch := st.db.NewBatch()
	defer func() { _ = batch.Close() }()
	updated := map[string]time.Time{}
	st.mu.Lock()
	for name, t := range st.startTimes {
		// If a resource has been removed from the configuration, byName yields 0, the index of the default retention
		// limits.
		if match(st.classes.byName[name]) && t.Before(until) {
			updated[name] = until
		}
	}
	st.mu.Unlock()
	for name, t := range updated {
		if err := setStartTime(batch, name, t); err != nil {
			return err
		}
	}
	if err := st.deleteUsage(batch, s, match, rev); err != nil {
		return err
	}
	if err := batch.Commit(engine.Sync); err != nil {
		return err
	}
	st.mu.Lock()
	maps.Copy(st.startTimes, updated)
	st.mu.Unlock()
	st.SlotTrims.Add(1)
	for name := range updated {
		st.maybeWarnOfShortHistory(st.classes.all[st.classes.byName[name]], cmp.Or(name, "*"), until)
	}
	return nil
}

// noteMissingInPlanes is like noteMissing, for one class or allClasses in the control planes with the given roots. It
// keeps the size statistics, which all control planes share.
//
// REQUIRES: st.writeMu is held.
func (st *Store) noteMissingInPlanes(s slot, class int, untilByRoot map[string]time.Time) error {
	delete(st.slotSizes, s)
	batch := st.db.NewBatch()
	defer func() { _ = batch.Close() }()
	c := st.classes.all[max(class, 0)]
	for prefix, until := range untilByRoot {
		if c.name != "" && prefix != noPlane {
			prefix += c.name + "/"
		}
		st.mu.Lock()
		start := slices.MaxFunc([]time.Time{st.planeStartTimes[prefix], until}, time.Time.Compare)
		st.planeStartTimes[prefix] = start
		st.mu.Unlock()
		if err := setStartTime(batch, prefix, start); err != nil {
			return err
		}
		st.maybeWarnOfShortHistory(c, strings.Replace(prefix, noPlane, Other, 1), start)
	}
	st.SlotTrims.Add(1)
	return batch.Commit(engine.Sync)
}

// overlaps reports whether span may have keys of an entry in st.planeStartTimes.
func (st *Store) overlaps(prefix string, span mvcc.Span) bool {
	if prefix != noPlane {
		return string(span.Key) < route.PathEnd(prefix) && (span.End == nil || string(span.End) > prefix)
	}
	root := newPlaneRoots(st.classes.planes).of(span.Key)
	return root == noPlane || span.End == nil || string(span.End) > route.PathEnd(root)
}

// shortWarningInterval is the least time between two warnings that the history is short.
const shortWarningInterval = time.Hour

// maybeWarnOfShortHistory warns if a class has been trimmed to less than half of its retention.
//
// REQUIRES: st.writeMu is held.
func (st *Store) maybeWarnOfShortHistory(c class, name string, start time.Time) {
	now := st.cfg.Clock.Now()
	if holds := max(now.Sub(start), 0); c.keeps() && holds < c.Retention/2 && now.Sub(st.lastShortWarning) >= shortWarningInterval {
		st.lastShortWarning = now
		st.cfg.Logger.Warn("the history holds much less time than its retention; raise its size limit, or free disk space",
			"resource", route.KubectlName(name), "holds", holds.Round(time.Second), "retention", c.Retention, "max_bytes", min(c.MaxBytes, st.MaxBytes()))
	}
}

// Since returns the start time of the given span's history. It returns the zero time if no old versions have been
// deleted yet. ok is false if the history is turned off for some keys in span.
func (st *Store) Since(span mvcc.Span) (since time.Time, ok bool) {
	seen := st.clock.read()
	advanceSince := func(startTime time.Time, l Limits) {
		if startTime.IsZero() {
			return
		}
		// The history begins at the time up to which it was trimmed, or at the retention cutoff if that is later.
		for _, t := range []time.Time{startTime, seen.ago(l.Retention)} {
			if t.After(since) {
				since = t
			}
		}
	}
	ok = true
	st.mu.Lock()
	defer st.mu.Unlock()
	for _, i := range st.classes.inSpan(span) {
		c := st.classes.all[i]
		if !c.keeps() {
			ok = false
			continue
		}
		advanceSince(st.startTimes[c.name], c.Limits)
	}
	// A resource that now uses the default limits may once have had stricter limits of its own. Its history may
	// therefore start later than that of the default class.
	for name, t := range st.startTimes {
		if _, hasOwnLimits := st.classes.byName[name]; !hasOwnLimits && name != "" && st.cfg.Limits.keeps() && st.classes.touches(name, span) {
			advanceSince(t, st.cfg.Limits)
		}
	}
	for prefix, t := range st.planeStartTimes {
		if t.After(since) && st.overlaps(prefix, span) {
			since = t
		}
	}
	return since, ok
}

// Horizon returns the start time of the given key's history. If the history is turned off for the key, Horizon returns
// [MaxTime], a time in the far future.
func (st *Store) Horizon(key []byte) time.Time {
	c := st.classes.all[st.classes.of(key)]
	if !c.keeps() {
		return MaxTime
	}
	horizon := st.Ago(c.Retention)
	st.mu.Lock()
	defer st.mu.Unlock()
	if startTime := st.startTimes[c.name]; startTime.After(horizon) {
		return startTime
	}
	return horizon
}
