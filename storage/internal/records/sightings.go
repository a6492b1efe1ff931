package records

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/internal/node"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// A copy stamps a revision when it stores it. That is the revision's time only while the copy keeps up with its source, which
// sightings prove: the source had revision R at time T, and the copy has R. A revision that comes more than MaxSightingAge after
// the last sighting opens an absence, which is recorded before that revision. So after a crash every timestamp outside of the
// absences is true, and the sightings themselves need to be saved only rarely.

const (
	// sightingsTable has the row sightingsRow, which holds a storedSightings as JSON. This is part of the file format, and
	// should not be changed.
	sightingsTable = "sightings"
	sightingsRow   = "all"

	// MaxSightingAge is the greatest delay of a change that counts as timely.
	MaxSightingAge = 3 * time.Second
	// maxAbsences limits the recorded absences. The oldest two are joined to make room.
	maxAbsences = 256
	// maxAwaited limits the sightings that wait for their revisions. The oldest makes room.
	maxAwaited = 8
	// saveCheckInterval is the least time between two saves of a sighting.
	saveCheckInterval = 5 * time.Second
	// sharedSaveInterval replaces it in a cluster of several members. It must be well below MaxSightingAge.
	sharedSaveInterval = 200 * time.Millisecond
	// maxUnsaved is how much seen time a crash may cost a copy whose source is idle.
	maxUnsaved = time.Minute
	// behindTimeout is the time without a sighting after which IsBehind reports true.
	behindTimeout = time.Minute
)

type storedSightings struct {
	// Seen is a time at which the copy had all changes of its source.
	Seen     time.Time     `json:"seen,omitzero"`
	Absences mvcc.Absences `json:"absences,omitempty"`

	// version is that of sightingsTable.
	version int64
}

// open returns the absence that lasts, or nil.
func (s *storedSightings) open() *mvcc.Absence {
	if n := len(s.Absences); n > 0 && s.Absences[n-1].IsOpen() {
		return &s.Absences[n-1]
	}
	return nil
}

// begin opens an absence after the given moment, unless one is open.
func (s *storedSightings) begin(last mvcc.Moment, now time.Time) (isChanged bool) {
	if s.open() != nil {
		return false
	}
	a := mvcc.Absence{From: last.Revision, FromTime: last.Time}
	if last.Time.IsZero() {
		a = mvcc.Absence{FromTime: now}
	}
	s.Absences = append(s.Absences, a)
	return true
}

// end closes the open absence at a sighting. An absence in which nothing has changed is dropped.
func (s *storedSightings) end(at mvcc.Moment) (isChanged bool) {
	a := s.open()
	if a == nil || at.Revision < a.From {
		return false
	}
	s.Seen = at.Time
	a.To = at.Revision
	a.ToTime = at.Time
	if a.From == a.To {
		s.Absences = s.Absences[:len(s.Absences)-1]
	}
	return true
}

// SightingsConfig connects [Sightings] to a member.
type SightingsConfig struct {
	// Newest returns the member's revision, and its timestamp or the zero time.
	Newest func(context.Context) (mvcc.Moment, error)
	// IsAlone reports whether the cluster has one member.
	IsAlone func() bool
	// WriteRecords changes a table, provided that it has the given version.
	WriteRecords func(ctx context.Context, table string, version int64, writes []mvcc.RecordWrite) (int64, error)
}

// Sightings knows for which times the destination of a migration can tell the state of its source.
type Sightings struct {
	env     *node.Env
	records *Cache
	cfg     SightingsConfig

	// decoded caches sightingsTable.
	decoded atomic.Pointer[storedSightings]
	// lastMillis is the time of the newest sighting whose revision the copy has, or 0.
	lastMillis atomic.Int64
	// advanced is notified when lastMillis has changed.
	advanced node.Notifier

	// mu guards awaited, and is held from a decision to its write of sightingsTable.
	mu sync.Mutex
	// awaited holds the sightings whose revisions the copy lacks, oldest first.
	awaited []mvcc.Moment
}

// NewSightings returns the Sightings of a member. The caller must run [Sightings.Loop].
func NewSightings(env *node.Env, records *Cache, cfg SightingsConfig) *Sightings {
	return &Sightings{env: env, records: records, cfg: cfg}
}

// now returns the wall clock's time, as timestamps have it. So a jump of the clock opens an absence too.
func (s *Sightings) now() time.Time { return time.UnixMilli(s.env.Clock.Now().UnixMilli()) }

