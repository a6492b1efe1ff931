package sim

// Skip advances the model to the given revision, unless the model is already past it. This models the gap that
// a member's failure may leave in the revisions.
func (m *Model) Skip(revision int64) { m.revision = max(m.revision, revision) }
