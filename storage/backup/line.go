package backup

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/pebbledash/pebbledash/storage/mvcc"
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
func (l *Line) Period() (began, ended time.Time) { return l.Backups[0].lineBegan(), l.lastPoint().Time }

// GreatestRevision returns the greatest revision that any line has reached.
func (c *Catalog) GreatestRevision() (revision int64) {
	for _, l := range c.Lines {
		revision = max(revision, l.lastPoint().Revision)
	}
	return revision
}

// lastPoint returns the end of l's last backup or segment, whether or not it can be restored.
func (l *Line) lastPoint() Point {
	end := l.Backups[len(l.Backups)-1].Point()
	if n := len(l.Segments); n > 0 && l.Segments[n-1].point().Compare(end) > 0 {
		return l.Segments[n-1].point()
	}
	return end
}

func (m *Manifest) lineBegan() time.Time { return cmp.Or(m.LineBegan, m.Point().Time) }

// isLoose reports whether l is a single backup whose line could not be determined, because the member had no quorum or
// the writer was an older release.
func (l *Line) isLoose() bool {
	return len(l.Backups) == 1 && len(l.Segments) == 0 && (l.Backups[0].Line == "" || l.Backups[0].Unconfirmed)
}

// firstRevision returns the revision with which l's cluster began, or 0 if an older release has not recorded it.
func (l *Line) firstRevision() int64 {
	// See lineage in storage/internal/export.
	var lineage struct {
		Origin struct {
			Revision int64 `json:"revision"`
		} `json:"origin"`
	}
	_ = json.Unmarshal([]byte(l.Backups[0].Mark.Lineage), &lineage) // Without a lineage, the revision stays 0.
	return lineage.Origin.Revision
}

// wasFoundedEmpty reports whether l's cluster began without data. It may be what a supervisor has started after the loss
// of the real cluster.
func (l *Line) wasFoundedEmpty() bool { return l.firstRevision() == mvcc.FirstRevision }

// minForgetfulPause is the shortest time after which a member may have deleted the timestamp of a backup's revision. See
// mvcc.Store.PruneTimestamps.
const minForgetfulPause = time.Hour

// maxRevisionsPerSecond is more than a cluster sustains. A restore raises the revision faster, by the clock.
const maxRevisionsPerSecond = 50_000

// minRaisedRevision is below all results of mvcc.RevisionAbove since the year 2002, and above all that a cluster counts.
const minRaisedRevision = 1e14

// IsAfterRaise reports whether a cluster that has the given revision now was restored or promoted before p.Time, and has
// jumped over p.Revision then. p is then a point of another cluster. A false result proves nothing.
func (p Point) IsAfterRaise(revision int64, now time.Time) bool {
	// The extra minute allows for clocks that differ.
	elapsed := max(now.Sub(p.Time), 0) + time.Minute
	hasJumped := (revision-p.Revision)/maxRevisionsPerSecond > int64(elapsed.Seconds())
	// A raised revision tells the time of the raise, or a little later.
	return hasJumped && revision >= minRaisedRevision && revision < mvcc.RevisionAbove(0, p.Time)
}

// resumes reports whether l seems to go on from an earlier line of the same cluster. After a long pause between backups,
// the members cannot confirm a line, so the next backup begins a new one.
func (l *Line) resumes(earlier *Line) bool {
	began, _ := l.Period()
	end := earlier.lastPoint()
	first := l.Backups[0].Point()
	writes := first.Revision - end.Revision
	return l.ClusterID() == earlier.ClusterID() && l.firstRevision() == earlier.firstRevision() && began.Sub(end.Time) >= minForgetfulPause &&
		writes > 0 && writes/maxRevisionsPerSecond < int64(first.Time.Sub(end.Time).Seconds())
}

// sharesCluster reports whether two lines seem to come from the same running cluster. An equal cluster ID is not enough,
// because a restored copy can have it too, and so can a cluster that was founded anew with the same flags.
func (l *Line) sharesCluster(other *Line) bool {
	return l == other || (l.ClusterID() == other.ClusterID() && (l.isLoose() || other.isLoose()) && !l.rewinds(other) && !other.rewinds(l))
}

// rewinds reports whether l began after the other line, but at a lower revision. A member that may have lagged does not
// count.
func (l *Line) rewinds(other *Line) bool {
	first := l.Backups[0]
	isLater := other.precedes(l) && first.ID > other.Backups[0].ID // IDs grow even if the clock is set back.
	return !first.Unconfirmed && isLater && first.Revision < other.lastPoint().Revision
}

// precedes reports whether l ended before the other line began.
func (l *Line) precedes(other *Line) bool {
	_, ended := l.Period()
	began, _ := other.Period()
	return !ended.After(began)
}

// mightMean reports whether a user who asks for the target might mean l, although only its rival covers the target.
// isReplaced is set if both belong to one of the [Catalog.choices].
func (l *Line) mightMean(target Point, rival *Line, isReplaced bool) bool {
	switch {
	case l.sharesCluster(rival):
		return false
	case l.precedes(rival) && rival.wasFoundedEmpty() && !rival.resumes(l):
		return true
	case isReplaced:
		return false
	case target.Revision != 0:
		return l.Backups[0].Revision <= target.Revision && target.Revision <= l.lastPoint().Revision
	}
	began, ended := l.Period()
	rivalBegan, _ := rival.Period()
	return began.Before(rivalBegan) || (began.Before(target.Time) && target.Time.Before(ended))
}

// checkNewest returns an error if another line might hold the state that the user means by "the newest".
func (c *Catalog) checkNewest(newest *Line) error {
	if len(c.choices()) > 1 {
		return ambiguous("the repository has several backup lines, and the last one may be that of a drill or of an empty cluster", c.lastLines())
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

// choices returns the successions among which only the user can choose for a restore.
func (c *Catalog) choices() []*Catalog { return c.successions(DefaultOtherLines, 0) }

// successions splits c into catalogs whose lines have replaced one another, so that a retention rule can count the
// backups of each cluster separately. The first catalog has the newest backup.
//
// A line that has merely paused looks like one that was replaced. So it stays separate until its last backup is older
// than its successor's newest one by the grace period. If the successor resumes the line, resumedGrace applies instead.
// Otherwise a cluster that was founded empty is no successor.
func (c *Catalog) successions(grace, resumedGrace time.Duration) (all []*Catalog) {
	lastBackup := func(l *Line) time.Time { return l.Backups[len(l.Backups)-1].steadyTime() }
	byLine := map[string]*Catalog{}
	for _, l := range slices.Backward(c.Lines) {
		var best *Catalog
		for _, s := range all {
			successor := s.Lines[len(s.Lines)-1]
			age := lastBackup(successor).Sub(lastBackup(l))
			isOver := (age >= grace && !successor.wasFoundedEmpty()) || (age >= resumedGrace && s.Lines[0].resumes(l))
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
		isFollowed := func(later *Line) bool {
			return l.sharesCluster(later) && later.lastPoint().Revision >= l.lastPoint().Revision
		}
		if !l.isLoose() || !slices.ContainsFunc(c.Lines[i+1:], isFollowed) {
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
