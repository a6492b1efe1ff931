package backup

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// Latest can be given in place of a backup ID to restore the newest state. Latest is refused if the repository holds
// backups of more than one cluster, or if another line might be meant.
const Latest = "latest"

// Plan lists the backup and the [Segment] files that restore a cluster to a given [Point].
type Plan struct {
	// Point is the revision and time to restore. Leases, users and roles are restored as they were at Point.Time.
	Point
	Line   string
	Backup *Manifest
	// Segments are the files of changes to apply after the backup. Several segments may contain the same revisions.
	Segments []Segment
	// Partial is true if the last of Plan.Segments is applied only in part, up to Revision.
	Partial bool
	// Avoided describes the unusable objects that the plan works around. See [Catalog.Readable].
	Avoided []error
}

// Plan returns the plan that restores exactly this backup.
func (m *Manifest) Plan() *Plan {
	return &Plan{Point: m.Point(), Line: cmp.Or(m.Line, m.ID), Backup: m}
}

// Bytes returns how many bytes a restore of the plan reads.
func (p *Plan) Bytes() int64 {
	n := p.Backup.Bytes()
	for _, s := range p.Segments {
		n += s.Size
	}
	return n
}

// objects returns the names of the objects that a restore of the plan reads.
func (p *Plan) objects() (names []string) {
	for _, f := range p.Backup.allFiles() {
		names = append(names, f.object())
	}
	for _, s := range p.Segments {
		names = append(names, s.object())
	}
	return names
}

// Find returns the plan that restores the backup with the given ID. id may also be Latest.
func (c *Catalog) Find(id string) (*Plan, error) {
	r := c.repository
	if id != Latest {
		if i := slices.IndexFunc(c.Backups, func(m *Manifest) bool { return m.ID == id }); i >= 0 {
			return c.Backups[i].Plan(), nil
		}
		return nil, cmp.Or(c.Damaged[id], fmt.Errorf("repository %s has no backup %q; see \"pebbledash backup list\"", r, id))
	}
	for _, m := range c.Backups {
		if first := c.Backups[0].ClusterID; m.ClusterID != first {
			return nil, ambiguous(fmt.Sprintf("repository %s has backups of several clusters (%s and %s)", r, first, m.ClusterID), c.lastLines())
		}
	}
	return c.Newest("")
}

// lines returns the named line, or all lines if name is empty.
func (c *Catalog) lines(name string) ([]*Line, error) {
	if n := len(c.IDs); len(c.Lines) == 0 && n > 0 {
		return nil, c.Damaged[c.IDs[n-1]]
	}
	if len(c.Lines) == 0 {
		return nil, fmt.Errorf("repository %s has no backups", c.repository)
	}
	if name == "" {
		return c.Lines, nil
	}
	if l := c.line(name); l != nil {
		return []*Line{l}, nil
	}
	return nil, fmt.Errorf("repository %s has no backup line named %q; run \"pebbledash backup list\" to see the names", c.repository, name)
}

// Newest returns the plan that restores the most recent state in the repository. If a line name is given, Newest
// searches only that [Line]. It fails if the repository lacks changes that the restore needs, or if several lines
// might be meant.
func (c *Catalog) Newest(line string) (*Plan, error) {
	lines, err := c.lines(line)
	if err != nil {
		return nil, err
	}
	newest := newestEnd(lines)
	if line == "" {
		if err := c.checkNewest(c.line(newest.plan.Line)); err != nil {
			return nil, err
		}
	}
	if p := newest.plan; newest.hole != nil {
		return nil, fmt.Errorf("cannot restore the latest state of backup line %s: %v; "+
			"to restore the latest available point (%v), use --line=%s --at=%d",
			p.Line, newest.hole, p.Point, p.Line, p.Revision)
	}
	return newest.plan, nil
}

// newestEnd returns the end of the [Line] that holds the cluster's latest data. This is normally the line with the most
// recent backup. But a line is skipped if it seems to hold stale data from a lagging member.
func newestEnd(lines []*Line) (newest lineEnd) {
	for i, l := range lines {
		if e := l.end(); i == 0 || !e.isBehind(newest) {
			newest = e
		}
	}
	return newest
}

// lineEnd describes the newest backed-up revision of a [Line].
type lineEnd struct {
	Point
	// plan restores the line up to its end. If lineEnd.hole is set, the plan stops before that hole.
	plan *Plan
	// hole is set if the newest revision cannot be restored because earlier revisions are missing.
	hole *Hole
}

