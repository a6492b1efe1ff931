package engine_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"iter"
	"math"
	"math/rand/v2"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/cockroachkvs"
	"github.com/cockroachdb/pebble/v2/record"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/engine"
)

// openBusyDB opens a Pebble database whose manifest gets many edits. The database creates many small tables, rewrites
// blob files early, and keeps Pebble's default manifest size.
func openBusyDB(t *testing.T, fs engine.FS) *pebble.DB {
	t.Helper()
	opts := &pebble.Options{
		FS: fs, FormatMajorVersion: pebble.FormatValueSeparation, DisableWAL: true, MemTableSize: 64 << 10,
		L0CompactionThreshold: 2, LBaseMaxBytes: 64 << 10,
		Comparer: &cockroachkvs.Comparer, KeySchema: cockroachkvs.KeySchema.Name, KeySchemas: sstable.MakeKeySchemas(&cockroachkvs.KeySchema),
	}
	opts.LoggerAndTracer = nil
	opts.Logger = quietLogger{t}
	for i := range opts.TargetFileSizes {
		opts.TargetFileSizes[i] = 8 << 10
	}
	opts.Experimental.ValueSeparationPolicy = func() pebble.ValueSeparationPolicy {
		return pebble.ValueSeparationPolicy{Enabled: true, MinimumSize: 100, MaxBlobReferenceDepth: 5, TargetGarbageRatio: 0.05, RewriteMinimumAge: 1}
	}
	db, err := pebble.Open("db", opts)
	require.NoError(t, err)
	return db
}

type quietLogger struct{ t *testing.T }

func (quietLogger) Infof(string, ...any)                {}
func (l quietLogger) Errorf(format string, args ...any) { l.t.Errorf(format, args...) }
func (l quietLogger) Fatalf(format string, args ...any) { panic(fmt.Sprintf(format, args...)) }

// manifest returns the newest manifest of a database.
func manifest(t *testing.T, fs engine.FS, dir string) (path string, content []byte) {
	t.Helper()
	names, err := fs.List(dir)
	require.NoError(t, err)
	for _, name := range names {
		if _, at, ok := strings.Cut(name, "marker.manifest."); ok {
			path = filepath.Join(dir, at[len("000001."):])
		}
	}
	f, err := fs.Open(path)
	require.NoError(t, err)
	content, err = io.ReadAll(f)
	require.NoError(t, err)
	require.NoError(t, f.Close())
	return path, content
}

// withOneTable creates and closes a database with one table, and returns its file system and its manifest.
func withOneTable(t *testing.T) (fs *engine.MemFS, path string, content []byte) {
	t.Helper()
	fs = engine.NewMem()
	db, err := engine.Open(config(fs, false))
	require.NoError(t, err)
	set(t, db, 'a', 0, 10, "kept")
	require.NoError(t, db.Flush())
	require.NoError(t, db.Close())
	path, content = manifest(t, fs, "db")
	return fs, path, content
}

func writeEdit(t *testing.T, w *record.Writer, edit []byte) {
	t.Helper()
	to, err := w.Next()
	require.NoError(t, err)
	_, err = to.Write(edit)
	require.NoError(t, err)
}

// initialRecords reads the first two records of a manifest, which describe the database at Open.
//
// It returns two fingerprints of these records, for comparing manifests. Neither depends on the order in which Pebble
// listed the files.
func initialRecords(t *testing.T, manifest []byte) (short, sorted []byte) {
	t.Helper()
	r := record.NewReader(bytes.NewReader(manifest), 0)
	var out, both bytes.Buffer
	w := record.NewWriter(&out)
	for range 2 {
		from, err := r.Next()
		require.NoError(t, err)
		to, err := w.Next()
		require.NoError(t, err)
		_, err = io.Copy(io.MultiWriter(to, &both), from)
		require.NoError(t, err)
	}
	require.NoError(t, w.Close())
	short, err := engine.ShortManifest(&out)
	require.NoError(t, err)
	// Pebble lists the files in random order, so sort the bytes to make them comparable.
	return short, slices.Sorted(slices.Values(both.Bytes()))
}

