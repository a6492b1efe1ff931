package sim

// Skip advances the model to at least the given revision. It models the gap that a member's failure may leave.
func (m *Model) Skip(revision int64) { m.revision = max(m.revision, revision) }
