package mvcc

import "context"

// SetTableBytes makes the ingest write tables of about n bytes.
func (in *Ingest) SetTableBytes(n uint64) { in.tableBytes = n }

// SetAfterReplaceHook makes Commit call fn after replacing the rows in Pebble, and before updating the store's
// in-memory state.
func (in *Ingest) SetAfterReplaceHook(fn func()) { in.afterReplaceHook = fn }

// Scrubbing reports whether a step of Scrub is running or blocked.
func (s *Store) Scrubbing() bool {
	if s.scrubMu.TryLock() {
		s.scrubMu.Unlock()
		return false
	}
	return true
}

// SetBeforeViewHook makes every read call fn between listing the pending bulk deletes and opening a Pebble read view.
func (s *Store) SetBeforeViewHook(fn func()) { s.beforeViewHook = fn }

// IsPartlyScrubbed reports whether Scrub has stopped in the middle of a revision.
func (s *Store) IsPartlyScrubbed() bool { return s.partlyScrubbed.Load() }

// IndexRowsRead returns the number of rows of the revision index that reads of changes have visited.
func (s *Store) IndexRowsRead() int64 { return s.indexRowsRead.Load() }

// RowsWalked returns the number of rows that the scanner has stepped over in its current key range.
func (sc *Scanner) RowsWalked() int { return rowsWalked(sc.it) }

// NumGaps returns the number of known gaps.
func (s *Store) NumGaps() int { return len(s.gaps.known) }

// DisableGaps makes the store do without gaps, until the next raft snapshot.
func (s *Store) DisableGaps() { s.gaps.reset(Latest) }

// NoteGapAround notes a gap, and calls fn after the check of the revision index.
func (s *Store) NoteGapAround(start, end string, fn func()) {
	s.gaps.beginNote(gap{start: start, end: end, since: s.Revision(), rows: 1000}, 0)
	fn()
	s.gaps.endNote(nil, true)
}

// AnnounceWrite does what Commit does before it writes.
func (b *Batch) AnnounceWrite() error { return b.addIndex() }

// NumSummaries returns the number of cached summaries.
func (s *Store) NumSummaries() int { return len(s.summaries.sorted) }

// HashInWindows hashes the versions up to rev in windows of the given size, or with lookups if that is 0. It also reports
// whether it has looked up any version.
func (s *Store) HashInWindows(ctx context.Context, rev int64, versions int) (sum uint32, usedLookups bool, err error) {
	view, err := openHashView(ctx, []*Store{s}, rev)
	if err != nil {
		return 0, false, err
	}
	defer view.close()
	if versions == 0 {
		h := newHasher()
		err = h.addAll(view.forLookups, Revision{}, s.Compacted(), rev)
		return h.sum, true, err
	}
	view.windowVersions = versions
	sum, err = view.hash(s.Compacted(), rev)
	return sum, view.forLookups.steps > 0, err
}
