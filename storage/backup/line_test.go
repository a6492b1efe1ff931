package backup_test

import (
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
