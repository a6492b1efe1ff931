package backup_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/backup"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// A copy writes to the original's repository, and outlives the original.
func TestOverlappingLines(t *testing.T) {
	cfg := backup.Config{Dir: "r", FS: engine.NewMem()}
	pruneAndList := func(opts backup.PruneOptions) string {
		_, err := open(t, cfg).PruneWith(t.Context(), opts)
		require.NoError(t, err)
		return coverage(t, cfg)
	}
	ofCopy := backup.PruneOptions{Retention: backup.Retention{Last: 1}, OtherLines: time.Minute, Line: backup.LineName("copy")}
	addToLine(t, cfg, "original", 10, atSecond(0))
	addToLine(t, cfg, "original", 20, atSecond(10))
	addToLine(t, cfg, "copy", 100, atSecond(20))
	require.Equal(t, "original:10-10 original:20-20 copy:100-100 ", pruneAndList(ofCopy), "the original may only have paused")

	addSegment(t, cfg, "original", 20, 30, atSecond(30))
	addToLine(t, cfg, "copy", 110, atSecond(1000))
	for range 2 { // The first prune removes the backup that overlaps the original.
		require.Equal(t, "original:10-10 original:20-30 copy:110-110 ", pruneAndList(ofCopy))
	}
	_, err := catalog(t, cfg).Newest("")
	require.ErrorContains(t, err, "--line="+backup.LineName("original"))
	_, err = catalog(t, cfg).At(t.Context(), "", backup.Point{Time: atSecond(1000)})
	require.ErrorContains(t, err, "ambiguous")
	_, err = catalog(t, cfg).At(t.Context(), "", backup.Point{Time: atSecond(10)})
	require.NoError(t, err)

	require.Equal(t, "original:10-10 original:20-30 ", pruneAndList(backup.PruneOptions{Discard: ofCopy.Line}))
	_, err = open(t, cfg).PruneWith(t.Context(), backup.PruneOptions{Discard: backup.LineName("original")})
	require.ErrorContains(t, err, "the only one")

	addToLine(t, cfg, "successor", 200, atSecond(2000))
	ofCopy.Line = backup.LineName("successor")
	require.Equal(t, "successor:200-200 ", pruneAndList(ofCopy))
}

// addOfCluster adds a backup of a cluster with the ID "c" that began at firstRevision. A backup without a line is that of
// an older release.
func addOfCluster(t *testing.T, cfg backup.Config, line string, firstRevision, revision int64, hour float64) {
	t.Helper()
	now := baseTime.Add(time.Duration(hour * float64(time.Hour)))
	m := &backup.Manifest{ClusterID: "c", Revision: revision, MemberTime: now}
	if line != "" {
		m.Line = backup.LineName(line)
		m.Mark = backup.Mark{Revision: revision, Lineage: fmt.Sprintf(`{"origin":{"revision":%d}}`, firstRevision)}
	}
	_, err := add(t.Context(), cfg, content{"x": fmt.Sprint(line, revision)}, m, now, 1000*time.Hour)
	require.NoError(t, err)
}

