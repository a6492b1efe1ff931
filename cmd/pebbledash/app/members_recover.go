package app

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/spf13/cobra"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/member"
)

const (
	// recoverName is an empty file in the data directory. It stands for --force-new-cluster at the next start.
	recoverName = "RECOVER"
	// recoverLifetime keeps a forgotten request from splitting a cluster that has since got its quorum back.
	recoverLifetime = 10 * time.Minute
)

func newMembersRecover() *cobra.Command {
	cmd := newSubcommand("recover <data-dir> <metrics URL>", "Make a running member without a quorum the only member, at its next start")
	cmd.Long = `Makes the member's next start, and only that one, act as with --force-new-cluster.
Restart the member within ten minutes. It must be running, and have no quorum.

Writes that only the other members had are lost. Never start those members with
their old data again.`
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if len(args) != 2 {
			return usageError{errors.New("expected the member's data directory and its metrics URL, such as http://127.0.0.1:2381")}
		}
		dir := args[0]
		switch hasData, err := member.HoldsMember(dir); {
		case err != nil:
			return err
		case !hasData:
			return fmt.Errorf("%s contains no member data: choose a member that has kept its data", dir)
		}
		switch err := probe(cmd.Context(), args[1]+"/readyz/linearizable_read"); {
		case err == nil:
			return errors.New("this member has a quorum, so there is nothing to recover: lost members repair themselves")
		case !errors.Is(err, errProbeFails):
			return fmt.Errorf("cannot tell whether this member has a quorum; check that it runs: %w", err)
		}
		if err := os.WriteFile(filepath.Join(dir, recoverName), nil, 0o600); err != nil {
			return err
		}
		_, err := fmt.Fprintln(cmd.OutOrStdout(), "restart this member within ten minutes; it will then remove all other members")
		return err
	}
	return cmd
}

// openOrRecover opens the server, and carries out a request of "members recover". It deletes the request before any
// client is served, because a second forced start would remove the members that have joined since.
func (r *runner) openOrRecover(ctx context.Context, env *Env) (server, error) {
	path := filepath.Join(env.Config.DataDir, recoverName)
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
