package backup

import (
	"context"
	"time"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// Lag describes what a backup or a change set lacks because it comes from a mirror, or from the destination of a migration.
// It is zero for other members. Its JSON is part of the file format.
type Lag struct {
	// Behind is how long before the request the member was last in step with its source. The [Point] has that earlier time.
	Behind time.Duration `json:"behind,omitempty"`
	// Absences holds the periods in which some of the new revisions were made, at unknown times.
	Absences mvcc.Absences `json:"absences,omitempty"`
}

// absencesAt returns the absences that a step has recorded. An unusable segment has none, because no plan may rely on it.
func (c *Catalog) absencesAt(ctx context.Context, s step) (mvcc.Absences, error) {
	if s.backup != nil {
		return s.backup.Lag.Absences, nil
	}
	changes, err := c.repository.scanSegment(ctx, *s.segment)
	if err == nil {
		return changes.Head.Lag.Absences, nil
	}
	if c.repository.isObjectFault(ctx, err) {
		err = nil
	}
	return nil, err
}

// planSeen returns the plan for time t. The timestamps have given the revision rev, at or after span.steps[i]. The list next
// holds the absences after that step.
func (c *Catalog) planSeen(ctx context.Context, l *Line, span *Span, i int, rev int64, t time.Time, next mvcc.Absences) (*Plan, error) {
	// A step that was taken while the member was catching up has revisions from after its time.
	own, err := c.absencesAt(ctx, span.steps[i])
	if err != nil {
		return nil, err
	}
	for _, absences := range []mvcc.Absences{next, own} {
		if err := absences.Check(t); err != nil {
			return nil, err
		}
		rev = absences.Correct(rev, t)
	}
	if rev < span.steps[i].Revision || rev > span.steps[min(i+1, len(span.steps)-1)].Revision {
		if span, i = l.locate(Point{Revision: rev}); span == nil {
			return nil, notCovered([]*Line{l}, Point{Revision: rev})
		}
	}
	return span.plan(l, i, rev), nil
}