// The real cluster's backups end at revision 100. A second line with the same cluster ID follows.
func TestLineAfterTheRealOne(t *testing.T) {
	for name, tc := range map[string]struct {
		// realLine is "" for the backups of an older release.
		realLine string
		// The second line's cluster began at firstRevision. Its first backup has revision, and comes after pauseHours.
		firstRevision, revision int64
		pauseHours              float64
		// isEvident is the result at once, and isReplaced the result a month later.
		isEvident, isReplaced bool
	}{
		"an empty cluster":                       {"real", 1, 1, 0.1, false, false},
		"an empty cluster, much later":           {"real", 1, 5, 48, false, false},
		"an empty cluster with more writes":      {"real", 1, 500, 0.1, false, false},
		"an empty cluster after old backups":     {"", 1, 1, 0.1, false, false},
		"a revision that a clock has raised":     {"real", 1, 1 << 47, 48, false, false},
		"a restored cluster, or a drill":         {"real", 5000, 5000, 48, false, true},
		"the real cluster after a pause":         {"real", 1, 500, 48, true, true},
		"the real cluster after its old backups": {"", 1, 500, 0.1, true, true},
	} {
		t.Run(name, func(t *testing.T) {
			cfg := backup.Config{Dir: "r", FS: engine.NewMem()}
			addOfCluster(t, cfg, tc.realLine, 1, 90, -1)
			addOfCluster(t, cfg, tc.realLine, 1, 100, 0)
			requireChoice := func(isEvident bool, want backup.Point) {
				t.Helper()
				c := catalog(t, cfg)
				for _, choose := range []func() (*backup.Plan, error){
					func() (*backup.Plan, error) { return c.Newest("") },
					func() (*backup.Plan, error) { return c.Find(backup.Latest) },
					func() (*backup.Plan, error) { return c.At(t.Context(), "", backup.Point{Time: want.Time}) },
				} {
					p, err := choose()
					if isEvident {
						require.NoError(t, err)
						require.Equal(t, want.Revision, p.Revision)
					} else {
						require.Regexp(t, `(?s)--line=.* revision 100 .*--line=`+backup.LineName("second"), err)
					}
				}
				// A revision is evident unless a cluster that was founded empty has it.
				_, err := c.At(t.Context(), "", backup.Point{Revision: want.Revision})
				require.Equal(t, isEvident || tc.firstRevision > 1, err == nil, err)
				_, err = c.At(t.Context(), "", backup.Point{Time: baseTime})
				require.NoError(t, err, "only the real cluster ran then")
			}
			newest := func() backup.Point {
				all := catalog(t, cfg).Backups
				return all[len(all)-1].Point()
			}
			addOfCluster(t, cfg, "second", tc.firstRevision, tc.revision, tc.pauseHours)
			requireChoice(tc.isEvident, newest())
			addOfCluster(t, cfg, "second", tc.firstRevision, tc.revision+1, 30*24)
			requireChoice(tc.isReplaced, newest())

			_, err := open(t, cfg).PruneWith(t.Context(), backup.PruneOptions{
				Retention: backup.Retention{Last: 1}, OtherLines: backup.DefaultOtherLines, Line: backup.LineName("second"),
			})
			require.NoError(t, err)
			require.Equal(t, !tc.isReplaced, strings.HasPrefix(coverage(t, cfg), "c:90-90 c:100-100 "), coverage(t, cfg))
		})
	}
}

// The newest moment does not fall back to an older line if the newer line has lost its only manifest.
func TestNewestWithOrphans(t *testing.T) {
	cfg := backup.Config{Dir: "r", FS: engine.NewMem()}
	addToLine(t, cfg, "a", 10, atSecond(0))
	addSegment(t, cfg, "b", 20, 30, atSecond(30))
	_, err := catalog(t, cfg).Newest("")
	require.ErrorContains(t, err, "its backup is unfinished, lost or unreadable")
}

func TestTimeInDamagedSegment(t *testing.T) {
	bucket := &memBucket{objects: map[string][]byte{}}
	cfg := backup.Config{Store: bucket}
	at := backup.Point{Time: atSecond(5)}
	addToLine(t, cfg, "a", 10, atSecond(0))
	addSegment(t, cfg, "a", 10, 20, atSecond(10))
	for name, stored := range bucket.objects {
		if strings.HasPrefix(name, "changes/") {
			stored[len(stored)-1]++
		}
	}
	addToLine(t, cfg, "a", 30, atSecond(30))
	_, err := catalog(t, cfg).At(t.Context(), "", at)
	require.Regexp(t, "damaged.*--at=10;.*--at=30", err)

	addSegment(t, cfg, "a", 10, 25, atSecond(15), mvcc.Moment{Revision: 16, Time: atSecond(7)})
	p, err := catalog(t, cfg).At(t.Context(), "", at)
	require.NoError(t, err)
	p, err = catalog(t, cfg).Readable(t.Context(), p)
	require.NoError(t, err)
	require.EqualValues(t, 15, p.Revision)
	require.EqualValues(t, 25, p.Segments[0].To)
}