// last returns the time of this process's newest sighting, or the zero time.
func (s *Sightings) last() time.Time {
	if ms := s.lastMillis.Load(); ms != 0 {
		return time.UnixMilli(ms)
	}
	return time.Time{}
}

func isTimely(sighting, at time.Time) bool { return at.Sub(sighting).Abs() <= MaxSightingAge }

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

func (s *Sightings) isMigrating() (bool, error) {
	_, rows, err := s.records.Get(MigrationTable)
	return rows[MigrationOn] != nil, err
}

// stored returns the content of sightingsTable. The caller must not modify it.
func (s *Sightings) stored() (*storedSightings, error) {
	version, rows, err := s.records.Get(sightingsTable)
	if cached := s.decoded.Load(); err != nil || (cached != nil && cached.version == version) {
		return cached, err
	}
	stored := &storedSightings{version: version}
	if row := rows[sightingsRow]; row != nil {
		if err := json.Unmarshal(row, stored); err != nil {
			return nil, fmt.Errorf("member: cannot decode the record of a copy's absences: %w", err)
		}
	}
	s.decoded.Store(stored)
	return stored, nil
}

// updateLocked writes sightingsTable, if change reports that it has modified its argument.
func (s *Sightings) updateLocked(ctx context.Context, change func(*storedSightings) bool) error {
	for {
		stored, err := s.stored()
		if err != nil {
			return err
		}
		next := storedSightings{Seen: stored.Seen, Absences: slices.Clone(stored.Absences)}
		if !change(&next) {
			return nil
		}
		if all := next.Absences; len(all) > maxAbsences {
			all[1].From = all[0].From
			all[1].FromTime = all[0].FromTime
			next.Absences = all[1:]
		}
		row, err := json.Marshal(next)
		if err != nil {
			return err
		}
		_, err = s.cfg.WriteRecords(ctx, sightingsTable, stored.version, []mvcc.RecordWrite{{Key: sightingsRow, Value: row}})
		if !errors.Is(err, evaluate.ErrRecordsChanged) {
			return err
		}
		if err := s.records.Wait(ctx, sightingsTable, stored.version+1); err != nil {
			return err
		}
	}
}

// lastSeen returns the stored absences, and the last moment that the copy can tell unless one of them is open.
func (s *Sightings) lastSeen(ctx context.Context) (mvcc.Moment, mvcc.Absences, error) {
	// Read the table last. Then it has the absence of a late revision.
	sighted := s.last()
	newest, err := s.cfg.Newest(ctx)
	if err != nil {
		return newest, nil, err
	}
	stored, err := s.stored()
	if err != nil {
		return newest, nil, err
	}
	newest.Time = later(newest.Time, later(sighted, stored.Seen))
	return newest, stored.Absences, nil
}

// Absences returns the periods that the copy has not seen. While a migration runs, the last one is open: at least the time
// since the last sighting is unknown. The caller must not modify the result.
func (s *Sightings) Absences(ctx context.Context) (mvcc.Absences, error) {
	isMigrating, err := s.isMigrating()
	if err != nil {
		return nil, err
	}
	if !isMigrating {
		stored, err := s.stored()
		if err != nil {
			return nil, err
		}
		return stored.Absences, nil
	}
	last, absences, err := s.lastSeen(ctx)
	all := storedSightings{Absences: slices.Clone(absences)}
	all.begin(last, s.now())
	return all.Absences, err
}

// Await waits for a sighting at or after t, for as long as the copy is in step.
func (s *Sightings) Await(ctx context.Context, t time.Time) {
	for ctx.Err() == nil && s.env.StopCtx().Err() == nil {
		advanced := s.advanced.Wait()
		// Only the table tells the other members of a sighting.
		stored, err := s.stored()
		if isMigrating, _ := s.isMigrating(); err != nil || !isMigrating {
			return
		}
		last := later(s.last(), stored.Seen)
		left := last.Add(MaxSightingAge).Sub(s.now())
		if !last.Before(t) || left <= 0 || left > MaxSightingAge {
			return
		}
		_ = s.env.Await(ctx, advanced, min(left, sharedSaveInterval))
	}
}

// IsBehind reports whether a migration is running, and has not been in step for a while.
func (s *Sightings) IsBehind() bool {
	if isMigrating, _ := s.isMigrating(); !isMigrating {
		return false
	}
	stored, err := s.stored()
	return err != nil || s.now().Sub(later(s.last(), stored.Seen)) > behindTimeout
}

