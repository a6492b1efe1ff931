package backup

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"
)

// Line holds the backups and segments of one unbroken sequence of revisions. A cluster that was restored or replaced
// begins a new line. A backup written by an older release forms a line by itself, named after the backup's ID.
type Line struct {
	Name string
	// Backups is sorted by revision, and is not empty.
	Backups []*Manifest
	// Segments is sorted by To and then by Time.
	Segments []Segment
}

// ClusterID returns the ID of the cluster from which l's backups were taken.
func (l *Line) ClusterID() string { return l.Backups[0].ClusterID }

// Period returns the times of l's first and last moments. The first moment may have been pruned.
func (l *Line) Period() (began, ended time.Time) {
	end := l.Backups[len(l.Backups)-1].Point()
	if n := len(l.Segments); n > 0 && l.Segments[n-1].point().Compare(end) > 0 {
		end = l.Segments[n-1].point()
	}
	return l.Backups[0].lineBegan(), end.Time
}

func (m *Manifest) lineBegan() time.Time { return cmp.Or(m.LineBegan, m.Point().Time) }

// isLoose reports whether l is a single backup whose line could not be determined, because the member had no quorum or
// the writer was an older release.
func (l *Line) isLoose() bool {
	return len(l.Backups) == 1 && len(l.Segments) == 0 && (l.Backups[0].Line == "" || l.Backups[0].Unconfirmed)
}

// sharesCluster reports whether two lines seem to come from the same running cluster. An equal cluster ID is not enough,
// because a restored copy can have it too.
func (l *Line) sharesCluster(other *Line) bool {
	return l == other || (l.ClusterID() == other.ClusterID() && (l.isLoose() || other.isLoose()))
}

// precedes reports whether l ended before the other line began.
func (l *Line) precedes(other *Line) bool {
	_, ended := l.Period()
	began, _ := other.Period()
	return !ended.After(began)
}

// mightMean reports whether a user who asks for the target might mean l, although only its rival covers the target.
func (l *Line) mightMean(target Point, rival *Line) bool {
	if target.Revision != 0 {
		return l.Backups[0].Revision <= target.Revision && target.Revision <= l.end().Revision
	}
	began, ended := l.Period()
	rivalBegan, _ := rival.Period()
	return began.Before(rivalBegan) || (began.Before(target.Time) && target.Time.Before(ended))
}

// checkNewest returns an error if another line might hold the state that the user means by "the newest".
func (c *Catalog) checkNewest(newest *Line) error {
	rivals := slices.DeleteFunc(slices.Clone(c.Lines), func(l *Line) bool { return l.sharesCluster(newest) || l.precedes(newest) })
	if len(rivals) > 0 {
		return ambiguous("several clusters have written to the repository at the same time", append(rivals, newest))
	}
	began, ended := newest.Period()
	const advice = "choose a time or revision with --at, or a backup line with --line (see \"pebbledash backup list\")"
	if id := c.IDs[len(c.IDs)-1]; c.Damaged[id] != nil {
		// The backup is not needed if the segments go on after it.
		if added, err := time.Parse(idLayout, id); err != nil || !ended.After(added) || len(newest.Segments) == 0 {
			return fmt.Errorf("cannot restore the latest state, because the newest backup is unreadable: %w; %s", c.Damaged[id], advice)
		}
	}
	for _, s := range slices.Backward(c.orphans) {
		if s.Time.After(began) {
			return fmt.Errorf("cannot restore the latest state: line %s has changes up to %v, "+
				"but its backup is unfinished, lost or unreadable; %s", s.Line, s.point(), advice)
		}
	}
	return nil
}

// ambiguous returns an error that describes the lines, and asks the user to choose one.
func ambiguous(cause string, lines []*Line) error {
	var text strings.Builder
	for _, l := range lines {
		began, _ := l.Period()
		fmt.Fprintf(&text, "\n  --line=%s  cluster %s, member %s, from %s to %v",
			l.Name, l.ClusterID(), l.Backups[len(l.Backups)-1].Member, began.UTC().Format(time.RFC3339), l.end().Point)
	}
	return fmt.Errorf("the moment is ambiguous: %s; choose one with --line:%s", cause, &text)
}

// successions splits c into catalogs whose lines have replaced one another, so that a retention rule can count the
// backups of each cluster separately. The first catalog has the newest backup.
//
// A line that has merely paused looks like one that was replaced. So it stays separate until its last backup is older
// than its successor's newest one by the grace period.
func (c *Catalog) successions(grace time.Duration) (all []*Catalog) {
	lastBackup := func(l *Line) time.Time { return l.Backups[len(l.Backups)-1].steadyTime() }
	byLine := map[string]*Catalog{}
	for _, l := range slices.Backward(c.Lines) {
		var best *Catalog
		for _, s := range all {
			isOver := lastBackup(s.Lines[len(s.Lines)-1]).Sub(lastBackup(l)) >= grace
			isRival := func(other *Line) bool { return !l.sharesCluster(other) && (!isOver || !l.precedes(other)) }
			// Of two possible successors, the one that began first has replaced l.
			if !slices.ContainsFunc(s.Lines, isRival) && (best == nil || s.Lines[0].Backups[0].lineBegan().Before(best.Lines[0].Backups[0].lineBegan())) {
				best = s
			}
		}
		if best == nil {
			best = &Catalog{repository: c.repository}
			all = append(all, best)
		}
		best.Lines = slices.Insert(best.Lines, 0, l)
		byLine[l.Name] = best
	}
	for _, m := range c.Backups {
		s := byLine[m.Plan().Line]
		s.Backups = append(s.Backups, m)
	}
	return all
}

// line returns the named line, or nil.
func (c *Catalog) line(name string) *Line {
	if i := slices.IndexFunc(c.Lines, func(l *Line) bool { return l.Name == name }); i >= 0 {
		return c.Lines[i]
	}
	return nil
}

// lastLines returns c's lines, without the loose backups that a later backup of their cluster follows.
func (c *Catalog) lastLines() (lines []*Line) {
	for i, l := range c.Lines {
		if !l.isLoose() || !slices.ContainsFunc(c.Lines[i+1:], l.sharesCluster) {
			lines = append(lines, l)
		}
	}
	return lines
}

// without returns the backups and lines of c, except for the named line.
func (c *Catalog) without(line string) *Catalog {
	return &Catalog{
		repository: c.repository,
		Lines:      slices.DeleteFunc(slices.Clone(c.Lines), func(l *Line) bool { return l.Name == line }),
		Backups:    slices.DeleteFunc(slices.Clone(c.Backups), func(m *Manifest) bool { return m.Plan().Line == line }),
	}
}
