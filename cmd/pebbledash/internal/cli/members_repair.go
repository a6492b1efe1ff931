package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/connect"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/subcommand"
	"github.com/pebbledash/pebbledash/gateway/dial"
	"github.com/pebbledash/pebbledash/gateway/memberpb"
)

// permitTimeout limits a whole "members repair" command.
const permitTimeout = time.Minute

func newMembersRepair(environ []string) *cobra.Command {
	cmd := subcommand.New("repair NAME", "Permit one repair of a member at a new path, or on another kind of volume")
	cmd.Long = `A member without its files copies the data from the others only where it is known to belong. Anywhere else
it stops, because a volume may be missing. If the new place is meant, run this command against the other
members. It shows the old and the new place, and the member's next start there repairs it.

NAME is the member's name or ID. The command needs a quorum, and the same rights as etcdctl member add.`
	var client connect.ClientFlags
	client.Add(cmd.Flags())
	dryRun := cmd.Flags().Bool("dry-run", false, "Only show the old and the new place.")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if len(args) != 1 || args[0] == "" {
			return subcommand.UsageError{Err: errors.New("expected the name of the member that has refused to start")}
		}
		cfg, err := client.Config(cmd, environ)
		if err != nil {
			return err
		}
		ctx, cancel := context.WithTimeout(cmd.Context(), permitTimeout)
		defer cancel()
		permit, err := permitRepair(ctx, cfg, &memberpb.PermitRequest{Member: args[0], DryRun: *dryRun})
		if err != nil {
			return err
		}
		return printPermit(cmd.OutOrStdout(), permit, *dryRun)
	}
	return cmd
}

func permitRepair(ctx context.Context, cfg dial.Config, request *memberpb.PermitRequest) (permit *memberpb.PermitResponse, err error) {
	conn, err := dial.First(ctx, cfg, func(ctx context.Context, conn *grpc.ClientConn) (err error) {
		permit, err = memberpb.NewRepairsClient(conn).Permit(ctx, request)
		return err
	})
	switch {
	case status.Code(err) == codes.Unimplemented:
		return nil, errors.New("the server cannot permit repairs, and is probably etcd; " +
			"replace the member instead (etcdctl member remove, etcdctl member add)")
	case err != nil:
		return nil, explainNoQuorum(ctx, cfg, err)
	}
	return permit, conn.Close()
}

func printPermit(out io.Writer, p *memberpb.PermitResponse, isDryRun bool) error {
	const nextLine = "\n           "
	lines := []string{
		fmt.Sprintf("member %s (%x) refused to start %v ago", p.Name, p.Id, time.Duration(p.AgeSeconds)*time.Second),
		"old place: " + strings.Join(p.OldPlace, nextLine),
		"new place: " + strings.Join(p.NewPlace, nextLine),
	}
	if p.Volatile {
		lines = append(lines, "warning: the new place is temporary, so the member will lose its files again; give it a persistent volume")
	}
	if isDryRun {
		lines = append(lines, "without --dry-run, this would permit one repair at the new place")
	} else {
		lines = append(lines, "permitted one repair at the new place; it begins at the member's next start")
	}
	_, err := fmt.Fprintln(out, strings.Join(lines, "\n"))
	return err
}