// checkShortManifest checks that a database opens to the same state with its original manifest and a shortened one. It
// compares the tables, rows and metrics, and the next manifest that Pebble writes.
func checkShortManifest(t *testing.T, fs *engine.MemFS, dir string) {
	t.Helper()
	type seen struct {
		tables, metrics, rows string
		files, sorted         []byte
	}
	_, content := manifest(t, fs, dir)
	_, err := engine.ShortManifest(bytes.NewReader(content))
	require.NoError(t, err)
	var all [2]seen
	for i, long := range []int64{math.MaxInt64, 1} {
		fs := fs.CrashClone(engine.CrashCloneCfg{})
		read, err := engine.OpenReadOnly(engine.WithLongManifest(engine.ReadConfig{
			Dir: dir, FS: fs, CacheBytes: 1 << 20, Fatal: func(err error) { t.Error(err) },
		}, long))
		require.NoError(t, err)
		s := &all[i]
		tables, err := engine.PebbleOf(read).SSTables()
		require.NoError(t, err)
		m := read.Metrics()
		s.tables = fmt.Sprintf("%+v", tables)
		s.metrics = fmt.Sprintf("%+v %+v %+v", m.Levels, m.Table, m.BlobFiles)
		it, err := read.NewIter(nil)
		require.NoError(t, err)
		var rows strings.Builder
		for ok := it.First(); ok; ok = it.Next() {
			fmt.Fprintf(&rows, "%x %x\n", it.Key(), it.Value())
		}
		s.rows = rows.String()
		require.NoError(t, errors.Join(it.Error(), it.Close()))
		require.NoError(t, engine.CheckLevels(read))
		require.NoError(t, read.Close())

		cfg := engine.WithManifests(config(fs, false), 0, long)
		cfg.Dir = dir
		db, err := engine.Open(cfg)
		require.NoError(t, err)
		require.NoError(t, db.Close())
		_, content := manifest(t, fs, dir)
		s.files, s.sorted = initialRecords(t, content)
	}
	require.Equal(t, all[0].tables, all[1].tables)
	require.Equal(t, all[0].metrics, all[1].metrics)
	require.Equal(t, all[0].rows, all[1].rows)
	require.True(t, bytes.Equal(all[0].files, all[1].files))
	require.True(t, bytes.Equal(all[0].sorted, all[1].sorted))
}

// TestShortManifestIsEquivalent checks that random databases open to the same state with their original
// manifests and with shortened ones.
func TestShortManifestIsEquivalent(t *testing.T) {
	var moved, rewritten, parts, ingested, shorter int64
	seeds := uint64(2)
	if !testing.Short() {
		seeds = 6
	}
	for seed := range seeds {
		rng := rand.New(rand.NewPCG(seed, 0))
		fs := engine.NewCrashableMem()
		require.NoError(t, fs.MkdirAll("in", 0o700))
		p := openBusyDB(t, fs)
		db := engine.NewDB(p, fs, "db")
		for step := range 300 {
			span := byte('a' + rng.IntN(5))
			lower, upper := spanBounds(span)
			switch n := rng.IntN(100); {
			case n < 70:
				set(t, db, span, rng.IntN(5000), rng.IntN(200), strings.Repeat("v", 1+rng.IntN(300)))
				require.NoError(t, db.Flush())
			case n < 80:
				path := writeTable(t, db, fs, fmt.Sprintf("in/%d", step), span, rng.IntN(5000), 1+rng.IntN(500),
					strings.Repeat("i", 1+rng.IntN(300)))
				require.NoError(t, db.Ingest(t.Context(), []string{path}))
			case n < 85:
				path := writeTable(t, db, fs, fmt.Sprintf("in/%d", step), span, 0, 1+rng.IntN(500), "r")
				require.NoError(t, engine.Replace(t.Context(), db, lower, upper, []string{path}))
			case n < 93: // Call db.Excise, which creates virtual tables.
				from := rng.IntN(5000)
				require.NoError(t, db.Excise(t.Context(), engine.AppendPrefix(fmt.Appendf(nil, "%c%05d", span, from)), engine.AppendPrefix(fmt.Appendf(nil, "%c%05d", span, from+rng.IntN(100)+1))))
			case n < 96:
				require.NoError(t, db.Compact(t.Context(), lower, upper))
			default:
				if rng.IntN(2) == 0 {
					dir := fmt.Sprint("copy", step)
					require.NoError(t, engine.Checkpoint(db, dir))
					checkShortManifest(t, fs, dir)
					require.NoError(t, fs.RemoveAll(dir))
				} else {
					checkShortManifest(t, fs.CrashClone(engine.CrashCloneCfg{}), "db")
				}
			}
		}
		m := db.Metrics()
		moved += m.Compact.MoveCount
		rewritten += m.Compact.BlobFileRewriteCount
		for _, l := range m.Levels {
			parts += int64(l.VirtualTablesCount)
			ingested += int64(l.TablesIngested)
		}
		require.NoError(t, db.Close())
		checkShortManifest(t, fs, "db")
		_, content := manifest(t, fs, "db")
		short, err := engine.ShortManifest(bytes.NewReader(content))
		require.NoError(t, err)
		shorter += int64(len(content) / len(short))
	}
	t.Log(moved, rewritten, parts, ingested, shorter)
	for _, n := range []int64{moved, rewritten, parts, ingested, shorter} {
		require.Positive(t, n)
	}
}

