package engine_test

import (
	"errors"
	"fmt"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/engine"
)

// badReadFS spoils the read that brings countdown to zero.
type badReadFS struct {
	engine.FS
	// nameSubstring is a part of the names of the files whose reads count.
	nameSubstring string
	countdown     atomic.Int64
	// corrupts makes that read return wrong bytes instead of an error.
	corrupts bool
}

func (fs *badReadFS) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	f, err := fs.FS.Open(name, opts...)
	if err != nil || !strings.Contains(name, fs.nameSubstring) {
		return f, err
	}
	return badReadFile{f, fs}, nil
}

type badReadFile struct {
	vfs.File
	fs *badReadFS
}

func (f badReadFile) ReadAt(p []byte, offset int64) (int, error) {
	n, err := f.File.ReadAt(p, offset)
	return f.spoil(p, n, err)
}

func (f badReadFile) Read(p []byte) (int, error) {
	n, err := f.File.Read(p)
	return f.spoil(p, n, err)
}

func (f badReadFile) spoil(p []byte, n int, err error) (int, error) {
	if n == 0 || f.fs.countdown.Add(-1) != 0 {
		return n, err
	}
	if !f.fs.corrupts {
		return 0, errorfs.ErrInjected
	}
	p[n/2] ^= 0xff
	return n, err
}

// TestBadReadDuringExcise spoils each read of an Excise or Replace of span b in turn. The spans a and c, which are in
// the same table, must keep their rows.
func TestBadReadDuringExcise(t *testing.T) {
	for _, c := range []struct{ replaces, corrupts, unflushed bool }{
		{}, {corrupts: true}, {unflushed: true}, {replaces: true}, {replaces: true, corrupts: true},
	} {
		t.Run(fmt.Sprintf("%+v", c), func(t *testing.T) {
			for read, spoiled := int64(1), true; spoiled; read++ {
				mem := engine.NewCrashableMem()
				fs := &badReadFS{FS: mem, nameSubstring: ".sst", corrupts: c.corrupts}
				breaker := engine.NewBreaker(func(err error) error { return err })
				cfg := config(fs, !c.replaces)
				cfg.CacheBytes = 1
				cfg.MemTableBytes = 1 << 20
				cfg.Fatal = breaker.Fatal
				db, err := engine.Open(cfg)
				require.NoError(t, err)
				for _, span := range []byte("abc") {
					set(t, db, span, 0, 10, string(span))
				}
				require.NoError(t, db.Flush())
				if c.unflushed {
					set(t, db, 'b', 0, 1, "b")
				}
				table := writeTable(t, db, fs, "new", 'b', 0, 1, "new")
				lower, upper := spanBounds('b')

				fs.countdown.Store(read)
				err = breaker.Do(func() error {
					if c.replaces {
						return errors.Join(engine.Replace(t.Context(), db, lower, upper, []string{table}), db.Close())
					}
					return errors.Join(db.Excise(t.Context(), lower, upper), db.Flush(), db.Close())
				})
				if spoiled = fs.countdown.Load() <= 0; !spoiled {
					require.Greater(t, read, int64(1), "no read was spoiled")
					require.NoError(t, err)
				}
				// After a failure Do returns early. Give Pebble a chance to do harm.
				for range 1000 {
					runtime.Gosched()
				}

				it, err := open(t, mem.CrashClone(engine.CrashCloneCfg{}), cfg.EnableWAL).NewIter(nil)
				require.NoError(t, err)
				rows := countByValue(t, it)
				require.NoError(t, it.Close())
				require.Subset(t, rows, map[string]int{"a": 10, "c": 10}, "read %d", read)
			}
		})
	}
}
