package engine_test

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/engine"
)

// spanKey returns the i-th key of a span. Spans are named by one letter.
func spanKey(span byte, i int) []byte {
	return engine.AppendVersion(fmt.Appendf(nil, "%c%05d", span, i/2), int64(9-i%2), 0)
}

func spanBounds(span byte) (lower, upper []byte) {
	return engine.AppendPrefix([]byte{span}), engine.AppendPrefix([]byte{span + 1})
}

// writeTable writes a table with n rows in the given span, starting at key number i. All rows have the given
// value.
func writeTable(t *testing.T, db *engine.DB, fs engine.FS, path string, span byte, i, n int, value string) string {
	t.Helper()
	w, err := engine.NewTableWriter(db, fs, path)
	require.NoError(t, err)
	for ; n > 0; i, n = i+1, n-1 {
		require.NoError(t, w.Set(spanKey(span, i), []byte(value)))
	}
	require.NoError(t, w.Close())
	return path
}

// countByValue counts the rows of an iterator by value.
func countByValue(t *testing.T, it *engine.Iterator) map[string]int {
	t.Helper()
	out := map[string]int{}
	for ok := it.First(); ok; ok = it.Next() {
		out[string(it.Value())]++
	}
	require.NoError(t, it.Error())
	return out
}

func spanValues(t *testing.T, db *engine.DB, span byte) map[string]int {
	t.Helper()
	lower, upper := spanBounds(span)
	it, err := db.NewIter(&engine.IterOptions{LowerBound: lower, UpperBound: upper})
	require.NoError(t, err)
	defer func() { require.NoError(t, it.Close()) }()
	return countByValue(t, it)
}

func set(t *testing.T, db *engine.DB, span byte, i, n int, value string) {
	t.Helper()
	for ; n > 0; i, n = i+1, n-1 {
		require.NoError(t, db.Set(spanKey(span, i), []byte(value), engine.NoSync))
	}
}

// TestReplace replaces one span. Before the replacement, the span contains a mix of flushed rows, unflushed
// rows and deleted rows. It also shares its files with other spans.
func TestReplace(t *testing.T) {
	for _, log := range []bool{true, false} {
		t.Run(fmt.Sprintf("log=%t", log), func(t *testing.T) {
			fs := engine.NewCrashableMem()
			db, err := engine.Open(config(fs, log))
			require.NoError(t, err)
			for _, span := range []byte("abc") {
				set(t, db, span, 0, 1000, "old")
			}
			require.NoError(t, db.Flush())
			require.NoError(t, db.Compact(context.Background(), []byte{0, 0}, []byte{'z', 0}))
			for _, span := range []byte("abc") {
				set(t, db, span, 500, 1000, "newer")
				require.NoError(t, db.Delete(spanKey(span, 7), engine.NoSync))
			}

			before, err := db.NewIter(nil)
			require.NoError(t, err)
			require.NoError(t, fs.MkdirAll("in", 0o700))
			lower, upper := spanBounds('b')
			require.NoError(t, engine.Replace(context.Background(), db, lower, upper, []string{
				writeTable(t, db, fs, "in/2", 'b', 401, 99, "new"), // This table begins between two versions of a key.
				writeTable(t, db, fs, "in/1", 'b', 1, 400, "new"),
			}))

			check := func(db *engine.DB) {
				require.Equal(t, map[string]int{"old": 499, "newer": 1000}, spanValues(t, db, 'a'))
				require.Equal(t, map[string]int{"new": 499}, spanValues(t, db, 'b'))
				require.Equal(t, map[string]int{"old": 499, "newer": 1000}, spanValues(t, db, 'c'))
				value, closer, err := db.Get(spanKey('b', 401))
				require.NoError(t, err)
				require.Equal(t, "new", string(value))
				require.NoError(t, closer.Close())
				_, _, err = db.Get(spanKey('b', 501))
				require.ErrorIs(t, err, engine.ErrNotFound)
			}
			check(db)
			require.Equal(t, map[string]int{"old": 3 * 499, "newer": 3000}, countByValue(t, before), "an open iterator must keep its view")
			require.NoError(t, before.Close())

			// Replace has taken over the table files, so their directory must be empty. The new rows and all earlier
			// commits must survive a crash.
			left, err := fs.List("in")
			require.NoError(t, err)
			require.Empty(t, left)
			crashed := fs.CrashClone(engine.CrashCloneCfg{})
			require.NoError(t, db.Close())
			db, err = engine.Open(config(crashed, log))
			require.NoError(t, err)
			check(db)

			// Writes still work.
			set(t, db, 'b', 3, 1, "next")
			require.Equal(t, map[string]int{"new": 498, "next": 1}, spanValues(t, db, 'b'))
			require.NoError(t, db.Flush())
			require.NoError(t, db.Compact(context.Background(), []byte{0, 0}, []byte{'z', 0}))
			require.Equal(t, map[string]int{"new": 498, "next": 1}, spanValues(t, db, 'b'))
			require.NoError(t, db.Close())
		})
	}
}

