package cli

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/connect"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/display"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/subcommand"
	"github.com/pebbledash/pebbledash/gateway/dial"
	"github.com/pebbledash/pebbledash/gateway/migrationpb"
	"github.com/pebbledash/pebbledash/pkg/clock"
)

const (
	// mirrorCallTimeout limits a call to a mirror, except a comparison.
	mirrorCallTimeout = time.Minute
	// restartTimeout is how long a command waits for the mirror's restart.
	restartTimeout = 5 * time.Minute
)

// A mirrorClient connects a command to a mirror.
type mirrorClient struct {
	flags   connect.ClientFlags
	environ []string
	cfg     dial.Config
}

func newMirrorSubcommand(use, short string, environ []string) (*cobra.Command, *mirrorClient) {
	cmd := subcommand.New(use, short)
	cmd.Args = subcommand.NoArguments
	c := &mirrorClient{environ: environ}
	c.flags.Add(cmd.Flags())
	c.flags.Target = connect.MirrorOnly
	c.flags.Endpoints = []string{fmt.Sprint("127.0.0.1:", mirrorClientPort)}
	cmd.Flags().Lookup("endpoints").DefValue = "[" + c.flags.Endpoints[0] + "]"
	return cmd, c
}

// configure reads the flags, and finds the mirror on this machine.
func (c *mirrorClient) configure(cmd *cobra.Command) (err error) {
	c.cfg, err = c.flags.Config(cmd, c.environ)
	return err
}

// callMirror makes one call on a new connection.
func callMirror[T any](ctx context.Context, c *mirrorClient, call func(context.Context, migrationpb.StandbyClient) (T, error)) (result T, err error) {
	conn, err := dial.First(ctx, c.cfg, func(ctx context.Context, conn *grpc.ClientConn) (err error) {
		result, err = call(ctx, migrationpb.NewStandbyClient(conn))
		return err
	})
	if status.Code(err) == codes.Unimplemented {
		return result, fmt.Errorf("the server at %s is no mirror; give the mirror's client URL in --endpoints (by default its port is %d)",
			strings.Join(c.cfg.Endpoints, ","), mirrorClientPort)
	}
	if err != nil {
		return result, mirrorError{err}
	}
	return result, conn.Close()
}

// mirrorError leaves gRPC's prefix out of an error's text.
type mirrorError struct{ error }

func (e mirrorError) Unwrap() error { return e.error }

func (e mirrorError) Error() string {
	_, text, isOurs := strings.Cut(e.error.Error(), "desc = pebbledash: ")
	if !isOurs {
		return e.error.Error()
	}
	return text
}

func (c *mirrorClient) status(ctx context.Context) (*migrationpb.StandbyStatus, error) {
	ctx, cancel := context.WithTimeout(ctx, mirrorCallTimeout)
	defer cancel()
	return callMirror(ctx, c, func(ctx context.Context, mirror migrationpb.StandbyClient) (*migrationpb.StandbyStatus, error) {
		return mirror.Status(ctx, &migrationpb.StandbyStatusRequest{})
	})
}

func (c *mirrorClient) promote(ctx context.Context, r *migrationpb.PromoteRequest) (*migrationpb.StandbyStatus, error) {
	ctx, cancel := context.WithTimeout(ctx, mirrorCallTimeout)
	defer cancel()
	return callMirror(ctx, c, func(ctx context.Context, mirror migrationpb.StandbyClient) (*migrationpb.StandbyStatus, error) {
		return mirror.Promote(ctx, r)
	})
}

func newMirrorStatus(environ []string) *cobra.Command {
	cmd, client := newMirrorSubcommand("status", "Show how far a mirror is behind its source", environ)
	subcommand.AddWriteOutFlag(cmd, []string{subcommand.FormatSimple, subcommand.FormatJSON}, func(cmd *cobra.Command, _ []string, format string) error {
		if err := client.configure(cmd); err != nil {
			return err
		}
		st, err := client.status(cmd.Context())
		if err != nil {
			return err
		}
		if format == subcommand.FormatJSON {
			return json.NewEncoder(cmd.OutOrStdout()).Encode(mirrorJSONOf(st))
		}
		return printMirrorStatus(cmd.OutOrStdout(), st)
	})
	return cmd
}