// appendEdits writes a manifest with more edits, and returns its size.
func appendEdits(t *testing.T, fs engine.FS, path string, content []byte, edits iter.Seq[[]byte]) (size int) {
	t.Helper()
	f, err := fs.Create(path, "unspecified")
	require.NoError(t, err)
	w := record.NewWriter(f)
	for r := record.NewReader(bytes.NewReader(content), 0); ; {
		one, err := r.Next()
		if errors.Is(err, io.EOF) {
			break
		}
		require.NoError(t, err)
		edit, err := io.ReadAll(one)
		require.NoError(t, err)
		writeEdit(t, w, edit)
	}
	for edit := range edits {
		writeEdit(t, w, edit)
	}
	require.NoError(t, w.Close())
	require.NoError(t, f.Close())
	return int(w.Size())
}

// churnEdits simulates months of flushes. Each edit replaces the previous table with a new one, and the last edit
// deletes the remaining table.
func churnEdits(tables int) iter.Seq[[]byte] {
	const first = 1 << 20
	number := binary.AppendUvarint
	key := append(engine.AppendVersion([]byte("/registry/leases/kube-system/x"), 1, 0), 1, 1, 0, 0, 0, 0, 0, 0)
	return func(yield func([]byte) bool) {
		for i := range tables + 1 {
			var edit []byte
			if i > 0 {
				edit = number(number(number(edit, 6), 0), first+uint64(i-1))
			}
			if i < tables {
				edit = number(number(number(number(edit, 103), 0), first+uint64(i)), 1000)
				edit = append(number(edit, uint64(len(key))), key...)
				edit = append(number(edit, uint64(len(key))), key...)
				edit = append(number(number(edit, 1), 1), 6, 1, 7, 1)
			}
			if !yield(edit) {
				return
			}
		}
	}
}

// TestUnknownManifest checks a manifest that Open cannot shorten, because it has an unknown field. Open must fall back
// to the original manifest.
func TestUnknownManifest(t *testing.T) {
	fs, path, content := withOneTable(t)
	// Append a compaction pointer for an LSM level. Pebble ignores this field.
	appendEdits(t, fs, path, content, slices.Values([][]byte{[]byte("\x05\x01\x01k")}))
	_, content = manifest(t, fs, "db")
	_, err := engine.ShortManifest(bytes.NewReader(content))
	require.EqualError(t, err, "engine: unsupported record in Pebble's MANIFEST file: unknown field tag 5")
	db, err := engine.Open(engine.WithManifests(config(fs, false), 0, 1))
	require.NoError(t, err)
	require.Equal(t, map[string]int{"kept": 10}, spanValues(t, db, 'a'))
	require.NoError(t, db.Close())
}

// TestOldManifest opens a database whose manifest has grown for months.
func TestOldManifest(t *testing.T) {
	fs, path, content := withOneTable(t)
	size := appendEdits(t, fs, path, content, churnEdits(50_000))
	require.Greater(t, size, 5<<20)

	allocated := func(open func() (*engine.DB, error)) {
		t.Helper()
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		db, err := open()
		runtime.ReadMemStats(&after)
		require.NoError(t, err)
		require.Equal(t, map[string]int{"kept": 10}, spanValues(t, db, 'a'))
		require.NoError(t, db.Close())
		// Open must shorten the manifest, because Pebble allocates 40 bytes for each byte of manifest that it reads.
		// Each of our two passes allocates 5.
		require.Less(t, after.TotalAlloc-before.TotalAlloc, uint64(16*size))
	}
	allocated(func() (*engine.DB, error) {
		return engine.OpenReadOnly(engine.ReadConfig{Dir: "db", FS: fs, CacheBytes: 1 << 20, Fatal: func(err error) { t.Error(err) }})
	})
	allocated(func() (*engine.DB, error) { return engine.Open(config(fs, false)) })
	_, content = manifest(t, fs, "db")
	require.Less(t, len(content), 10<<10)
}

// TestManifestsAreShort: manifests do not grow with the number of flushes.
func TestManifestsAreShort(t *testing.T) {
	fs := engine.NewMem()
	db := open(t, fs, false)
	// The manifest records each table's first and last key, so a long key makes the manifest grow fast.
	key := engine.AppendVersion(bytes.Repeat([]byte("k"), 20_000), 1, 0)
	names := map[string]bool{}
	written := 0
	for range 150 {
		require.NoError(t, db.Set(key, nil, engine.NoSync))
		require.NoError(t, db.Flush())
		written += 2 * len(key)
		path, content := manifest(t, fs, "db")
		require.Less(t, len(content), 3<<20/2)
		names[path] = true
	}
	require.Greater(t, written, 5<<20)
	require.Greater(t, len(names), 3)
	// Pebble deletes old manifests in the background.
	require.Eventually(t, func() bool {
		all, err := fs.List("db")
		all = slices.DeleteFunc(all, func(name string) bool { return !strings.HasPrefix(name, "MANIFEST-") })
		return err == nil && len(all) <= 3
	}, time.Minute, time.Millisecond, "old manifests were not deleted")
}

