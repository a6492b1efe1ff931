package mvcc

import (
	"bytes"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/pebbledash/pebbledash/storage/engine"
)

// Store is one group's state. The package's doc lists the methods that may be called concurrently.
type Store struct {
	db    *engine.DB
	group GroupID

	// revision is the greatest revision that readers may see.
	revision atomic.Int64
	// compacted is the compacted revision, 0 if there never was a compaction.
	compacted atomic.Int64
	// scrubbed is the revision up to which [Store.Scrub] has deleted compacted versions.
	scrubbed atomic.Int64
	// scrubStartedRev is the revision up to which Scrub has started to delete compacted versions.
	scrubStartedRev atomic.Int64
	// partlyScrubbed is set while the revision in Store.scrubbed is only partly scrubbed (see scrublong.go).
	partlyScrubbed atomic.Bool
	// scrubResumed is set when Scrub makes progress, and cleared by Open and by a raft snapshot. While it is false,
	// Scrub starts again at the last scrubbed revision, because that revision may be only partly scrubbed (see
	// scrublong.go).
	// Guarded by scrubMu.
	scrubResumed bool
	// roundChanges estimates how many changes fit in [Keeper.MaxRoundBytes]. 0 means no limit.
	roundChanges int
	// scrubMu serializes WriteTombstones, AddHeadRows, PruneTimestamps, Ingest.Commit, and the steps of Scrub.
	// Lock order: scrubMu, then commitMu.
	scrubMu sync.Mutex
	// ingestCount counts the ingested raft snapshots. Readers and Scrub use it to detect that a snapshot was ingested
	// while they ran. It changes under scrubMu.
	ingestCount atomic.Int64
	// beforeViewHook, if set by a test, runs just before Store.view opens its iterator.
	beforeViewHook func()
	// keeper receives the compacted versions that Scrub is about to delete. It is nil until SetKeeper is called.
	keeper Keeper

	// commitMu keeps the applier from writing during [Store.WriteTombstones] and [Store.AddHeadRows]. No other lock is
	// taken while it is held.
	commitMu sync.Mutex
	// bulk holds the unfinished BulkDeletes. The applying goroutine changes this field under either scrubMu
	// or commitMu. So WriteTombstones, the only other writer, must hold both locks.
	bulk atomic.Pointer[bulkDeletes]
	// missingTombstones counts the deleted keys whose tombstones are not written yet. Changing it requires the same
	// locks as changing Store.bulk.
	missingTombstones atomic.Int64
	// lastBulk is an upper bound on the revisions of the store's BulkDeletes. See LastBulk.
	lastBulk atomic.Int64
	// workDone is the progress counter that WorkDone returns.
	workDone atomic.Int64

	// applied is the position of the last applied log entry. The applying goroutine owns it.
	applied Applied
	// decidedCompaction is the revision of the last compaction in the log. That compaction might not be in effect yet.
	// The applying goroutine owns this field.
	decidedCompaction int64
	// scratch is owned by the applying goroutine.
	scratch scratch
	// staged holds the pieces of an incomplete entry. The applying goroutine owns it.
	staged      [][]byte
	stagedBytes atomic.Int64
	// partlyAppliedRev is nonzero while a very large log entry is only partly applied. It is the highest revision of
	// that entry that has been written to the state. The applying goroutine owns this field.
	partlyAppliedRev int64
	// longBytes is the size above which a log entry's effects are written in several batches. See SetLongBytes.
	longBytes int
	// compactionsDeferred delays each compaction until [Store.Compact] is called. By default, a compaction takes effect
	// when its log entry is applied.
	compactionsDeferred bool

	// bytes is the uncompressed size of the stored versions: all bytes ever written, minus those freed.
	bytes atomic.Int64
	// freed is the total size of the compacted versions that have been deleted. Guarded by scrubMu.
	freed int64

	// writesHeadRows is set by EnableHeadRows.
	writesHeadRows atomic.Bool
	// keepsCounts is set by EnableRunningCounts.
	keepsCounts atomic.Bool
	// meanReadWait is the time that a lookup of a key's metadata has lately spent reading files, in nanoseconds.
	meanReadWait atomic.Int64

	// indexRowsRead counts the rows of the revision index that reads of changes have visited. Tests use it.
	indexRowsRead atomic.Int64

	counts    Counts
	running   runningCounts
	gaps      gaps
	summaries summaries
	stats     statCounters
}

// Open opens the group's state in db. The database may be empty.
func Open(db *engine.DB, group GroupID) (*Store, error) {
	s := &Store{db: db, group: group, longBytes: defaultLongBytes}
	if err := s.load(); err != nil {
		return nil, err
	}
	return s, nil
}

