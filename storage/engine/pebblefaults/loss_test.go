package pebblefaults

import (
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"
)

// These faults lose data or return wrong data, and report success.

// anyFailedReadLoses fails each read of a table during change in turn. It reports whether change ever succeeds and
// leaves other values than the wanted ones.
func anyFailedReadLoses(t *testing.T, fill func(*pebble.DB), change func(*pebble.DB) error, want []string) bool {
	t.Helper()
	for read := int64(1); ; read++ {
		fs := newFailingFS(vfs.NewMem(), errorfs.OpFileReadAt, ".sst")
		db := open(t, options(fs))
		fill(db)
		fs.countdown.Store(read)
		err := change(db)
		hasFailed := fs.countdown.Swap(0) <= 0
		got := values(t, db)
		require.NoError(t, db.Close())
		if !hasFailed {
			require.Greater(t, read, int64(1), "no table was read")
			require.NoError(t, err)
			require.Equal(t, want, got)
			return false
		}
		if err == nil && !slices.Equal(got, want) {
			t.Logf("after read %d has failed, the values are %q instead of %q", read, got, want)
			return true
		}
	}
}

// determineLeftTableBounds and determineRightTableBounds take a failed seek for the end of the table. The excise then
// drops the rows on that side of its range.
func TestFailedReadInExciseLosesRows(t *testing.T) {
	fill := func(db *pebble.DB) { flush(t, db, "v", key("a"), key("b"), key("c")) }
	excise := func(db *pebble.DB) error {
		return db.Excise(t.Context(), pebble.KeyRange{Start: key("b"), End: key("c")})
	}
	requireFault(t, anyFailedReadLoses(t, fill, excise, []string{"v", "v"}), "DB.guardExcise (db.go) and failStop.excises (failstop.go)")
}

// compact.Iter forgets that it could not read its last value, and writes an empty one. The older version of a key has
// its value in a block of its own.
func TestFailedReadInCompactionLosesValue(t *testing.T) {
	fill := func(db *pebble.DB) {
		flush(t, db, "v", version("a", 2), version("a", 1))
		flush(t, db, "v", version("a", 2), version("a", 1))
	}
	compact := func(db *pebble.DB) error { return db.Compact(t.Context(), key("a"), key("b"), false) }
	requireFault(t, anyFailedReadLoses(t, fill, compact, []string{"v", "v"}), "scannedTable (badread.go)")
}

// DB.Get returns an empty value if it cannot read a blob file.
func TestFailedBlobReadGivesEmptyValue(t *testing.T) {
	fs := newFailingFS(closedWithBlob(t), errorfs.OpFileReadAt, ".blob")
	db := open(t, options(fs))
	defer db.Close()
	fs.countdown.Store(1)
	value, closer, err := db.Get(key("a"))
	requireFault(t, err == nil, "the check of the iterator's error in DB.Get (db.go)")
	require.Empty(t, value)
	require.ErrorIs(t, closer.Close(), errorfs.ErrInjected)
}

// IngestAndExcise removes the old rows before it makes the new ones visible.
func TestReaderSeesHalfOfReplacement(t *testing.T) {
	var isReplacing atomic.Bool
	var seen [][]string
	opts := options(vfs.NewMem())
	// Pebble calls DebugCheck whenever it has given readers a new list of tables.
	opts.DebugCheck = func(db *pebble.DB) error {
		if isReplacing.Load() {
			seen = append(seen, values(t, db))
		}
		return nil
	}
	db := open(t, opts)
	defer db.Close()
	flush(t, db, "old", key("a"))
	writeTable(t, opts.FS, "table", "new", key("a"))
	isReplacing.Store(true)
	_, err := db.IngestAndExcise(t.Context(), []string{"table"}, nil, nil, pebble.KeyRange{Start: key("a"), End: key("b")})
	require.NoError(t, err)
	require.Len(t, seen, 1)
	requireFault(t, len(seen[0]) == 0, "DB.replaceState (db.go, replace.go)")
}

// Open takes any damaged record of the manifest for a torn write, even if valid records follow it.
func TestDamagedManifestLosesTables(t *testing.T) {
	fs := vfs.NewMem()
	db := open(t, options(fs))
	flush(t, db, "v", key("a"))
	manifest := find(t, fs, "MANIFEST")
	secondFlush := len(readFile(t, fs, manifest))
	flush(t, db, "v", key("b"))
	flush(t, db, "v", key("c"))
	require.NoError(t, db.Close())
	flipByte(t, fs, manifest, secondFlush)

	// A log that happens to be left would bring the rows back.
	names, err := fs.List("db")
	require.NoError(t, err)
	for _, name := range names {
		if strings.HasSuffix(name, ".log") {
			require.NoError(t, fs.Remove(fs.PathJoin("db", name)))
		}
	}
	db, err = pebble.Open("db", options(fs))
	requireFault(t, err == nil, "checkManifest (damage.go)")
	defer db.Close()
	require.Len(t, values(t, db), 1)
}

// Checkpoint copies the manifest from the disk, and does not notice that its end is missing.
func TestCheckpointOfShortManifestLosesTables(t *testing.T) {
	fs := vfs.NewMem()
	opts := options(fs)
	opts.DisableWAL = true
	db := open(t, opts)
	defer db.Close()
	flush(t, db, "v", key("a"))
	manifest := find(t, fs, "MANIFEST")
	short := readFile(t, fs, manifest)
	flush(t, db, "v", key("b"))
	writeFile(t, fs, manifest, short)

	const workaround = "the call of CheckManifest in Checkpoint (checkpoint.go)"
	requireFault(t, db.Checkpoint("copy") == nil, workaround)
	copied, err := pebble.Open("copy", options(fs))
	require.NoError(t, err)
	defer copied.Close()
	requireFault(t, len(values(t, copied)) < 2, workaround)
}

// Pebble creates a manifest, creates its marker and removes the old marker, with no sync of the directory in between.
//
// https://github.com/cockroachdb/pebble/pull/5915 adds the first of the two syncs, for issue 5825.
func TestMarkerMovesWithoutSyncs(t *testing.T) {
	fs := vfs.NewMem()
	require.NoError(t, open(t, options(fs)).Close())
	var mu sync.Mutex // guards steps
	var steps []string
	db := open(t, options(errorfs.Wrap(fs, errorfs.InjectorFunc(func(op errorfs.Op) error {
		mu.Lock()
		defer mu.Unlock()
		switch {
		case op.Kind == errorfs.OpCreate && strings.HasPrefix(op.Path, "db/MANIFEST"):
			steps = append(steps, "manifest")
		case op.Kind == errorfs.OpCreate && strings.HasPrefix(op.Path, "db/marker.manifest"):
			steps = append(steps, "marker")
		case op.Kind == errorfs.OpRemove && strings.HasPrefix(op.Path, "db/marker.manifest"):
			steps = append(steps, "removal")
		case op.Kind == errorfs.OpFileSync && op.Path == "db":
			steps = append(steps, "sync")
		}
		return nil
	}))))
	flush(t, db, "v", key("a"))
	require.NoError(t, db.Close())
	require.Subset(t, steps, []string{"manifest", "marker", "removal"})
	order := strings.Join(steps, " ")
	requireFault(t, strings.Contains(order, "manifest marker"), "markerFS.Create (markerfs.go)")
	requireFault(t, strings.Contains(order, "marker removal"), "markerFS.Remove (markerfs.go)")
}
