package member

import (
	"errors"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// WriteBatch are requests that may change something and come at the same time. Each group is
// given its own at once, or the sequencer all of them, and callers are told of the outcomes
// (group.Proposal). It is for one goroutine.
type WriteBatch struct {
	member *Member
	of     [][]*group.Proposal
	// away are those that another member is asked to do.
	away []*forwarded
}

// NewWriteBatch returns none.
func (m *Member) NewWriteBatch() WriteBatch { return WriteBatch{member: m} }

// Add adds a request, which was checked against a table. It returns false for one that has
// to be done by Do: several groups are touched, it may delete many keys, the member was paused, or the table
// may have changed. It waits for nothing. An outcome may say so too, with group.ErrNotSequencer,
// evaluate.ErrMultiGroup or evaluate.ErrRecordsChanged: then the request had no effect.
func (t *WriteBatch) Add(l *group.Proposal, checked TableVersion) bool {
	if t.member.isSequencer.Load() {
		return !t.member.mayBeDeposed() && t.addHere(l, checked)
	}
	return t.addAway(l, checked)
}

// addHere adds a request that the groups here are to do.
func (t *WriteBatch) addHere(l *group.Proposal, checked TableVersion) bool {
	m := t.member
	if !m.knowsNewest(checked) || evaluate.DeletesRanges(l.Op) {
		return false
	}
	g, ok := m.needs(l.Op).Only()
	if !ok {
		return false
	}
	if t.of == nil {
		t.of = make([][]*group.Proposal, len(m.replicas))
	}
	at := g - mvcc.CoreGroup
	l.Executor = m.replicas[at].Group
	t.of[at] = append(t.of[at], l)
	return true
}

// Submit submits what was added.
func (t *WriteBatch) Submit() {
	for i, ls := range t.of {
		if len(ls) > 0 {
			t.member.replicas[i].DoAsync(ls)
			t.of[i] = nil
		}
	}
	if len(t.away) > 0 {
		t.member.forward(t.away)
		t.away = nil
	}
}

// Answered counts a request of WriteBatch that was done.
func (m *Member) Answered(l *group.Proposal) {
	res, _ := l.Outcome()
	m.metrics.answered(l.Op, res)
}

// ReadsAlone says whether linearizable reads need nobody else now.
func (m *Member) ReadsAlone() bool { return m.isSequencer.Load() && m.core.Sole() }

// isForDo says whether an outcome of WriteBatch has the request be done by doHere.
func isForDo(err error) bool {
	_, uncounted := errors.AsType[*evaluate.Uncounted](err)
	return uncounted || errors.Is(err, evaluate.ErrMultiGroup)
}
