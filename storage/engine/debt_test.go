package engine

import (
	"log/slog"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

// TestDebtFallsWhileFlushWrites lets a flush write one buffer at a time.
func TestDebtFallsWhileFlushWrites(t *testing.T) {
	const (
		memTableBytes = 4 << 20
		valueBytes    = 64 << 10
		numValues     = 32
	)
	waiting := make(chan struct{})
	diskWorks := make(chan struct{})
	fs := WrapFaulty(NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpFileWrite && strings.HasSuffix(op.Path, blobSuffix) {
			select {
			case <-waiting:
			case <-diskWorks:
			}
		}
		return nil
	}))
	clk := clock.NewManual(time.Unix(1000, 0))
	db, err := Open(Config{
		Dir: "db", FS: fs, CacheBytes: 1 << 20, MemTableBytes: memTableBytes, Logger: slog.New(slog.DiscardHandler), Clock: clk,
		Fatal: func(err error) { t.Error(err) },
	})
	require.NoError(t, err)
	defer func() { require.NoError(t, db.Close()) }()
	heal := sync.OnceFunc(func() { close(diskWorks) })
	defer heal()
	noise := rand.NewChaCha8([32]byte{})
	b := db.NewBatch()
	for i := range byte(numValues) {
		value := make([]byte, valueBytes)
		_, _ = noise.Read(value) // It never fails.
		require.NoError(t, b.Set(AppendPrefix([]byte{'k', i}), value, nil))
	}
	require.NoError(t, db.Commit(b))
	flushed, err := db.AsyncFlush()
	require.NoError(t, err)
	step := func(writes int) Debt {
		for range writes {
			waiting <- struct{}{}
		}
		return db.Debt(clk.Now())
	}

	require.InDelta(t, numValues*valueBytes, step(1).Bytes, 4*valueBytes)
	half := step(numValues / 2)
	require.InDelta(t, numValues/2*valueBytes, half.Bytes, 4*valueBytes)
	require.True(t, half.IsWriting)
	require.EqualValues(t, 4*memTableBytes, half.MaxBytes)
	require.Equal(t, time.Minute, db.Debt(clk.Now().Add(time.Minute)).Stalled)

	heal()
	<-flushed
	require.Eventually(t, func() bool { return !db.Debt(clk.Now().Add(time.Minute)).IsWriting }, time.Minute, time.Millisecond)
	require.Less(t, db.Debt(clk.Now()).Bytes, int64(valueBytes))
}

func TestDebtOfLSMCompactions(t *testing.T) {
	const mib = 1 << 20
	clk := clock.NewManual(time.Unix(1000, 0))
	m := &debtMeter{clock: clk, memTableBytes: mib, maxBytes: 4 * mib, inputPerOutput: 1}
	b := new(Batch)
	require.NoError(t, b.Set([]byte("k"), make([]byte, mib), nil))
	owed := func() int64 { return m.debt(clk.Now()).Bytes }

	m.setSublevels(l0Threshold)
	for range 10 {
		m.commit(b)
	}
	require.EqualValues(t, mib, owed(), "without a flush, at most the current memtable is owed")

	m.setSublevels(l0Threshold + 2*sublevelsPerByte)
	m.commit(b)
	m.commit(b)
	require.InDelta(t, 4*mib, owed(), 1000)
	m.wrote(mib, false)
	require.InDelta(t, 3*mib, owed(), 1000)
	for range 10 {
		m.commit(b)
	}
	require.Less(t, owed(), m.maxBytes*3/2, "the debt for LSM compactions is capped")

	m.setSublevels(1)
	require.EqualValues(t, mib, owed())
}
