package backup

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"
)

// Latest can be given in place of a backup ID to restore the newest state. Latest is refused if the repository holds
// backups of more than one cluster.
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

// Find returns the plan that restores the backup with the given ID. id may also be Latest.
func (c *Catalog) Find(id string) (*Plan, error) {
	r := c.repository
	if id != Latest {
		if i := slices.IndexFunc(c.Backups, func(m *Manifest) bool { return m.ID == id }); i >= 0 {
			return c.Backups[i].Plan(), nil
		}
		return nil, cmp.Or(c.Damaged[id], fmt.Errorf("repository %s has no backup %q; see \"pebbledash backup list\"", r, id))
	}
	for _, id := range c.IDs {
		if err := c.Damaged[id]; err != nil {
			return nil, fmt.Errorf("%w; specify a backup ID or a point in time instead of %q", err, Latest)
		}
	}
	for _, m := range c.Backups {
		if first := c.Backups[0].ClusterID; m.ClusterID != first {
			return nil, fmt.Errorf("repository %s has backups of several clusters (%s and %s): "+
				"specify a backup ID, or set --at; see \"pebbledash backup list\"", r, first, m.ClusterID)
		}
	}
	return c.Newest("")
}

// lines returns the named line, or all lines if name is empty.
func (c *Catalog) lines(name string) ([]*Line, error) {
	if len(c.Lines) == 0 {
		return nil, fmt.Errorf("repository %s has no backups", c.repository)
	}
	if name == "" {
		return c.Lines, nil
	}
	if i := slices.IndexFunc(c.Lines, func(l *Line) bool { return l.Name == name }); i >= 0 {
		return c.Lines[i : i+1], nil
	}
	return nil, fmt.Errorf("repository %s has no backup line named %q; run \"pebbledash backup list\" to see the names", c.repository, name)
}

// Newest returns the plan that restores the most recent state in the repository. If a line name is given, Newest
// searches only that [Line]. It fails if the repository lacks changes that the restore needs.
func (c *Catalog) Newest(line string) (*Plan, error) {
	if n := len(c.IDs); line == "" && n > 0 && c.Damaged[c.IDs[n-1]] != nil {
		return nil, fmt.Errorf("cannot restore the latest state, because the newest backup is unreadable: %w; "+
			"choose a time or revision with --at, or a backup line with --line "+
			"(see \"pebbledash backup list\")", c.Damaged[c.IDs[n-1]])
	}
	lines, err := c.lines(line)
	if err != nil {
		return nil, err
	}
	newest := newestEnd(lines)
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
// about a second. lineName is needed only if more than one [Line] contains the target.
func (c *Catalog) At(ctx context.Context, lineName string, target Point) (*Plan, error) {
	lines, err := c.lines(lineName)
	if err != nil {
		return nil, err
	}
	var plans []*Plan
	var names []string
	for _, l := range lines {
		p, err := c.lineAt(ctx, l, target)
		if err != nil {
			return nil, err
		}
		if p != nil {
			plans, names = append(plans, p), append(names, l.Name)
		}
	}
	switch len(plans) {
	case 0:
		return nil, notCovered(lines, target)
	case 1:
		return plans[0], nil
	}
	return nil, fmt.Errorf("the requested time or revision is ambiguous: several backup lines contain it (%s); "+
		"run \"pebbledash backup list\" and choose one with --line", strings.Join(names, " and "))
}

// lineAt is like At for one line. It returns nil if l does not cover the point.
func (c *Catalog) lineAt(ctx context.Context, l *Line, at Point) (*Plan, error) {
	// Find the last step (a backup or segment) at or before the requested time or revision.
	var found *Span
	var before int
	var width time.Duration
	for _, span := range l.Spans() {
		for i, s := range span.steps {
			next := span.steps[min(i+1, len(span.steps)-1)]
			switch w := next.Time.Sub(s.Time); {
			case at.Revision != 0:
				if s.Revision <= at.Revision && at.Revision <= span.To.Revision {
					found, before = &span, i
				}
			case s.Time.Equal(at.Time) || s.Time.Before(at.Time) && at.Time.Before(next.Time):
				// The requested time lies between s.Time and next.Time. Clock jumps can make such intervals overlap.
				// Pick the shortest matching interval, because it is the most precise.
				if (found == nil || w.Abs() <= width) && !span.jumpsOver(i, at.Time) {
					found, before, width = &span, i, w.Abs()
				}
			}
		}
	}
	if found == nil {
		return nil, nil
	}
	if at.Revision != 0 {
		return found.plan(l, before, at.Revision), nil
	}
	rev, err := c.revisionAt(ctx, found, before, at.Time)
	if err != nil {
		return nil, err
	}
	return found.plan(l, before, rev), nil
}

// minClockJump is the threshold for suspecting a clock jump. Consecutive backups or segments are checked for a jump
// only if their timestamps are more than minClockJump apart.
const minClockJump = time.Minute

// jumpsOver reports whether the member's clock jumped forward past time t between span.steps[i] and span.steps[i+1].
func (span *Span) jumpsOver(i int, t time.Time) bool {
	from, to := span.steps[i].Time, span.steps[min(i+1, len(span.steps)-1)].Time
	if from.Equal(t) || to.Sub(from) <= minClockJump {
		return false
	}
	// A long gap between two timestamps is either a real pause or a clock jump. To decide, look at the earlier and
	// later timestamps. For example, in the sequence 10:00, 15:00, 10:05, the last value shows that the clock had
	// jumped to 15:00 and was then corrected.
	return slices.ContainsFunc(span.steps[:i], func(s step) bool { return s.Time.After(t) && s.Time.Before(to) }) ||
		slices.ContainsFunc(span.steps[i+2:], func(s step) bool { return s.Time.After(from) && s.Time.Before(t) })
}

// revisionAt returns the revision that was current at time t.
//
// REQUIRES: t equals span.steps[i].Time, or lies between that time and span.steps[i+1].Time.
func (c *Catalog) revisionAt(ctx context.Context, span *Span, i int, t time.Time) (int64, error) {
	from := span.steps[i]
	s := span.segmentAfter(i)
	if from.Time.Equal(t) || s == nil {
		return from.Revision, nil
	}
	rev := span.steps[i+1].Revision
	err := c.repository.readSegment(ctx, *s, func(changes *ChangesReader) error {
		for _, m := range changes.Moments {
			if m.Revision > from.Revision && m.Time.After(t) {
				rev = min(rev, m.Revision-1)
			}
		}
		return nil
	})
	return rev, err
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
			p.Point, p.Segments, reached = s.Point, append(p.Segments, *s.segment), i
		}
	}
	if p.Revision < rev {
		p.Revision, p.Segments, p.Partial = rev, append(p.Segments, *span.segmentAfter(reached)), true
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
