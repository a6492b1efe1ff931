package app

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/app/options"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli"
	"github.com/pebbledash/pebbledash/pkg/clock"
)

func TestRecoverForcesOneStart(t *testing.T) {
	dir := t.TempDir()
	request := func(age time.Duration) {
		path := filepath.Join(dir, cli.RecoverName)
		require.NoError(t, os.WriteFile(path, nil, 0o600))
		require.NoError(t, os.Chtimes(path, time.Time{}, time.Now().Add(-age)))
	}
	isForced := func(ctx context.Context, failure error) (forced bool) {
		r := runner{clock: clock.Real{}, open: func(_ context.Context, env *Env) (server, error) {
			forced = env.Config.ForceNewCluster
			return nil, failure
		}}
		_, err := r.openOrRecover(ctx, &Env{Config: &options.CompletedConfig{DataDir: dir}, Logger: slog.New(slog.DiscardHandler)})
		require.ErrorIs(t, err, failure)
		return forced
	}
	stopped, cancel := context.WithCancel(t.Context())
	cancel()
	for _, failure := range []error{nil, errors.New("refused")} {
		request(0)
		require.True(t, isForced(stopped, stopped.Err()))
		require.True(t, isForced(t.Context(), failure), "an interrupted start keeps the request")
		require.False(t, isForced(t.Context(), nil))
	}
	request(recoverLifetime)
	require.False(t, isForced(t.Context(), nil), "the request has expired")
}