func newMirrorCompare(environ []string) *cobra.Command {
	cmd, client := newMirrorSubcommand("compare", "Compare a mirror's hash with its source's", environ)
	cmd.Long = `Makes the mirror compare etcd's HashKV with its source's, at its current revision. The hash covers all
keys, and all changes since the last compaction. One member of the source reads all its data for that.
The exit code is 1 if the hashes differ.`
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		if err := client.configure(cmd); err != nil {
			return err
		}
		c, err := callMirror(cmd.Context(), client, func(ctx context.Context, mirror migrationpb.StandbyClient) (*migrationpb.Comparison, error) {
			return mirror.Compare(ctx, &migrationpb.CompareRequest{})
		})
		if err != nil {
			return err
		}
		if c.Hash != c.SourceHash {
			return fmt.Errorf("the mirror %s; if the source's members agree (etcdctl endpoint hashkv --cluster), "+
				`run "pebbledash mirror reset"`, describeComparison(c))
		}
		_, err = fmt.Fprintln(cmd.OutOrStdout(), "the mirror", describeComparison(c))
		return err
	}
	return cmd
}

func newMirrorPromote(environ []string) *cobra.Command {
	cmd, client := newMirrorSubcommand("promote", "Make a mirror the store, when its source is gone", environ)
	cmd.Long = `Makes the mirror take writes, and never follow again. Changes that it has not received are lost.
So the command raises the revision and compacts it, and clients must list again. It shows what
may be lost, and asks.

It refuses unless each member of the source refuses connections. A member that is silent, or behind
a proxy, may still serve other clients: make sure that it is gone, and add --source-lost. If the
source still works, use "pebbledash migrate finish" instead, which loses nothing.`
	isLost := cmd.Flags().Bool("source-lost", false, "Declare that all members of the source are gone for good, although the mirror cannot tell.")
	bump := cmd.Flags().Int64("bump-revision", 0, "Raise the revision by this amount, instead of above all that any cluster can have given.")
	dryRun := cmd.Flags().Bool("dry-run", false, "Only show what may be lost.")
	yes := cmd.Flags().BoolP("yes", "y", false, "Do not ask.")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		if err := client.configure(cmd); err != nil {
			return err
		}
		if *bump == 0 && cmd.Flags().Changed("bump-revision") {
			return subcommand.UsageError{Err: errors.New("--bump-revision must be at least 1; without the flag, the promotion chooses a safe revision")}
		}
		out := cmd.OutOrStdout()
		st, err := client.promote(cmd.Context(), &migrationpb.PromoteRequest{BumpRevision: *bump, SourceLost: *isLost, DryRun: true})
		if err != nil {
			return err
		}
		if st.State == migrationpb.StandbyStatus_PROMOTED {
			_, err = fmt.Fprintln(out, "the mirror is already promoted")
			return err
		}
		if err := printLosses(out, st); err != nil || *dryRun {
			return err
		}
		if !*yes {
			if *yes, err = display.AskYes(cmd, "Promote the mirror? This cannot be undone."); err != nil || !*yes {
				return errors.Join(errors.New("the mirror was not promoted; answer yes, or set --yes"), err)
			}
		}
		if _, err := client.promote(cmd.Context(), &migrationpb.PromoteRequest{BumpRevision: *bump, SourceLost: *isLost}); err != nil {
			return err
		}
		isPromoted := func(st *migrationpb.StandbyStatus, _ error) bool {
			return st.GetState() == migrationpb.StandbyStatus_PROMOTED
		}
		if err := client.awaitRestart(cmd.Context(), isPromoted); err != nil {
			return err
		}
		_, err = fmt.Fprintf(out, "promoted: the store takes writes\npoint the clients to it now (kube-apiserver: --etcd-servers), "+
			"and never start the source again\n")
		return err
	}
	return cmd
}

// awaitRestart asks for the status until isDone accepts the result.
func (c *mirrorClient) awaitRestart(ctx context.Context, isDone func(*migrationpb.StandbyStatus, error) bool) error {
	ctx, cancel := context.WithTimeout(ctx, restartTimeout)
	defer cancel()
	ticker := clock.Real{}.NewTicker(100 * time.Millisecond)
	defer ticker.Stop()
	for {
		st, err := c.status(ctx)
		if isDone(st, err) {
			return nil
		}
		select {
		case <-ticker.C():
		case <-ctx.Done():
			return errors.Join(errors.New("the mirror has not come back yet; it completes the work when it starts, so see its log"), err)
		}
	}
}