// TestCrashAfterReplaceKeepsEarlierBatches checks that a crash after Replace loses neither the new tables nor earlier
// batches, even batches outside the replaced span.
func TestCrashAfterReplaceKeepsEarlierBatches(t *testing.T) {
	fs := engine.NewCrashableMem()
	db, err := engine.Open(config(fs, false))
	require.NoError(t, err)
	set(t, db, 'a', 0, 10, "before")
	lower, upper := spanBounds('b')
	require.NoError(t, engine.Replace(context.Background(), db, lower, upper,
		[]string{writeTable(t, db, fs, "t", 'b', 0, 10, "new")}))
	crashed := fs.CrashClone(engine.CrashCloneCfg{})
	require.NoError(t, db.Close())
	db, err = engine.Open(config(crashed, false))
	require.NoError(t, err)
	require.Equal(t, map[string]int{"new": 10}, spanValues(t, db, 'b'))
	require.Equal(t, map[string]int{"before": 10}, spanValues(t, db, 'a'))
	require.NoError(t, db.Close())
}

// TestReplaceOverMemtable writes a row into a key range while Replace installs new tables for that range. The new
// tables must survive a crash.
func TestReplaceOverMemtable(t *testing.T) {
	mem := engine.NewCrashableMem()
	var db *engine.DB
	written := false
	fs := engine.WrapFaulty(mem, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpLink && !written {
			written = true
			set(t, db, 'b', 100, 1, "meanwhile")
		}
		return nil
	}))
	cfg := config(mem, false)
	cfg.FS = fs
	db, err := engine.Open(cfg)
	require.NoError(t, err)
	lower, upper := spanBounds('b')
	require.NoError(t, engine.Replace(context.Background(), db, lower, upper,
		[]string{writeTable(t, db, fs, "t", 'b', 0, 10, "new")}))
	require.True(t, written)
	crashed := mem.CrashClone(engine.CrashCloneCfg{})
	require.NoError(t, db.Close())
	db, err = engine.Open(config(crashed, false))
	require.NoError(t, err)
	require.Equal(t, map[string]int{"new": 10}, spanValues(t, db, 'b'))
	require.NoError(t, db.Close())
}

// TestCommitsDuringReplace checks that writes to another span continue during a Replace.
func TestCommitsDuringReplace(t *testing.T) {
	fs := engine.NewMem()
	db := open(t, fs, false)
	stop := make(chan struct{})
	stopped := make(chan struct{})
	n := 0
	go func() {
		defer close(stopped)
		for {
			select {
			case <-stop:
				return
			default:
				if err := db.Set(spanKey('a', n), bytes.Repeat([]byte{'x'}, 1000), engine.NoSync); err != nil {
					t.Error(err)
					return
				}
				n++
			}
		}
	}()
	require.NoError(t, fs.MkdirAll("in", 0o700))
	lower, upper := spanBounds('b')
	for i := range 20 {
		set(t, db, 'b', 0, 10, "between")
		value := fmt.Sprint(i)
		require.NoError(t, engine.Replace(context.Background(), db, lower, upper,
			[]string{writeTable(t, db, fs, "in/"+value, 'b', 2, 50, value)}))
		require.Equal(t, map[string]int{value: 50}, spanValues(t, db, 'b'))
	}
	close(stop)
	<-stopped
	rows := 0
	for _, count := range spanValues(t, db, 'a') {
		rows += count
	}
	require.Equal(t, n, rows)
}

