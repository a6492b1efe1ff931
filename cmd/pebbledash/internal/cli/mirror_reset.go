package cli

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/display"
	"github.com/pebbledash/pebbledash/gateway/migrationpb"
)

func newMirrorReset(environ []string) *cobra.Command {
	cmd, client := newMirrorSubcommand("reset", "Begin a new copy, and keep the old one readable", environ)
	cmd.Long = `A mirror stops following when its source is emptied, restored or replaced, and keeps its copy.
This command moves that copy to earlier/ in the mirror's directory, and copies the source anew.
The earlier copy can still be served and promoted. The command shows the status, and asks.`
	dryRun := cmd.Flags().Bool("dry-run", false, "Only show the status, and where the copy would go.")
	yes := cmd.Flags().BoolP("yes", "y", false, "Do not ask.")
	reset := func(ctx context.Context, isDryRun bool) (st *migrationpb.StandbyStatus, path string, err error) {
		ctx, cancel := context.WithTimeout(ctx, mirrorCallTimeout)
		defer cancel()
		st, err = callMirror(ctx, client, func(ctx context.Context, mirror migrationpb.StandbyClient) (*migrationpb.StandbyStatus, error) {
			return mirror.Reset(ctx, &migrationpb.ResetRequest{DryRun: isDryRun})
		})
		if n := len(st.GetEarlierCopies()); n > 0 {
			path = st.EarlierCopies[n-1]
			st.EarlierCopies = st.EarlierCopies[:n-1]
		}
		return st, path, err
	}
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		if err := client.configure(cmd); err != nil {
			return err
		}
		out := cmd.OutOrStdout()
		st, path, err := reset(cmd.Context(), true)
		if err != nil {
			return err
		}
		st.Advice = ""
		if err := printMirrorStatus(out, st); err != nil {
			return err
		}
		if *dryRun {
			_, err = fmt.Fprintf(out, "\nthe copy would move to %s\n", display.Printable([]byte(path)))
			return err
		}
		if !*yes {
			if *yes, err = display.AskYes(cmd, "Set this copy aside, and copy the source anew?"); err != nil || !*yes {
				return errors.Join(errors.New("the mirror was not reset; answer yes, or set --yes"), err)
			}
		}
		if _, path, err = reset(cmd.Context(), false); err != nil {
			return err
		}
		// A refusal comes from the new copy, which has the users of the new source.
		err = client.awaitRestart(cmd.Context(), func(st *migrationpb.StandbyStatus, err error) bool {
			return slices.Contains(st.GetEarlierCopies(), path) || status.Code(err) == codes.InvalidArgument || status.Code(err) == codes.PermissionDenied
		})
		if err != nil {
			return err
		}
		_, err = fmt.Fprintf(out, "\nthe mirror has begun a new copy; the earlier one is in %s\n", display.Printable([]byte(path)))
		return err
	}
	return cmd
}
