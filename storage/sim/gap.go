package sim

// Skip advances the model to at least the given revision. The real store can skip revisions when a member fails with
// writes in flight.
func (m *Model) Skip(revision int64) { m.revision = max(m.revision, revision) }
