package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"sort"
	"time"
)

// Point is a position in a cluster's past, given as both a revision and a time. The time comes from the clock of the
// member that was backed up.
type Point struct {
	Revision int64     `json:"revision"`
	Time     time.Time `json:"time"`
}

// Compare orders points by revision, and then by time. A restore applies backups and segments in this order.
func (p Point) Compare(other Point) int {
	return cmp.Or(cmp.Compare(p.Revision, other.Revision), p.Time.Compare(other.Time))
}

// String formats the point for use in messages.
func (p Point) String() string {
	return fmt.Sprintf("revision %d (%s)", p.Revision, p.Time.UTC().Format("2006-01-02T15:04:05.999Z07:00"))
}

// Catalog lists the content of a repository.
type Catalog struct {
	// IDs lists all backups, oldest first.
	IDs []string
	// Backups holds the intact manifests.
	Backups []*Manifest
	// Damaged maps the ID of each damaged manifest to its error.
	Damaged map[string]error
	// Lines groups the backups and segments by [Line]. The lines are ordered by when they were last backed up, with the
	// most recent at the end.
	Lines []*Line

	repository *Repository
	// orphans holds the segments of lines that have no backups left.
	orphans []Segment
	// vanishedErr is set if a manifest was listed, but was missing when it was read.
	vanishedErr error
}

// Catalog reads all manifests, and lists the [Segment] files.
func (r *Repository) Catalog(ctx context.Context) (*Catalog, error) {
	ids, err := r.IDs(ctx)
	if err != nil {
		return nil, err
	}
	c := &Catalog{Damaged: map[string]error{}, repository: r}
	lines := map[string]*Line{}
	for _, id := range ids {
		switch m, err := r.Manifest(ctx, id); {
		case errors.Is(err, fs.ErrNotExist):
			c.vanishedErr = err
			if id != ids[len(ids)-1] {
				continue // The backup was probably pruned after it was listed.
			}
			if now, err := r.IDs(ctx); err == nil && len(now) > 0 && now[len(now)-1] > id {
				return r.Catalog(ctx) // This backup is no longer the newest, so it may have been pruned.
			}
			c.Damaged[id] = err // Record the loss. Otherwise a restore of "latest" would silently use an older backup.
		case isDamage(err):
			c.Damaged[id] = err
		case err != nil:
			return nil, err
		default:
			c.Backups = append(c.Backups, m)
		}
		c.IDs = append(c.IDs, id)
	}
	for _, m := range slices.Backward(c.Backups) {
		name := cmp.Or(m.Line, m.ID)
		if lines[name] == nil {
			lines[name] = &Line{Name: name}
			c.Lines = append(c.Lines, lines[name])
		}
		lines[name].Backups = append(lines[name].Backups, m)
	}
	slices.Reverse(c.Lines)
	for _, l := range c.Lines {
		slices.SortFunc(l.Backups, func(a, b *Manifest) int {
			return cmp.Or(cmp.Compare(a.Revision, b.Revision), cmp.Compare(a.ID, b.ID))
		})
	}
	segments, err := r.Segments(ctx, "")
	for _, s := range segments {
		if l := lines[s.Line]; l != nil {
			l.Segments = append(l.Segments, s)
		} else {
			c.orphans = append(c.orphans, s)
		}
	}
	return c, err
}

// Span is a range of a [Line]'s revisions that can all be restored.
type Span struct {
	From, To Point
	// steps holds, in order, every backup and [Segment] that ends within the span.
	steps []step
}

// step is a backup (full or incremental) or a [Segment], together with the revision and time at which it ends.
type step struct {
	Point
	backup  *Manifest
	segment *Segment
}

// steps returns l's backups and segments, in the order in which a restore applies them.
func (l *Line) steps() (steps []step) {
	for _, m := range l.Backups {
		steps = append(steps, step{Point: m.Point(), backup: m})
	}
	for i := range l.Segments {
		s := &l.Segments[i]
		steps = append(steps, step{Point: s.point(), segment: s})
	}
	slices.SortStableFunc(steps, func(a, b step) int { return a.Compare(b.Point) })
	return steps
}

// Spans returns the restorable ranges of l, in order.
func (l *Line) Spans() (spans []Span) {
	for _, s := range l.steps() {
		startRevision := s.Revision
		if s.segment != nil {
			startRevision = s.segment.After
		}
		// Find the spans that overlap or adjoin the revisions of s, and merge them into one. For example, backups at
		// revisions 10 and 20 start as two spans. A segment with revisions 11 to 25 turns them into one span, 10 to 25.
		first := len(spans)
		for first > 0 && spans[first-1].To.Revision >= startRevision {
			first--
		}
		if first == len(spans) {
			if s.backup != nil {
				spans = append(spans, Span{From: s.Point, To: s.Point, steps: []step{s}})
			}
			continue
		}
		joined := &spans[first]
		for _, later := range spans[first+1:] {
			joined.steps = append(joined.steps, later.steps...)
		}
		joined.To = s.Point
		joined.steps = append(joined.steps, s)
		spans = spans[:first+1]
	}
	return spans
}

// Hole describes revisions that are missing from the repository. Either a segment was lost, or the revisions were
// compacted before being backed up. A restore cannot replay changes past a hole.
type Hole struct {
	// From is the last restorable point before the missing revisions.
	From Point
	// To is the end of the last segment that the hole makes unusable.
	To Point
	// Next is the first [Segment] after the missing revisions.
	Next Segment
	// Bridged is true if the same [Line] has a backup that was taken after the missing revisions. A restore to a later
	// point can start from that backup.
	Bridged bool
}

// HoleAfter describes the revisions that are missing right after the given span. It returns nil if there is no [Hole].
//
// REQUIRES: span comes from l.Spans.
func (l *Line) HoleAfter(span Span) *Hole {
	h := &Hole{From: span.To}
	segments := l.Segments
	numSegmentsUpTo := func(rev int64) int {
		return sort.Search(len(segments), func(i int) bool { return segments[i].To > rev })
	}
	if i := slices.IndexFunc(l.Backups, func(m *Manifest) bool { return m.Revision > span.To.Revision }); i >= 0 {
		// Prune may have removed segments on purpose, so missing revisions count as a hole only if they make later
		// segments unusable. Consider only the segments that end before the next backup's revision. The others remain
		// usable, because a restore can start from that backup.
		h.Bridged = true
		segments = segments[:numSegmentsUpTo(l.Backups[i].Revision-1)]
	}
	if segments = segments[numSegmentsUpTo(span.To.Revision):]; len(segments) == 0 {
		return nil
	}
	last := segments[len(segments)-1]
	h.To = Point{last.To, last.Time}
	h.Next = slices.MinFunc(segments, func(a, b Segment) int { return cmp.Compare(a.After, b.After) })
	return h
}

// String returns a description of the missing revisions, for use in messages.
func (h *Hole) String() string {
	return fmt.Sprintf("the changes of revisions %d to %d are missing, so the later segments up to revision %d cannot be restored",
		h.From.Revision+1, h.Next.After, h.To.Revision)
}