// TestTableFormatMatchesPebble: a TableWriter uses the same format, key schema and filters as Pebble's own tables.
func TestTableFormatMatchesPebble(t *testing.T) {
	fs := engine.NewMem()
	db := open(t, fs, false)
	set(t, db, 'a', 0, 500, "value")
	require.NoError(t, db.Compact(context.Background(), []byte{0, 0}, []byte{'z', 0}))
	lower, upper := spanBounds('b')
	require.NoError(t, engine.Replace(context.Background(), db, lower, upper,
		[]string{writeTable(t, db, fs, "t", 'b', 0, 500, "value")}))
	levels, err := engine.PebbleOf(db).SSTables(pebble.WithProperties())
	require.NoError(t, err)
	var seen []string
	for level, tables := range levels {
		for _, table := range tables {
			p := table.Properties
			require.EqualValues(t, 500, p.NumEntries)
			require.NotZero(t, p.FilterSize)
			seen = append(seen, fmt.Sprintln(level, p.ComparerName, p.KeySchemaName, p.FilterPolicyName, p.MergerName, p.CompressionName, p.NumDataBlocks))
		}
	}
	require.Len(t, seen, 2)
	require.Equal(t, seen[0], seen[1])
}

// awaitZombies waits until exactly n flushed memtables remain allocated. The wait is needed because Pebble's
// background work, such as collecting table statistics, may pin additional memtables for a while.
func awaitZombies(t *testing.T, db *engine.DB, n int64) {
	t.Helper()
	require.Eventually(t, func() bool { return db.Metrics().MemTable.ZombieCount == n }, time.Minute, time.Millisecond,
		"the number of flushed memtables did not become %d", n)
}

// TestFileIter checks that an iterator from NewFileIter sees no later writes and pins no memtables.
func TestFileIter(t *testing.T) {
	db := open(t, engine.NewMem(), false)
	set(t, db, 'a', 0, 100, "old")
	set(t, db, 'b', 0, 100, "other")
	lower, upper := spanBounds('a')
	it, err := engine.NewFileIter(context.Background(), db, lower, upper)
	require.NoError(t, err)
	// Pebble keeps one flushed memtable for reuse, so expect one memtable to remain even if no iterator pins it.
	require.NoError(t, db.Flush())
	const kept = 1
	rng := rand.New(rand.NewPCG(1, 1))
	for i := range 30 {
		set(t, db, 'a', 50, 100, fmt.Sprint(rng.Uint64()))
		require.NoError(t, db.Delete(spanKey('a', i), engine.NoSync))
		require.NoError(t, db.Flush())
	}
	require.NoError(t, db.Compact(context.Background(), []byte{0, 0}, []byte{'z', 0}))
	awaitZombies(t, db, kept)
	require.Equal(t, map[string]int{"old": 100}, countByValue(t, it))
	require.NoError(t, it.Close())

	// An ordinary iterator does pin a memtable.
	set(t, db, 'a', 0, 10, "x")
	it, err = db.NewIter(nil)
	require.NoError(t, err)
	for i := range 3 {
		set(t, db, 'a', i, 1, "y")
		require.NoError(t, db.Flush())
	}
	awaitZombies(t, db, kept+1)
	require.NoError(t, it.Close())

	// An empty span has nothing to flush and nothing to read.
	it, err = engine.NewFileIter(context.Background(), db, engine.AppendPrefix([]byte{'x'}), engine.AppendPrefix([]byte{'y'}))
	require.NoError(t, err)
	require.False(t, it.First())
	require.NoError(t, it.Close())
}

// An LSM compaction moves the values of an ingested table to a blob file. Later ones leave that file alone.
func TestCompactionSeparatesIngestedValues(t *testing.T) {
	const (
		rows       = 4000
		valueBytes = 1000
	)
	fs := engine.NewMem()
	value := strings.Repeat("v", valueBytes)
	db := open(t, fs, false)
	lower, upper := spanBounds('b')
	require.NoError(t, engine.Replace(t.Context(), db, lower, upper, []string{writeTable(t, db, fs, "table", 'b', 0, rows, value)}))
	for i := range 2 {
		set(t, db, 'b', i, 1, value)
		require.NoError(t, db.Compact(t.Context(), lower, upper))
		blobs := db.Metrics().BlobFiles
		require.EqualValues(t, rows*valueBytes, blobs.ReferencedValueSize)
		require.EqualValues(t, (rows+i)*valueBytes, blobs.ValueSize)
	}
	require.Equal(t, map[string]int{value: rows}, spanValues(t, db, 'b'))
}
