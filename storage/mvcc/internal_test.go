package mvcc

// SetTableBytes has an ingest write tables of about n bytes.
func (in *Ingest) SetTableBytes(n uint64) { in.tableBytes = n }

// WhenReplaced has fn called in Commit, when the new rows can be read and the store knows
// nothing of them.
func (in *Ingest) WhenReplaced(fn func()) { in.replaced = fn }

// Scrubbing reports whether a step of Scrub is running or blocked.
func (s *Store) Scrubbing() bool {
	if s.scrubbing.TryLock() {
		s.scrubbing.Unlock()
		return false
	}
	return true
}

// WhenListed has fn called between the two steps of each read that follows: when it knows which
// tombstones are missing, and has no view yet.
func (s *Store) WhenListed(fn func()) { s.listed = fn }

// IsCut reports whether Scrub has done a part of a revision.
func (s *Store) IsCut() bool { return s.cut.Load() }
