package sim

// Skip advances the model to revision, unless it is already past it. A member's failure may leave
// such a gap in the revisions.
func (m *Model) Skip(revision int64) { m.revision = max(m.revision, revision) }
