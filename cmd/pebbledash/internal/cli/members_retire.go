package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/connect"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/subcommand"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/shrink"
)

// retireTimeout limits a whole "members retire" command.
const retireTimeout = 2 * time.Minute

func newMembersRetire(environ []string) *cobra.Command {
	cmd := subcommand.New("retire NAME", "Remove a member for good, dead or alive, unless that would cost the quorum")
	cmd.Long = `Removes a member from its cluster. A member that runs hands its leadership over, and exits. Its files stay,
and it does not return with them, even with --join.

NAME is the member's name or ID. The command needs a quorum, and the same rights as etcdctl member remove.`
	var client connect.ClientFlags
	client.Add(cmd.Flags())
	dryRun := cmd.Flags().Bool("dry-run", false, "Only check that the member could be retired.")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if len(args) != 1 || args[0] == "" {
			return subcommand.UsageError{Err: errors.New("expected the name or ID of one member")}
		}
		cfg, err := client.Config(cmd, environ)
		if err != nil {
			return err
		}
		ctx, cancel := context.WithTimeout(cmd.Context(), retireTimeout)
		defer cancel()
		r, err := shrink.PlanRetirement(ctx, cfg, args[0])
		if err != nil {
			return explainNoQuorum(cmd.Context(), cfg, err)
		}
		if *dryRun {
			return printRetirement(cmd.OutOrStdout(), "would retire", r)
		}
		if err := r.Finish(ctx); err != nil {
			return connect.MemberError{Err: err}
		}
		return printRetirement(cmd.OutOrStdout(), "retired", r)
	}
	return cmd
}

func printRetirement(out io.Writer, verb string, r *shrink.Retirement) error {
	var names []string
	for _, m := range r.Voters {
		names = append(names, strconv.Quote(m.Name))
	}
	slices.Sort(names)
	lines := []string{fmt.Sprintf("%s member %q (%x)", verb, r.Member.Name, r.Member.ID), "voters that stay: " + strings.Join(names, ", ")}
	if len(names) <= 2 {
		lines = append(lines, "warning: with fewer than three voters, the cluster stops if one fails; let another member join")
	}
	_, err := fmt.Fprintln(out, strings.Join(lines, "\n"))
	return err
}