func (l *Line) end() lineEnd {
	spans := l.Spans()
	last := spans[len(spans)-1]
	e := lineEnd{last.To, last.plan(l, len(last.steps)-1, last.To.Revision), l.HoleAfter(last)}
	if e.hole != nil {
		e.Point = e.hole.To
	}
	return e
}

// isBehind reports whether e seems to hold older data than the other [Line], although e's line was backed up later.
// This happens if e's data came from a lagging member.
//
// REQUIRES: e's line comes after the other line in Catalog.Lines.
func (e lineEnd) isBehind(other lineEnd) bool {
	// A lower revision alone does not prove lag, because restoring a cluster can also lower its revision. So require a
	// second sign: e's backup is flagged as possibly stale, or e has the earlier timestamp.
	mayLag := e.plan.Backup.Unconfirmed && len(e.plan.Segments) == 0
	return e.plan.Backup.ClusterID == other.plan.Backup.ClusterID && e.Revision < other.Revision &&
		(mayLag || e.Time.Before(other.Time))
}

// At returns the plan that restores target.Revision. If the revision is 0, the plan restores target.Time, to within
// about a second. Without lineName, it returns an [AmbiguousError] if more than one [Line] might be meant.
func (c *Catalog) At(ctx context.Context, lineName string, target Point) (*Plan, error) {
	lines, err := c.lines(lineName)
	if err != nil {
		return nil, err
	}
	var covering, candidates []*Line
	for _, l := range lines {
		if l.Covers(target) {
			covering = append(covering, l)
		}
	}
	if len(covering) == 0 {
		return nil, notCovered(lines, target)
	}
	// Another cluster may be the one that the user means, even if its line has a gap there or has ended. Neither its copy
	// nor an empty cluster must be restored in its place.
	found := covering[0]
	choices := c.choices()
	own := choices[slices.IndexFunc(choices, func(s *Catalog) bool { return slices.Contains(s.Lines, found) })]
	current := c.lastLines()
	for _, l := range lines {
		if slices.Contains(covering, l) || (slices.Contains(current, l) && l.mightMean(target, found, slices.Contains(own.Lines, l))) {
			candidates = append(candidates, l)
		}
	}
	if len(candidates) > 1 {
		return nil, ambiguous("it may belong to several backup lines", candidates)
	}
	return c.lineAt(ctx, found, target)
}

// lineAt is like At for a line that covers the point.
func (c *Catalog) lineAt(ctx context.Context, l *Line, at Point) (*Plan, error) {
	span, i := l.locate(at)
	from := span.steps[i]
	if at.Revision != 0 {
		return span.plan(l, i, at.Revision), nil
	}
	if from.Time.Equal(at.Time) || span.steps[i+1].Revision == from.Revision {
		return c.planSeen(ctx, l, span, i, from.Revision, at.Time, nil)
	}
	// Each segment that contains the next revision knows the times of the revisions up to the next step.
	d := c.newDetour(l)
	for _, s := range span.steps[i+1:] {
		if s.segment == nil || s.segment.After > from.Revision {
			continue
		}
		changes, err := c.repository.scanSegment(ctx, *s.segment)
		if err == nil {
			rev := revisionAt(changes.Moments, from.Revision, span.steps[i+1].Revision, at.Time)
			return c.planSeen(ctx, l, span, i, rev, at.Time, changes.Head.Lag.Absences)
		}
		if !c.repository.isObjectFault(ctx, err) {
			return nil, err
		}
		d.record(s.segment.object(), err)
	}
	earlier, err := d.approach(ctx, from.Point)
	if err != nil {
		return nil, err
	}
	return nil, d.refuse(ctx, earlier, from.Point)
}

// Covers reports whether one of l's spans has the target, which is as for [Catalog.At].
func (l *Line) Covers(target Point) bool {
	span, _ := l.locate(target)
	return span != nil
}