// load reads the store's metadata from the database. It runs in Open, and after a raft snapshot is ingested.
func (s *Store) load() error {
	row, err := s.readMeta(metaApplied)
	if err != nil {
		return err
	}
	applied := Applied{Revision: FirstRevision}
	if row != nil {
		if applied, err = decodeApplied(row); err != nil {
			return err
		}
	}
	compacted, err := s.readMetaRevision(metaCompacted)
	if err != nil {
		return err
	}
	if s.partlyAppliedRev, err = s.readMetaRevision(metaPartlyApplied); err != nil {
		return err
	}
	if err = errors.Join(s.loadStaged(), s.loadBulk()); err != nil {
		return err
	}
	scrubbed, err := s.readMetaRevision(metaScrubbed)
	if err != nil {
		return err
	}
	partlyScrubbed, err := s.hasUnscrubbedVersions(scrubbed)
	if err != nil {
		return fmt.Errorf("mvcc: cannot check whether compacted versions remain: %w", err)
	}
	s.applied = applied
	s.decidedCompaction = compacted
	if err := s.loadBytes(); err != nil {
		return err
	}
	s.scrubbed.Store(scrubbed)
	s.partlyScrubbed.Store(partlyScrubbed)
	s.scrubResumed = false
	s.Compact(scrubbed)
	if !s.compactionsDeferred {
		s.Compact(compacted)
	}
	s.running.reset(applied.Revision)
	s.gaps.reset(max(applied.Revision, s.partlyAppliedRev))
	s.scratch.headless = headlessKeys{}
	// Set s.revision last, so that a reader that sees the revision also sees all its effects. Batch.Commit uses the
	// same order.
	s.revision.Store(applied.Revision)
	return nil
}

// DeferCompactions lets the caller decide when compactions take effect. The caller must then call [Store.Compact] for
// each compaction, once all groups have reached its revision.
//
// DeferCompactions returns the revision of the last compaction in the log. Call it before using the store.
func (s *Store) DeferCompactions() (decided int64) {
	s.compactionsDeferred = true
	s.compacted.Store(s.scrubbed.Load())
	return s.decidedCompaction
}

// DecidedCompaction returns the revision of the last compaction in the log. Once entries are applied, only the
// applying goroutine may call it.
func (s *Store) DecidedCompaction() int64 { return s.decidedCompaction }

// Compact puts a compaction at rev into effect: reads below rev are refused, and Scrub may delete the freed versions.
// Compact does nothing if a later compaction is in effect.
// REQUIRES: the store has applied all its changes up to rev.
func (s *Store) Compact(rev int64) {
	s.summaries.dropBelow(rev)
	for {
		before := s.compacted.Load()
		if rev <= before || s.compacted.CompareAndSwap(before, rev) {
			return
		}
	}
}

// WorkDone returns a progress counter for long operations. The counter increases while the store counts the keys of a
// bulk delete, or applies a log entry in several batches.
func (s *Store) WorkDone() int64 { return s.workDone.Load() }

// Group returns the store's group.
func (s *Store) Group() GroupID { return s.group }

// StoresOf returns the stores that hold the keys of span. For a single Store, the answer is always s itself.
func (s *Store) StoresOf(span Span) []Segment { return []Segment{{Store: s, Span: span}} }

// Revision returns the greatest revision that readers may see.
func (s *Store) Revision() int64 { return s.revision.Load() }

// Compacted returns the compacted revision, 0 if there never was a compaction.
func (s *Store) Compacted() int64 { return s.compacted.Load() }

// Applied returns how far the log has been applied. Only the applying goroutine may call it.
func (s *Store) Applied() Applied { return s.applied }

// Members calls fn for each cluster member. An empty row marks a removed member. fn may retain row.
func (s *Store) Members(fn func(id uint64, row []byte)) error {
	return s.group.readMembers(s.each, fn)
}

// rowSource is Store.each or View.each.
type rowSource func(lower, upper []byte, fn func(key, row []byte) error) error

func (g GroupID) readMembers(each rowSource, fn func(id uint64, row []byte)) error {
	lower, upper := g.bounds(tableMember)
	return each(lower, upper, func(key, row []byte) error {
		id, err := splitMemberKey(key)
		if err == nil {
			fn(id, bytes.Clone(row))
		}
		return err
	})
}

// each calls fn for every row in [lower, upper). key and row are valid only during the call.
func (s *Store) each(lower, upper []byte, fn func(key, row []byte) error) error {
	it, err := s.db.NewIter(&engine.IterOptions{LowerBound: lower, UpperBound: upper})
	if err != nil {
		return fmt.Errorf("mvcc: %w", err)
	}
	return eachRow(it, fn)
}

// eachRow calls fn for every row of an iterator, and closes the iterator.
func eachRow(it *engine.Iterator, fn func(key, row []byte) error) (err error) {
	for ok := it.First(); ok && err == nil; ok = it.Next() {
		var row []byte
		if row, err = it.ValueAndErr(); err == nil {
			err = fn(it.Key(), row)
		}
	}
	if cerr := it.Close(); err == nil && cerr != nil {
		err = fmt.Errorf("mvcc: %w", cerr)
	}
	return err
}
