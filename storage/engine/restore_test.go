package engine

import (
	"bytes"
	"fmt"
	"log/slog"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestRestoreWaitsQuietlyWithTwoMemTables(t *testing.T) {
	var log bytes.Buffer
	db, err := Open(Config{
		Dir: "state", FS: NewMem(), MemTableBytes: 256 << 10, IsRestore: true,
		Logger: slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelWarn})), Fatal: func(err error) { t.Error(err) },
	})
	require.NoError(t, err)
	value := make([]byte, 100<<10)
	for i := range 100 {
		require.NoError(t, db.Set(AppendVersion(fmt.Append(nil, i), 1, 0), value, NoSync))
		require.LessOrEqual(t, db.Metrics().MemTable.Count, int64(2))
	}
	require.NoError(t, db.Close())
	require.NotContains(t, log.String(), "stalled")
}
