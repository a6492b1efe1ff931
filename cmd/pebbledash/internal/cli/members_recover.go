package cli

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"

	"github.com/pebbledash/pebbledash/storage/member"
)

// RecoverName is an empty file in the data directory. It stands for --force-new-cluster at the next start.
const RecoverName = "RECOVER"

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
		if err := os.WriteFile(filepath.Join(dir, RecoverName), nil, 0o600); err != nil {
			return err
		}
		_, err := fmt.Fprintln(cmd.OutOrStdout(), "restart this member within ten minutes; it will then remove all other members")
		return err
	}
	return cmd
}
