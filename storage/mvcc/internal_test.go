package mvcc

// SetTableBytes makes the ingest write tables of about n bytes.
func (in *Ingest) SetTableBytes(n uint64) { in.tableBytes = n }

// WhenReplaced makes Commit call fn after the new rows have become readable, but before the store loads them.
func (in *Ingest) WhenReplaced(fn func()) { in.afterReplaceHook = fn }

// Scrubbing reports whether a step of Scrub is running or blocked.
func (s *Store) Scrubbing() bool {
	if s.scrubMu.TryLock() {
		s.scrubMu.Unlock()
		return false
	}
	return true
}

// WhenListed installs fn as a hook for all later reads. A read calls fn after it loads the pending BulkDeletes,
// and before it opens its view.
func (s *Store) WhenListed(fn func()) { s.beforeViewHook = fn }

// IsCut reports whether Scrub has stopped in the middle of a revision.
func (s *Store) IsCut() bool { return s.partlyScrubbed.Load() }
