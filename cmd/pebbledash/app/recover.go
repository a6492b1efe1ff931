package app

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli"
	"github.com/pebbledash/pebbledash/storage/engine"
)

// recoverLifetime keeps a forgotten request from splitting a cluster that has since got its quorum back.
const recoverLifetime = 10 * time.Minute

// openOrRecover opens the server, and carries out a request of "members recover". It deletes the request before any
// client is served, because a second forced start would remove the members that have joined since.
func (r *runner) openOrRecover(ctx context.Context, env *Env) (server, error) {
	path := filepath.Join(env.Config.DataDir, cli.RecoverName)
	request, err := os.Stat(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return r.open(ctx, env)
	case err != nil:
		return nil, err
	case r.clock.Since(request.ModTime()).Abs() < recoverLifetime:
		env.Config.ForceNewCluster = true
	default:
		env.Logger.Warn("ignoring an expired request of pebbledash members recover", "requested", request.ModTime())
	}
	srv, err := r.open(ctx, env)
	if err != nil && ctx.Err() != nil {
		return nil, err // The next start finishes the recovery.
	}
	err = errors.Join(err, os.Remove(path), engine.SyncDir(engine.OSFS(), env.Config.DataDir))
	if err != nil && srv != nil {
		return nil, errors.Join(err, srv.Stop(ctx))
	}
	return srv, err
}