// locate returns the span that covers a revision or a time, or nil. It also returns the index of the span's last step at
// or before that point.
func (l *Line) locate(at Point) (found *Span, before int) {
	var width time.Duration
	for _, span := range l.Spans() {
		for i, s := range span.steps {
			next := span.steps[min(i+1, len(span.steps)-1)]
			switch w := next.Time.Sub(s.Time); {
			case at.Revision != 0:
				if s.Revision <= at.Revision && at.Revision <= span.To.Revision {
					found = &span
					before = i
				}
			case s.Time.Equal(at.Time) || (s.Time.Before(at.Time) && at.Time.Before(next.Time)):
				// The requested time lies between s.Time and next.Time. Clock jumps can make such intervals overlap.
				// Pick the shortest matching interval, because it is the most precise.
				if (found == nil || w.Abs() <= width) && !span.jumpsOver(i, at.Time) {
					found = &span
					before = i
					width = w.Abs()
				}
			}
		}
	}
	return found, before
}

// minClockJump is the threshold for suspecting a clock jump. Consecutive backups or segments are checked for a jump
// only if their timestamps are more than minClockJump apart.
const minClockJump = time.Minute

// jumpsOver reports whether the member's clock jumped forward past time t between span.steps[i] and span.steps[i+1].
func (span *Span) jumpsOver(i int, t time.Time) bool {
	from := span.steps[i].Time
	to := span.steps[min(i+1, len(span.steps)-1)].Time
	if from.Equal(t) || to.Sub(from) <= minClockJump {
		return false
	}
	// A long gap between two timestamps is either a real pause or a clock jump. To decide, look at the earlier and
	// later timestamps. For example, in the sequence 10:00, 15:00, 10:05, the last value shows that the clock had
	// jumped to 15:00 and was then corrected.
	return slices.ContainsFunc(span.steps[:i], func(s step) bool { return s.Time.After(t) && s.Time.Before(to) }) ||
		slices.ContainsFunc(span.steps[i+2:], func(s step) bool { return s.Time.After(from) && s.Time.Before(t) })
}

// revisionAt returns the revision in [from, to] that was current at time t.
func revisionAt(moments []mvcc.Moment, from, to int64, t time.Time) int64 {
	for _, m := range moments {
		if m.Revision > from && m.Time.After(t) {
			to = min(to, m.Revision-1)
		}
	}
	return to
}

// segmentAfter returns the first segment that contains revision span.steps[i].Revision+1, or nil.
func (span *Span) segmentAfter(i int) *Segment {
	rev := span.steps[i].Revision
	for _, s := range span.steps[i+1:] {
		if s.segment != nil && s.segment.After <= rev && rev < s.Revision {
			return s.segment
		}
	}
	return nil
}

// plan returns the [Plan] that restores revision rev.
//
// REQUIRES: rev lies between the revisions of span.steps[last] and span.steps[last+1], inclusive. If there is no such
// next step, rev is the span's final revision.
func (span *Span) plan(l *Line, last int, rev int64) *Plan {
	first := last
	for span.steps[first].backup == nil {
		first--
	}
	p := &Plan{Point: span.steps[first].Point, Line: l.Name, Backup: span.steps[first].backup}
	reached := first
	for i := first + 1; i <= last; i++ {
		// Skip a segment that starts too late to continue from p.Revision. Nothing is lost: a span has no gaps, so a
		// longer segment further on in span.steps starts early enough and also contains the skipped changes.
		if s := span.steps[i]; s.segment.After <= p.Revision {
			p.Point = s.Point
			p.Segments = append(p.Segments, *s.segment)
			reached = i
		}
	}
	if p.Revision < rev {
		p.Revision = rev
		p.Segments = append(p.Segments, *span.segmentAfter(reached))
		p.Partial = true
	}
	return p
}

// notCovered returns the error for a revision or time that cannot be restored. The error names the nearest restorable
// points.
func notCovered(lines []*Line, at Point) error {
	compare := func(a, b Point) int {
		if at.Revision != 0 {
			return cmp.Compare(a.Revision, b.Revision)
		}
		return a.Time.Compare(b.Time)
	}
	var before, after Point
	for _, l := range lines {
		for _, span := range l.Spans() {
			if compare(span.To, at) < 0 && (before.Revision == 0 || compare(span.To, before) > 0) {
				before = span.To
			}
			if compare(span.From, at) > 0 && (after.Revision == 0 || compare(span.From, after) < 0) {
				after = span.From
			}
		}
	}
	text := "the repository does not cover that moment"
	if before.Revision != 0 {
		text += fmt.Sprintf("; the nearest earlier moment is %v", before)
	}
	if after.Revision != 0 {
		text += fmt.Sprintf("; the nearest later moment is %v", after)
	}
	return fmt.Errorf("%s; see \"pebbledash backup list\"", text)
}
