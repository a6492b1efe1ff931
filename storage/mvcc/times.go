package mvcc

import (
	"encoding/binary"
	"errors"
	"fmt"
	"sort"
	"time"

	"github.com/pebbledash/pebbledash/storage/engine"
)

// This file stores the times at which revisions were created. Only some revisions have a timestamp, because the
// sequencer normally adds at most one per second in each group. A revision without a timestamp was created at most a
// second after the preceding timestamp.
//
// All members store the same timestamps. The times can jump backwards when a new sequencer's clock takes over.

// Moment is a revision and the time of its creation.
type Moment struct {
	Revision int64
	Time     time.Time
}

// addTime stores b.time as the timestamp of the batch's current revision, and clears b.time.
func (b *Batch) addTime() error {
	b.keyBuf = b.store.group.timeKey(b.keyBuf[:0], b.main)
	b.valueBuf = binary.BigEndian.AppendUint64(b.valueBuf[:0], uint64(b.time))
	b.time = 0
	return b.pb.Set(b.keyBuf, b.valueBuf, nil)
}

func splitTime(key, row []byte) (Moment, error) {
	if len(key) != tablePrefixLen+9 || len(row) != 8 {
		return Moment{}, fmt.Errorf("mvcc: the timestamp record of a revision is malformed (key %x, value %x)", key, row)
	}
	return Moment{
		Revision: int64(binary.BigEndian.Uint64(key[tablePrefixLen:])),
		Time:     time.UnixMilli(int64(binary.BigEndian.Uint64(row))),
	}, nil
}

// times opens an iterator over the timestamps of revisions.
func (s *Store) times() (*engine.Iterator, error) {
	lower, upper := s.group.bounds(tableTime)
	it, err := s.db.NewIter(&engine.IterOptions{LowerBound: lower, UpperBound: upper})
	if err != nil {
		return nil, fmt.Errorf("mvcc: cannot read revision times: %w", err)
	}
	return it, nil
}

// momentAt decodes the iterator's current row. ok is false if the iterator is exhausted.
func momentAt(it *engine.Iterator, valid bool) (m Moment, ok bool, err error) {
	if !valid {
		return m, false, it.Error()
	}
	row, err := it.ValueAndErr()
	if err == nil {
		m, err = splitTime(it.Key(), row)
	}
	return m, err == nil, err
}

// Moments returns up to n stored timestamps, in revision order. The list starts with the last timestamp at or before
// revision rev. If there is none, the list starts with the oldest timestamp.
func (s *Store) Moments(rev int64, n int) (all []Moment, err error) {
	it, err := s.times()
	if err != nil {
		return nil, err
	}
	defer func() { _ = it.Close() }()
	valid := it.SeekLT(s.group.timeKey(nil, rev+1)) || (it.Error() == nil && it.First())
	for ; valid && len(all) < n; valid = it.Next() {
		m, _, err := momentAt(it, valid)
		if err != nil {
			return nil, err
		}
		all = append(all, m)
	}
	return all, it.Error()
}

// MomentOf returns the last timestamp stored at or before revision rev. ok is false if there is none.
func (s *Store) MomentOf(rev int64) (m Moment, ok bool, err error) {
	it, err := s.times()
	if err != nil {
		return m, false, err
	}
	defer func() { _ = it.Close() }()
	return momentAt(it, it.SeekLT(s.group.timeKey(nil, rev+1)))
}

// MomentAfter returns the first [Moment] after t. ok is false if there is none.
func (s *Store) MomentAfter(t time.Time) (m Moment, ok bool, err error) {
	it, err := s.times()
	if err != nil {
		return m, false, err
	}
	defer func() { _ = it.Close() }()
	last, ok, err := momentAt(it, it.Last())
	if err != nil || !ok || !last.Time.After(t) {
		return m, false, err
	}
	after := func(rev int) bool {
		m, ok, merr := momentAt(it, it.SeekGE(s.group.timeKey(nil, int64(rev))))
		if merr != nil {
			err = merr
		}
		return !ok || m.Time.After(t)
	}
	m, ok, merr := momentAt(it, it.SeekGE(s.group.timeKey(nil, int64(sort.Search(int(last.Revision), after)))))
	return m, ok, errors.Join(err, merr)
}

// timestampPruneSlack is how long PruneTimestamps lets expired timestamps accumulate, so that it can delete many at
// once.
const timestampPruneSlack = time.Hour

// PruneTimestamps deletes the timestamps that are older than t, whether or not their revisions are compacted.
//
// The last timestamp before t is kept, because it also applies to later revisions, up to the next timestamp.
func (s *Store) PruneTimestamps(t, now time.Time) error {
	// Hold scrubMu, so that a snapshot cannot replace the store's rows during this call (see [Ingest]).
	s.scrubMu.Lock()
	defer s.scrubMu.Unlock()
	it, err := s.times()
	if err != nil {
		return err
	}
	defer func() { _ = it.Close() }()
	first, ok, err := momentAt(it, it.First())
	if !ok || t.Sub(first.Time).Abs() < timestampPruneSlack {
		return err
	}
	// Find the last expired timestamp. Do not use a binary search, because a wrong clock leaves the times unsorted.
	last := first
	for m := first; ok; m, ok, err = momentAt(it, it.Next()) {
		if !m.Time.After(t) {
			last = m
		} else if m.Time.Sub(now) < timestampPruneSlack { // Stop, unless m is far in the future (a wrong clock).
			break
		}
	}
	if err != nil || last.Revision == first.Revision {
		return err
	}
	lower, _ := s.group.bounds(tableTime)
	if err := s.db.DeleteRange(lower, s.group.timeKey(nil, last.Revision), engine.NoSync); err != nil {
		return fmt.Errorf("mvcc: cannot delete old revision timestamps: %w", err)
	}
	return nil
}
