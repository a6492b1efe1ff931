package engine

import (
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"
)

// A flush rests after each slow portion, but only until another memtable is full.
func TestFlushStopsRestingWhenItFallsBehind(t *testing.T) {
	const memTableBytes = 256 << 10
	diskWorks := make(chan struct{})
	fs := WrapFaulty(NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpCreate && strings.HasSuffix(op.Path, tableSuffix) {
			<-diskWorks
		}
		return nil
	}))
	db, err := Open(Config{
		Dir: "db", FS: fs, CacheBytes: 1 << 20, MemTableBytes: memTableBytes, Logger: slog.New(slog.DiscardHandler),
		Fatal: func(err error) { t.Error(err) },
	})
	require.NoError(t, err)
	defer func() { require.NoError(t, db.Close()) }()
	defer close(diskWorks)
	var pace writeback
	pace.db.Store(db)
	rotate := func() (rest time.Duration, bytes int64) {
		require.NoError(t, db.Set(AppendPrefix([]byte("k")), nil, NoSync))
		_, err := db.AsyncFlush()
		require.NoError(t, err)
		return nextPortion(40*time.Millisecond, pace.backlog())
	}

	rest, bytes := rotate()
	require.Equal(t, 20*time.Millisecond, rest)
	require.EqualValues(t, portionBytes, bytes)

	rest, bytes = rotate()
	require.Zero(t, rest)
	require.EqualValues(t, 2*portionBytes, bytes)
}
