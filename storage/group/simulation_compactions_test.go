package group_test

import "github.com/pebbledash/pebbledash/storage/evaluate"

// maxPending limits the compactions that wait to take effect. It is lower than compaction.MaxPending, so
// that the simulation reaches it.
const maxPending = 3

// compact is the simulation's counterpart of compaction.Queue.Advance.
func (m *member) compact() {
	if m.line == nil {
		return // The member is still being opened.
	}
	if rev := m.compactions.Take(m.line.Published()); rev > 0 {
		m.space.SetCompacted(rev)
	}
}

// waitCompacted mirrors member.compactions.wait.
func (m *member) waitCompacted(t *task, rev int64, next func()) {
	t.wait(func() bool { return m.space.Compacted() >= rev }, next)
}

// compactRevisionOf returns the revision at which a request compacts, or 0 if it is not a compaction.
func compactRevisionOf(op evaluate.Op) int64 {
	if c, ok := op.(*evaluate.Compact); ok {
		return c.Revision
	}
	return 0
}
