package mvcc

// SetTableBytes makes the ingest write tables of about n bytes.
func (in *Ingest) SetTableBytes(n uint64) { in.tableBytes = n }

// WhenReplaced makes Commit call fn after replacing the rows in Pebble, and before updating the store's in-memory
// state.
func (in *Ingest) WhenReplaced(fn func()) { in.afterReplaceHook = fn }

// Scrubbing reports whether a step of Scrub is running or blocked.
func (s *Store) Scrubbing() bool {
	if s.scrubMu.TryLock() {
		s.scrubMu.Unlock()
		return false
	}
	return true
}

// WhenListed makes every read call fn between listing the pending bulk deletes and opening a Pebble read view.
func (s *Store) WhenListed(fn func()) { s.beforeViewHook = fn }

// IsCut reports whether Scrub has stopped in the middle of a revision.
func (s *Store) IsCut() bool { return s.partlyScrubbed.Load() }