// TestFilesDoNotPileUp opens and flushes a database many times, and checks that it still has only a few files
// besides its tables.
func TestFilesDoNotPileUp(t *testing.T) {
	for _, log := range []bool{true, false} {
		fs := engine.NewMem()
		for i := range 20 {
			db, err := engine.Open(config(fs, log))
			require.NoError(t, err)
			for range 10 {
				require.NoError(t, db.Set(engine.AppendVersion([]byte("k"), int64(i+1), 0), nil, engine.NoSync))
				require.NoError(t, db.Flush())
			}
			require.NoError(t, db.Close())
		}
		names, err := fs.List("db")
		require.NoError(t, err)
		names = slices.DeleteFunc(names, func(name string) bool { return strings.HasSuffix(name, ".sst") })
		// Expect LOCK, OPTIONS, two markers, the last two manifests, the current log and some recycled logs.
		require.LessOrEqual(t, len(names), 10, "%v", names)
	}
}

// FuzzShortManifest fuzzes the shortening of manifests. The input manifests contain arbitrary version edits.
func FuzzShortManifest(f *testing.F) {
	encode := func(t *testing.T, edits ...[]byte) []byte {
		t.Helper()
		var out bytes.Buffer
		w := record.NewWriter(&out)
		for _, edit := range edits {
			writeEdit(t, w, edit)
		}
		require.NoError(t, w.Close())
		return out.Bytes()
	}
	begin := []byte("\x01\x01c\x02\x07\x03\x08\x04\x09") // a valid first record of a manifest
	table := []byte("\x64\x00\x05\x10\x01a\x01b\x01\x02")
	part := []byte("\x69\x0a\x20\x67\x06\x0b\x10\x01a\x01b\x01\x02\x06\x01\x05\x42\x0a\x45\x01\x01\x07\x10\x01\x6b\x07\x0c\x10\x10\x01")
	for _, edit := range [][]byte{nil, table, part, append(bytes.Clone(table), part...), []byte("\x06\x00\x05"), []byte("\x6a\x0a\x6c\x07\x0c"), []byte("\x6b\xff\xff\xff\xff\x0f")} {
		f.Add(edit, []byte{})
		f.Add(append(bytes.Clone(table), part...), edit)
	}
	f.Fuzz(func(t *testing.T, edit, next []byte) {
		short, err := engine.ShortManifest(bytes.NewReader(encode(t, begin, edit, next)))
		if err != nil {
			return
		}
		again, err := engine.ShortManifest(bytes.NewReader(short))
		require.NoError(t, err)
		require.Equal(t, short, again)
		require.LessOrEqual(t, len(short), len(begin)+len(edit)+len(next)+100)
		_, err = engine.ShortManifest(bytes.NewReader(edit)) // A bare edit is not a manifest.
		require.Error(t, err)
	})
}

// TestTornManifest checks that shortManifest ignores a half-written edit, as Pebble does. The edit spans several blocks
// of the manifest.
func TestTornManifest(t *testing.T) {
	fs, path, content := withOneTable(t)
	whole, err := engine.ShortManifest(bytes.NewReader(content))
	require.NoError(t, err)
	const block = 32 << 10
	appendEdits(t, fs, path, content, slices.Values([][]byte{append(binary.AppendUvarint([]byte{1}, 2*block), make([]byte, 2*block)...)}))
	_, content = manifest(t, fs, "db")
	for _, size := range []int{block, block + 3, block + 100, 2 * block} {
		torn := content[:size]
		short, err := engine.ShortManifest(bytes.NewReader(torn))
		require.NoError(t, err, size)
		require.Equal(t, whole, short)
		f, err := fs.Create(path, "unspecified")
		require.NoError(t, err)
		_, err = f.Write(bytes.Clone(torn)) // In builds with invariants, Write overwrites its argument.
		require.NoError(t, errors.Join(err, f.Close()))
		read, err := engine.OpenReadOnly(engine.ReadConfig{Dir: "db", FS: fs, CacheBytes: 1 << 20, Fatal: func(err error) { t.Error(err) }})
		require.NoError(t, err)
		require.Equal(t, map[string]int{"kept": 10}, spanValues(t, read, 'a'))
		require.NoError(t, read.Close())
	}
}