// Sight notes that the source had the given revision, and no later one, some time ago.
func (s *Sightings) Sight(ctx context.Context, revision int64, age time.Duration) error {
	at := mvcc.Moment{Revision: revision, Time: s.now().Add(-age.Truncate(time.Millisecond))}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.awaited = append(s.awaited, at); len(s.awaited) > maxAwaited {
		s.awaited = s.awaited[1:]
	}
	return s.advanceLocked(ctx)
}

// advanceLocked takes up the sightings whose revisions have arrived.
func (s *Sightings) advanceLocked(ctx context.Context) error {
	if isMigrating, err := s.isMigrating(); !isMigrating {
		return err
	}
	newest, err := s.cfg.Newest(ctx)
	for err == nil && len(s.awaited) > 0 && s.awaited[0].Revision <= newest.Revision {
		at := s.awaited[0]
		s.awaited = s.awaited[1:]
		if !isTimely(at.Time, s.now()) {
			continue // The revisions after it may have been late too.
		}
		if err = s.updateLocked(ctx, func(stored *storedSightings) bool { return stored.end(at) }); err == nil {
			s.lastMillis.Store(at.Time.UnixMilli())
			s.advanced.Notify()
		}
	}
	return err
}

// Import calls store, which stores the source's revisions up to the given one. It opens an absence if they are late.
func (s *Sightings) Import(ctx context.Context, revision int64, store func() error) error {
	isMigrating, err := s.isMigrating()
	if err != nil {
		return err
	}
	if !isMigrating {
		return store()
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	before, _, err := s.lastSeen(ctx)
	if err != nil {
		return err
	}
	if revision <= before.Revision {
		return store()
	}
	beginIfLate := func(at time.Time) error {
		return s.updateLocked(ctx, func(stored *storedSightings) bool { return !isTimely(s.last(), at) && stored.begin(before, s.now()) })
	}
	if err := beginIfLate(s.now()); err != nil {
		return err
	}
	if err := store(); err != nil {
		return err
	}
	// The write may have waited for its timestamp.
	after, err := s.cfg.Newest(ctx)
	if err == nil && after.Time.After(before.Time) {
		err = beginIfLate(after.Time)
	}
	if err != nil {
		return err
	}
	return s.advanceLocked(ctx)
}

// End closes the time since the last sighting. Call it before a migration ends, and the copy begins to make its own revisions.
func (s *Sightings) End(ctx context.Context) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	last, _, err := s.lastSeen(ctx)
	if err != nil || last.Revision <= mvcc.FirstRevision {
		return err
	}
	now := s.now()
	return s.updateLocked(ctx, func(stored *storedSightings) bool {
		if !isTimely(last.Time, now) {
			stored.begin(last, now)
		}
		a := stored.open()
		if a != nil {
			a.To = last.Revision
			a.ToTime = now
			stored.Seen = now
		}
		return a != nil
	})
}

// Save stores the last sighting, if it is new.
func (s *Sightings) Save(ctx context.Context) error {
	if s.last().IsZero() {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.updateLocked(ctx, func(stored *storedSightings) bool {
		isNew := s.last().After(stored.Seen)
		stored.Seen = s.last()
		return isNew
	})
}

// isSaveDue reports whether the last sighting is worth a write.
func (s *Sightings) isSaveDue(ctx context.Context) bool {
	if !s.cfg.IsAlone() || !isTimely(s.last(), s.now()) {
		return true // Other members depend on the table, or no further sighting may come.
	}
	newest, err := s.cfg.Newest(ctx)
	stored, storedErr := s.stored()
	return err == nil && storedErr == nil && s.last().Sub(later(newest.Time, stored.Seen)) >= maxUnsaved
}

// Loop saves sightings until ctx ends.
func (s *Sightings) Loop(ctx context.Context) {
	var saved time.Time
	for ctx.Err() == nil {
		advanced := s.advanced.Wait()
		last := s.last()
		if last.Equal(saved) {
			select {
			case <-advanced:
			case <-ctx.Done():
			}
			continue
		}
		interval := saveCheckInterval
		if !s.cfg.IsAlone() {
			interval = sharedSaveInterval
		}
		s.env.Sleep(ctx, interval)
		// After a failure, a crash merely costs more seen time.
		if s.isSaveDue(ctx) && s.Save(ctx) == nil {
			saved = last
		}
	}
}
