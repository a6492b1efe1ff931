package history

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// Interval is a range (From, To] of a group's revisions. The field Since holds the approximate time of revision From.
type Interval struct {
	From, To int64
	Since    time.Time
}

// contains reports whether a revision is in one of the sorted intervals.
func contains(all []Interval, rev int64) bool {
	for i := len(all) - 1; i >= 0; i-- { // Most lookups hit the last interval.
		if rev > all[i].From {
			return rev <= all[i].To
		}
	}
	return false
}

// The history tracks the revisions for which it is complete. A revision can overwrite or delete old versions. Once all
// those versions have been copied to the history, the revision is "covered".
//
// Each [Interval] of covered revisions is stored as one row. The key holds Interval.From, and the value holds the other
// fields. Adjacent intervals are merged. A gap between intervals means that versions were lost: the history was
// disabled or had failed, or this member received a snapshot.

func intervalKey(g mvcc.GroupID, from int64) []byte {
	key := binary.BigEndian.AppendUint16([]byte{tableCoverage}, uint16(g))
	return engine.AppendPrefix(binary.BigEndian.AppendUint64(key, uint64(from)))
}

func (i Interval) encode() []byte {
	row := binary.BigEndian.AppendUint64(nil, uint64(i.To))
	return binary.BigEndian.AppendUint64(row, uint64(i.Since.UnixMilli()))
}

var errBadCoverage = errors.New("history: the stored list of available revisions is damaged")

func splitInterval(key, row []byte) (g mvcc.GroupID, i Interval, err error) {
	if len(key) != 1+2+8+1 || len(row) != 16 {
		return 0, i, fmt.Errorf("%w: malformed row with key %x and value %x", errBadCoverage, key, row)
	}
	i = Interval{
		From:  int64(binary.BigEndian.Uint64(key[3:])),
		To:    int64(binary.BigEndian.Uint64(row)),
		Since: time.UnixMilli(int64(binary.BigEndian.Uint64(row[8:]))),
	}
	if i.From < 0 || i.To < i.From {
		return 0, i, fmt.Errorf("%w: invalid interval from %d to %d", errBadCoverage, i.From, i.To)
	}
	return mvcc.GroupID(binary.BigEndian.Uint16(key[1:])), i, nil
}

// intervals holds, for each group, the sorted revision ranges that the history covers. It is copied on write.
type intervals map[mvcc.GroupID][]Interval

// readIntervals returns the intervals that are stored in tableCoverage.
func readIntervals(db *engine.DB) (intervals, error) {
	all := intervals{}
	err := each(db, tableCoverage, func(key, row []byte) error {
		g, i, err := splitInterval(key, row)
		all[g] = append(all[g], i)
		return err
	})
	return all, err
}

// mergeInterval merges newInterval into the sorted intervals of group g. It writes the change to the given batch, and
// returns the merged list.
func mergeInterval(batch *engine.Batch, g mvcc.GroupID, existing []Interval, newInterval Interval) ([]Interval, error) {
	var before, after []Interval
	for _, i := range existing {
		switch {
		case i.To < newInterval.From:
			before = append(before, i)
		case i.From > newInterval.To:
			after = append(after, i)
		case i.From <= newInterval.From:
			newInterval = Interval{i.From, max(newInterval.To, i.To), i.Since}
		default:
			newInterval.To = max(newInterval.To, i.To)
			if err := batch.Delete(intervalKey(g, i.From), nil); err != nil {
				return nil, err
			}
		}
	}
	out := append(append(before, newInterval), after...)
	return out, batch.Set(intervalKey(g, newInterval.From), newInterval.encode(), nil)
}

// Covered returns the revision intervals for which group g's history was recorded without gaps, oldest first. An
// interval stays listed after its data expires.
func (st *Store) Covered(g mvcc.GroupID) []Interval {
	st.mu.Lock()
	defer st.mu.Unlock()
	return st.covered[g]
}

// sealedGroup returns the ID under which the sealed intervals of group g are stored. No real group has such an ID, so older
// releases ignore them. It is part of the file format, and should not be changed.
//
// While disk space is short, the history gets only the tombstones, and the versions that were current when the lack began. The
// revisions of that time form a sealed interval. Its own moments are lost, but all earlier ones stay exact.
func sealedGroup(g mvcc.GroupID) mvcc.GroupID { return g | 1<<15 }

// reaching returns the interval that contains rev.
func reaching(all []Interval, rev int64) (Interval, bool) {
	i := slices.IndexFunc(all, func(i Interval) bool { return i.From < rev && rev <= i.To })
	if i < 0 {
		return Interval{}, false
	}
	return all[i], true
}

// Reach describes how far back a group's history is exact.
type Reach struct {
	// From is the first exact revision, and Since is its approximate time, if known.
	From  int64
	Since time.Time
	// Gaps lists the later intervals that a lack of disk space has cost, newest first. Their bounds are exact revisions.
	Gaps []Interval
	// HasOlder is set if the history also holds versions from before an earlier loss.
	HasOlder bool
}

// Reach returns how far back the history of group g is exact, given that the state is exact from revision rev on.
func (st *Store) Reach(g mvcc.GroupID, rev int64) Reach {
	st.mu.Lock()
	covered := st.covered[g]
	sealed := st.covered[sealedGroup(g)]
	st.mu.Unlock()
	r := Reach{From: rev}
	if n := len(covered); n > 0 && covered[n-1].To >= rev {
		r = Reach{From: covered[n-1].From, Since: covered[n-1].Since}
	}
	for {
		gap, ok := reaching(sealed, r.From)
		if !ok {
			break
		}
		r.Gaps = append(r.Gaps, Interval{From: gap.From, To: r.From})
		r.From = gap.From
		r.Since = gap.Since
		if before, ok := reaching(covered, r.From); ok {
			r.From = before.From
			r.Since = before.Since
		}
	}
	isOlder := func(i Interval) bool { return i.To < r.From }
	r.HasOlder = slices.ContainsFunc(covered, isOlder) || slices.ContainsFunc(sealed, isOlder)
	return r
}
