package cli

import (
	"fmt"

	"github.com/spf13/cobra"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/subcommand"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/convert"
)

func newRevert() *cobra.Command {
	cmd := subcommand.New("revert DATA_DIR", "Give the data directories of all members back to etcd")
	cmd.Long = `Turns the data directory of every member into one for etcd 3.5 to 3.7, with all writes, revisions,
leases and users. Run it once, on the machine of any member, while all members are running. A cluster's
only member may also be stopped.

All members stop serving clients. When the command has succeeded, start etcd in place of each member,
with the same flags. If it fails, the members serve clients again, or it says what is left to do.`
	cmd.Args = func(_ *cobra.Command, args []string) error {
		if len(args) != 1 || args[0] == "" {
			return subcommand.UsageError{Err: fmt.Errorf("pebbledash revert expects DATA_DIR, but got %q", args)}
		}
		return nil
	}
	walDir := cmd.Flags().String("wal-dir", "", "The member's --wal-dir, if it has that flag and is stopped.")
	isDryRun := cmd.Flags().Bool("dry-run", false, "Only check that all members can take part, and that this one can move its files.")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		folder := convert.Folder{DataDir: args[0], WALDir: *walDir}
		if *isDryRun {
			err := folder.TryRevert(cmd.Context(), clock.Real{})
			if err == nil {
				_, err = fmt.Fprintln(cmd.OutOrStdout(), "dry run: the members would begin to return to etcd")
			}
			return err
		}
		err := folder.Revert(cmd.Context(), clock.Real{}, func(text string) {
			fmt.Fprintln(cmd.ErrOrStderr(), "waiting:", text)
		})
		if err == nil {
			_, err = fmt.Fprintln(cmd.OutOrStdout(), "the data belongs to etcd again: start etcd in place of every member")
		}
		return err
	}
	return cmd
}
