package statuscmd

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/connect"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/subcommand"
	"github.com/pebbledash/pebbledash/gateway/dial"
	"github.com/pebbledash/pebbledash/gateway/operators/checkup"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/terminal"
)

const (
	// defaultWaitTimeout applies to --wait without a value.
	defaultWaitTimeout = "10m"
	// retryInterval is the pause before the members are asked again.
	retryInterval = 500 * time.Millisecond
)

// New returns the command "status".
func New(environ []string) *cobra.Command {
	cmd := subcommand.New("status", "Show whether all is well, or wait until a member may be stopped")
	cmd.Long = `Shows the members, the quotas, the last backup, and everything that needs a person, with what to do.
One endpoint of a member or a mirror is enough. Without a quorum it shows what each member knows.
The exit code is 1 if there is a finding, or if no member answers.

--wait returns once every member votes, is ready and has caught up, and a mirror is in step. Any one
of three or more members may then be stopped. The exit code is 0 then, even with findings such as
a full quota, because a restart may be their remedy. It is 1 if the time runs out.`
	cmd.Args = func(cmd *cobra.Command, args []string) error {
		if len(args) > 0 && cmd.Flags().Changed("wait") {
			return subcommand.UsageError{Err: fmt.Errorf("status takes no arguments, but got %q; write a timeout as --wait=5m", args[0])}
		}
		return subcommand.NoArguments(cmd, args)
	}
	var client connect.ClientFlags
	client.Add(cmd.Flags())
	timeout := cmd.Flags().Duration("wait", 0, "Wait up to this long until all members are ready. --wait=0 asks once.")
	cmd.Flags().Lookup("wait").NoOptDefVal = defaultWaitTimeout
	formats := []string{subcommand.FormatSimple, subcommand.FormatJSON, subcommand.FormatTable}
	subcommand.AddWriteOutFlag(cmd, formats, func(cmd *cobra.Command, _ []string, format string) error {
		if *timeout < 0 {
			return subcommand.UsageError{Err: errors.New("--wait must not be negative")}
		}
		client.PrefersMirror = !cmd.Flags().Changed("wait") // A ready mirror does not permit the stop of a member.
		cfg, err := client.Config(cmd, environ)
		if err != nil {
			return err
		}
		v, err := await(cmd.Context(), cfg, *timeout, cmd.ErrOrStderr())
		if err != nil {
			return err
		}
		if format == subcommand.FormatJSON {
			err = json.NewEncoder(cmd.OutOrStdout()).Encode(v)
		} else {
			err = printVerdict(cmd.OutOrStdout(), v)
		}
		switch waits := cmd.Flags().Changed("wait"); {
		case err != nil:
			return err
		case len(v.Members) == 0:
			return errors.New("no member gives its status; the findings say why")
		case waits && !v.IsReady:
			return fmt.Errorf("stop no member: the cluster is not ready after %v", *timeout)
		case !waits && v.NeedsAttention:
			return errors.New("the findings need a person")
		}
		return nil
	})
	return cmd
}

// await asks until the cluster is ready or the time is up, and at least once. It prints each new reason for waiting.
func await(ctx context.Context, cfg dial.Config, timeout time.Duration, progress io.Writer) (*checkup.Verdict, error) {
	began := time.Now()
	for printed := ""; ; {
		v, err := examine(ctx, cfg)
		if err != nil || v.IsReady || time.Since(began) >= timeout {
			return v, err
		}
		reason := strings.Join(v.WaitsFor, "; ")
		if len(v.Members) == 0 {
			reason += ": " + v.Findings[0].Advice
		}
		if reason != printed {
			printed = reason
			fmt.Fprintln(progress, "waiting:", terminal.EscapeLine(reason))
		}
		if clock.Sleep(ctx, clock.Real{}, retryInterval) != nil {
			return nil, errInterrupted
		}
	}
}
