package logstore

import (
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/internal/datadir"
	"github.com/pebbledash/pebbledash/storage/internal/node"
	"github.com/pebbledash/pebbledash/storage/raftlog"
)

// TestSlowWriteIsReportedOnce: a slow write is logged once, even if many ticks see it.
func TestSlowWriteIsReportedOnce(t *testing.T) {
	var out strings.Builder
	env := node.New(node.Config{Logger: slog.New(slog.NewTextHandler(&out, nil))})
	dir, err := datadir.New(datadir.Config{FS: engine.NewMem(), Dir: "data"})
	require.NoError(t, err)
	ls := New(env, dir, new(raftlog.Files), Config{})
	for _, took := range []time.Duration{0, slowLogWriteThreshold - 1, slowLogWriteThreshold, slowLogWriteThreshold + 1, time.Hour, 0, slowLogWriteThreshold + 2, slowLogWriteThreshold + 3} {
		ls.ReportSlow(took)
	}
	require.Equal(t, 2, strings.Count(out.String(), "disk is slow"), out.String())
	require.Contains(t, out.String(), "path=data/raft")
}
