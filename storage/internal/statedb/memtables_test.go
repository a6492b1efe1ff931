package statedb

import (
	"fmt"
	"os"
	"runtime"
	"runtime/debug"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/prometheus/procfs"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/invariants"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/internal/node"
)

const mib = 1 << 20

// writer drives a memTableFitter in simulated time.
type writer struct {
	t      *testing.T
	dir    string
	db     *engine.DB
	fitter *memTableFitter
	now    time.Time
	rows   int
}

func newWriter(t *testing.T, fs engine.FS) *writer {
	t.Helper()
	st := &State{env: node.New(node.Config{}), cfg: Config{MemTableBytes: 16 * mib}}
	cache := engine.NewCache(64 * mib)
	defer cache.Unref()
	w := &writer{t: t, dir: t.TempDir(), now: time.Unix(1, 0)}
	var err error
	st.db, err = engine.Open(engine.Config{
		Dir: w.dir, FS: fs, Cache: cache, MemTableBytes: st.cfg.MemTableBytes, Logger: st.env.Logger,
		Fatal: func(err error) { t.Error(err) },
	})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, st.db.Close()) })
	w.db = st.db
	w.fitter = newMemTableFitter(st, w.now)
	return w
}

// write writes for one writeWindow, and reports whether the fitter has flushed.
func (w *writer) write(bytes int, storeBytes int64) bool {
	value := make([]byte, 8<<10)
	for range bytes / len(value) {
		w.rows++
		batch := w.db.NewBatch()
		require.NoError(w.t, batch.Set(engine.AppendPrefix(fmt.Append(nil, w.rows)), value, nil))
		require.NoError(w.t, w.db.Commit(batch))
		require.NoError(w.t, batch.Close())
	}
	w.now = w.now.Add(writeWindow)
	return w.fitter.fit(w.t.Context(), w.now, storeBytes)
}

func TestOnlySmallQuietStoreFlushesEarly(t *testing.T) {
	w := newWriter(t, nil)
	require.False(t, w.write(2*mib, 0), "there is too little to flush")
	require.False(t, w.write(3*mib, 1<<30), "the store is large")
	require.True(t, w.write(0, 0))
	require.NoError(t, w.db.Flush())
	require.False(t, w.write(0, 0))
	require.EqualValues(t, 4*mib, minCacheBytes(0, w.fitter)-w.fitter.reservedBytes)

	require.False(t, w.write(5*mib, 0), "the store is busy")
	require.False(t, w.write(0, 0), "a short pause does not end that")
	require.EqualValues(t, 16*mib, minCacheBytes(0, w.fitter)-w.fitter.reservedBytes)
}

func TestNoEarlyFlushOntoUnwritableDisk(t *testing.T) {
	w := newWriter(t, nil)
	require.False(t, w.write(3*mib, 0))
	require.NoError(t, os.Rename(w.dir, w.dir+".moved"))
	require.False(t, w.write(3*mib, 0))
	require.NoError(t, os.Rename(w.dir+".moved", w.dir))
	require.True(t, w.write(0, 0))
}

func TestNoEarlyFlushBehindSlowOne(t *testing.T) {
	reached := make(chan struct{})
	resume := make(chan struct{})
	defer close(resume)
	stall := sync.OnceFunc(func() {
		close(reached)
		<-resume
	})
	w := newWriter(t, engine.WrapFaulty(engine.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
		if strings.HasSuffix(op.Path, ".sst") {
			stall()
		}
		return nil
	})))
	require.False(t, w.write(3*mib, 0))
	require.True(t, w.write(3*mib, 0))
	<-reached
	for range 3 {
		require.False(t, w.write(8<<10, 0))
	}
}

func TestBurstIsGivenBack(t *testing.T) {
	w := newWriter(t, nil)
	for range 4 {
		require.False(t, w.write(14*mib, 0))
		require.NoError(t, w.db.Flush())
	}
	require.EqualValues(t, 32*mib, w.fitter.reservedBytes)
	for range quietDelay/writeWindow - 1 {
		require.False(t, w.write(0, 0))
	}
	// With the race detector, Pebble keeps its memtables on Go's heap in half of all runs, and the detector's own memory
	// counts as resident.
	canMeasure := engine.OutsideHeap && runtime.GOOS == "linux" && !invariants.Enabled
	var before int64
	if canMeasure {
		before = residentBytes(t)
	}
	require.True(t, w.write(0, 0))
	if canMeasure {
		require.Greater(t, before-residentBytes(t), int64(20*mib))
	}
	require.False(t, w.write(0, 0), "once is enough")
}

func residentBytes(t *testing.T) int64 {
	t.Helper()
	debug.FreeOSMemory()
	engine.ReturnMemory()
	self, err := procfs.Self()
	require.NoError(t, err)
	status, err := self.NewStatus()
	require.NoError(t, err)
	return int64(status.RssAnon)
}
