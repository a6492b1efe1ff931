package engine_test

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/engine"
)

// replaceRows is the number of rows that each Replace writes.
const replaceRows = 50

// replaceUntil repeatedly replaces the rows of the span 'b', until isDone returns true. Meanwhile each reader
// runs in a loop on its own goroutine.
func replaceUntil(t *testing.T, isDone func() bool, readers ...func(db *engine.DB) error) {
	t.Helper()
	fs := engine.NewMem()
	db := open(t, fs, false)
	require.NoError(t, fs.MkdirAll("in", 0o700))
	lower, upper := spanBounds('b')
	// Each round replaces the span, and then writes one more row. All rows of a round have the round's number as their
	// value.
	next := func(i int) {
		value := fmt.Sprint(i)
		require.NoError(t, engine.Replace(context.Background(), db, lower, upper,
			[]string{writeTable(t, db, fs, "in/"+value, 'b', 0, replaceRows, value)}))
		set(t, db, 'b', replaceRows, 1, value)
	}
	next(0)
	var stop atomic.Bool
	var wg sync.WaitGroup
	for _, read := range readers {
		wg.Go(func() {
			for !stop.Load() {
				if err := read(db); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	for i := 1; !isDone() && !t.Failed(); i++ {
		next(i)
	}
	stop.Store(true)
	wg.Wait()
}

// checkSingleReplace returns an error unless all rows of span b come from a single Replace, possibly followed by later
// writes.
func checkSingleReplace(it *pebble.Iterator) error {
	rows := 0
	value := ""
	for ok := it.First(); ok; ok = it.Next() {
		if rows++; rows > 1 && value != string(it.Value()) {
			return errors.Join(fmt.Errorf("row %d has value %s, but earlier rows have %s", rows, it.Value(), value), it.Close())
		}
		value = string(it.Value())
	}
	if err := it.Close(); err != nil {
		return err
	}
	if rows < replaceRows {
		return fmt.Errorf("only %d rows are visible", rows)
	}
	return nil
}

// TestReplaceIsAtomic checks that readers of a DB never see a half-finished Replace.
func TestReplaceIsAtomic(t *testing.T) {
	lower, upper := spanBounds('b')
	opts := &engine.IterOptions{LowerBound: lower, UpperBound: upper}
	// The first reader bypasses DB and uses Pebble directly, so it can see a half-finished Replace. Run the test
	// until that has happened 20 times.
	var torn atomic.Int64
	enough := func() bool { return torn.Load() >= 20 }
	replaceUntil(t, enough, func(db *engine.DB) error {
		it, err := engine.PebbleOf(db).NewIter(opts)
		if err == nil && checkSingleReplace(it) != nil {
			torn.Add(1)
		}
		return err
	}, func(db *engine.DB) error {
		it, err := db.NewIter(opts)
		if err != nil {
			return err
		}
		return checkSingleReplace(it)
	}, func(db *engine.DB) error {
		_, closer, err := db.Get(spanKey('b', 7))
		if err != nil {
			return err
		}
		return closer.Close()
	})
}

// TestFileItersDuringReplace: a view that NewFileIters opens during a Replace is consistent, and Pebble does
// not panic.
func TestFileItersDuringReplace(t *testing.T) {
	var ranges []engine.Range
	for _, span := range []byte("ab") {
		lower, upper := spanBounds(span)
		ranges = append(ranges, engine.Range{Lower: lower, Upper: upper})
	}
	var fixed atomic.Int64
	replaceUntil(t, func() bool { return fixed.Load() >= 200 }, func(db *engine.DB) error {
		if err := db.Set(spanKey('a', int(fixed.Add(1))), make([]byte, 300), engine.NoSync); err != nil {
			return err
		}
		its, err := engine.NewFileIters(context.Background(), db, ranges)
		if err != nil {
			return err
		}
		return errors.Join(its[0].Close(), checkSingleReplace(its[1]))
	})
}

// TestReplaceBlocksReadsOfSpan checks that a Replace blocks NewFileIter, and blocks new reads of the span being
// replaced. Reads of other spans must not block.
func TestReplaceBlocksReadsOfSpan(t *testing.T) {
	lower, upper := spanBounds('b')
	reads := map[string]func(db *engine.DB) (string, error){
		"an iterator": func(db *engine.DB) (string, error) {
			it, err := db.NewIter(&engine.IterOptions{LowerBound: lower, UpperBound: upper})
			return firstValue(it, err)
		},
		"a get": func(db *engine.DB) (string, error) {
			value, closer, err := db.Get(spanKey('b', 1))
			if err != nil {
				return "", err
			}
			return string(value), closer.Close()
		},
		"a view in files": func(db *engine.DB) (string, error) {
			return firstValue(engine.NewFileIter(context.Background(), db, lower, upper))
		},
	}
	for name, read := range reads {
		t.Run(name, func(t *testing.T) {
			var db *engine.DB
			type seen struct {
				value string
				err   error
			}
			done := make(chan seen, 1)
			began := false
			mem := engine.NewMem()
			cfg := config(mem, false)
			cfg.FS = engine.WrapFaulty(mem, errorfs.InjectorFunc(func(op errorfs.Op) error {
				if op.Kind != errorfs.OpLink || began {
					return nil
				}
				began = true
				require.Equal(t, map[string]int{"old": 10}, spanValues(t, db, 'a'))
				require.Equal(t, map[string]int{"old": 10}, spanValues(t, db, 'c'))
				go func() {
					value, err := read(db)
					done <- seen{value, err}
				}()
				// The reader should block. Give it enough time to finish, so that the test notices if it does not
				// block.
				for range 100_000 {
					runtime.Gosched()
				}
				return nil
			}))
			db, err := engine.Open(cfg)
			require.NoError(t, err)
			for _, span := range []byte("abc") {
				set(t, db, span, 0, 10, "old")
			}
			require.NoError(t, engine.Replace(context.Background(), db, lower, upper,
				[]string{writeTable(t, db, cfg.FS, "t", 'b', 0, 5, "new")}))
			require.True(t, began)
			require.Equal(t, seen{value: "new"}, <-done)
			require.NoError(t, db.Close())
		})
	}
}

func firstValue(it *engine.Iterator, err error) (string, error) {
	if err != nil {
		return "", err
	}
	it.First()
	return string(it.Value()), it.Close()
}

func BenchmarkGet(b *testing.B) {
	db, err := engine.Open(config(engine.NewMem(), false))
	require.NoError(b, err)
	require.NoError(b, db.Set(spanKey('a', 0), []byte("value"), engine.NoSync))
	for name, get := range map[string]func([]byte) ([]byte, interface{ Close() error }, error){
		"pebble": func(k []byte) ([]byte, interface{ Close() error }, error) { return engine.PebbleOf(db).Get(k) },
		"engine": func(k []byte) ([]byte, interface{ Close() error }, error) { return db.Get(k) },
	} {
		b.Run(name, func(b *testing.B) {
			b.RunParallel(func(pb *testing.PB) {
				key := spanKey('a', 0)
				for pb.Next() {
					_, closer, err := get(key)
					if err != nil {
						b.Error(err)
						return
					}
					_ = closer.Close()
				}
			})
		})
	}
	require.NoError(b, db.Close())
}
