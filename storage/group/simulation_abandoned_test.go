package group_test

import (
	"context"

	"github.com/pebbledash/pebbledash/storage/sequencer"
)

// logPosition identifies an entry in one group's log.
type logPosition struct {
	group       int
	index, term uint64
}

// noteAbandoned records log entries that --force-new-cluster would regard as never committed, if it ran now on each
// running member. judgeAbandoned later checks that these entries were indeed never committed.
func (c *cluster) noteAbandoned() {
	for _, m := range c.members {
		replicas, ok := m.storedReplicas()
		if !ok {
			continue
		}
		found, err := sequencer.FindAbandoned(context.Background(), replicas)
		must(err)
		note := func(g int, index uint64) {
			if last, _ := m.logOf[g].LastIndex(); index > 0 && index <= last {
				term, err := m.logOf[g].Term(index)
				must(err)
				c.truth.abandoned[logPosition{g, index, term}] = true
			}
		}
		for g, index := range found.FirstAbandoned {
			note(g, index)
		}
		note(0, found.MissingDecision)
	}
}

// storedReplicas returns the member's replicas. ok is false if the member is down, or is restoring a snapshot.
func (m *member) storedReplicas() (replicas []sequencer.StoredReplica, ok bool) {
	if !m.up {
		return nil, false
	}
	for g, store := range m.stores {
		applied := store.Applied()
		if term, err := m.logOf[g].Term(applied.Index); err != nil || term != applied.Term {
			return nil, false
		}
		replicas = append(replicas, sequencer.StoredReplica{Log: m.logOf[g], Store: store})
	}
	return replicas, true
}

// judgeAbandoned checks that no replica has applied an entry that noteAbandoned has recorded.
func (c *cluster) judgeAbandoned() {
	c.tally.Abandoned += len(c.truth.abandoned)
	for e := range c.truth.abandoned {
		for _, applied := range c.truth.groups[e.group].appliedAt {
			// A leader only appends to its log. So if a later entry of the same term was applied, then so was e.
			if applied.Term == e.term && applied.Index >= e.index {
				violated("group %d: entry %d of term %d was found abandoned, but is committed", e.group, e.index, e.term)
			}
		}
	}
	clear(c.truth.abandoned)
}
