package revline

import (
	"github.com/pebbledash/pebbledash/pkg/invariants"
)

// assertLocked checks invariants 1 to 3 of doc.go.
func (l *Line) assertLocked() {
	published := l.Published()
	closed := l.Closed()
	current := l.Current()
	invariants.Assertf(published <= closed && closed <= current, "revline: published %d, closed %d, current %d", published, closed, current)
	if l.epoch == 0 {
		return
	}
	invariants.Assertf(current >= l.revisionLocked(), "revline: the current revision %d is below an applied one", current)
	inFlight := map[int64]bool{}
	for _, g := range l.groups {
		previous := max(closed, g.revision)
		for _, rev := range g.outstanding {
			invariants.Assertf(rev > previous, "revline: revision %d of group %d is in flight after %d", rev, g.id, previous)
			invariants.Assertf(!inFlight[rev], "revline: revision %d was handed out twice", rev)
			previous = rev
			inFlight[rev] = true
		}
	}
}

// assertFollows checks invariant 4 of doc.go. Everything up to the given revision was published earlier.
func (p *publication) assertFollows(published int64) {
	next := eventPosition{published + 1, 0}
	for i, e := range p.events {
		at := eventPosition{e.Kv.ModRevision, p.subs[i]}
		invariants.Assertf(!at.less(next) && at.main <= p.revision, "revline: event %v is not between %v and revision %d", at, next, p.revision)
		next = eventPosition{at.main, at.sub + 1}
	}
}
