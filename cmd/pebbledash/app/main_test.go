package app

import (
	"bufio"
	"context"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/app/options"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli"
	"github.com/pebbledash/pebbledash/pkg/clock"
)

// stoppedClock never fires a timer. With it, logging is synchronous.
func stoppedClock() clock.Clock { return clock.NewManual(time.Time{}) }

// A failed daemon must exit even if it cannot print its error, so that it is restarted. Other commands wait for their
// reader, which may be a pager.
func TestExitWithBlockedStderr(t *testing.T) {
	dir := t.TempDir()
	for _, args := range [][]string{
		{"--data-dir=" + dir, "--log-outputs=" + dir + "/missing/log"},
		{"backup", "follow", "--repository=" + dir, "--endpoints=unix://" + dir, "--listen-metrics=no-port"},
	} {
		synctest.Test(t, func(t *testing.T) {
			r, w := io.Pipe()
			defer r.Close()
			require.Equal(t, 1, Main(t.Context(), args, nil, io.Discard, w))
		})
	}
	synctest.Test(t, func(t *testing.T) {
		r, w := io.Pipe()
		defer r.Close()
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		require.Equal(t, 1, Main(ctx, []string{"verify", dir + "/missing"}, nil, io.Discard, w))
		require.Error(t, ctx.Err(), "only a signal ends the wait")
	})
}

// "backup follow" keeps retrying while its log output is blocked.
func TestFollowWithBlockedLog(t *testing.T) {
	file := t.TempDir() + "/file"
	require.NoError(t, os.WriteFile(file, nil, 0o600))
	synctest.Test(t, func(t *testing.T) {
		r, w := io.Pipe()
		defer r.Close()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		args := []string{"backup", "follow", "--repository=" + file + "/below", "--endpoints=unix://" + file}
		require.NoError(t, cli.Execute(ctx, nil, args, nil, io.Discard, w))
		lines := bufio.NewScanner(r)
		for range 2 {
			require.True(t, lines.Scan())
			require.Contains(t, lines.Text(), "will try again")
		}
	})
}

// A member that has data ignores a --discovery flag left over from its first start. A new member rejects the flag.
func TestExistingMemberIgnoresDiscovery(t *testing.T) {
	dir := t.TempDir()
	start := func() (cfg *options.CompletedConfig, err error) {
		run := func(_ context.Context, c *options.CompletedConfig) error {
			cfg = c
			return nil
		}
		err = cli.Execute(t.Context(), run, []string{"--data-dir=" + dir, "--discovery=http://127.0.0.1:1/token"}, nil, t.Output(), t.Output())
		return cfg, err
	}
	_, err := start()
	require.ErrorContains(t, err, "--discovery is not supported")
	require.NoError(t, os.WriteFile(filepath.Join(dir, "VERSION"), nil, 0o600))
	cfg, err := start()
	require.NoError(t, err)
	require.Empty(t, cfg.InitialCluster)
	r := runner{logClock: stoppedClock(), clock: clock.Real{}}
	require.NoError(t, r.discover(t.Context(), cfg, slog.New(slog.DiscardHandler)))
}
