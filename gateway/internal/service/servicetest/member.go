package servicetest

import (
	"context"
	"log/slog"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/member"
)

// OpenMember opens a single-member cluster. The prepare functions may change its configuration.
func OpenMember(tb testing.TB, fs engine.FS, changed func(table string), prepare ...func(*member.Config)) *member.Member {
	tb.Helper()
	cfg := member.Config{
		Dir: "data", FS: fs, Name: "default", InitialCluster: "default=http://127.0.0.1:2380",
		PeerURLs: []string{"http://127.0.0.1:2380"}, ClientURLs: []string{"http://127.0.0.1:2379"},
		Logger: slog.New(slog.NewTextHandler(tb.Output(), &slog.HandlerOptions{Level: slog.LevelWarn})), RecordsChanged: changed,
	}
	for _, f := range prepare {
		f(&cfg)
	}
	ctx, cancel := context.WithTimeout(tb.Context(), 3*time.Minute)
	tb.Cleanup(cancel)
	m, err := member.Open(ctx, cfg)
	require.NoError(tb, err)
	tb.Cleanup(func() { require.NoError(tb, m.Close()) })
	select {
	case <-m.Ready():
	case <-ctx.Done():
		tb.Fatal("the member is not ready")
	}
	require.Eventually(tb, func() bool { return len(m.Members()[0].ClientURLs) > 0 }, 20*time.Second, time.Millisecond)
	return m
}
