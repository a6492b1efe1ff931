package cli

import (
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/app/options"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/subcommand"
	"github.com/pebbledash/pebbledash/pkg/bytesize"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/convert"
)

func newRevert() *cobra.Command {
	cmd := subcommand.New("revert DATA_DIR", "Give the data directories of all members back to etcd")
	cmd.Long = `Turns the data directory of every member into one for etcd 3.5 to 3.7, with all writes, revisions,
leases and users. Run it once, on the machine of any member, while all members are running. A cluster's
only member may also be stopped.

All members stop serving clients. When the command has succeeded, start etcd in place of each member.
If it fails, the members serve clients again, or it says what is left to do.

First change the members' flags, or etcd exits. Write sizes without units, and durations as etcd does.
--dry-run names the changes for one running member. Remove these flags, which etcd does not have:
` + inLines(options.OwnFlags())
	cmd.Args = func(_ *cobra.Command, args []string) error {
		if len(args) != 1 || args[0] == "" {
			return subcommand.UsageError{Err: fmt.Errorf("pebbledash revert expects DATA_DIR, but got %q", args)}
		}
		return nil
	}
	walDir := cmd.Flags().String("wal-dir", "", "The member's --wal-dir, if it has that flag and is stopped.")
	isDryRun := cmd.Flags().Bool("dry-run", false, "Only run the checks with which the real run begins, on all members.")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		folder := convert.Folder{DataDir: args[0], WALDir: *walDir}
		if *isDryRun {
			res, err := folder.PlanRevert(cmd.Context(), clock.Real{})
			if err == nil {
				warnOfRevertResult(cmd.ErrOrStderr(), res)
				_, err = fmt.Fprintln(cmd.OutOrStdout(), "dry run: the members would begin to return to etcd")
			}
			return err
		}
		err := folder.Revert(cmd.Context(), clock.Real{}, func(text string) {
			fmt.Fprintln(cmd.ErrOrStderr(), "waiting:", text)
		})
		if err != nil {
			return err
		}
		if res, err := folder.RevertResult(); err == nil {
			warnOfRevertResult(cmd.ErrOrStderr(), res)
		} else {
			fmt.Fprintln(cmd.ErrOrStderr(), "warning: cannot check the quotas:", err)
		}
		_, err = fmt.Fprintln(cmd.OutOrStdout(), "the data belongs to etcd again: start etcd in place of every member, "+
			"without the flags that \"pebbledash revert --help\" lists")
		return err
	}
	return cmd
}

// inLines returns the words in indented lines, each after a line break.
func inLines(words []string) (text string) {
	const wordsPerLine = 3
	for line := range slices.Chunk(words, wordsPerLine) {
		text += "\n  " + strings.Join(line, " ")
	}
	return text
}

// warnOfRevertResult names the flags that etcd refuses, the quotas that are lost or too small under etcd, and the
// gaps of a dry run.
func warnOfRevertResult(out io.Writer, res convert.RevertResult) {
	for _, text := range res.Unchecked {
		fmt.Fprintln(out, "warning: NOT CHECKED:", text)
	}
	if res.FlagChanges != "" {
		fmt.Fprintf(out, "warning: etcd would exit with this member's flags: %s; check the other members' too\n", res.FlagChanges)
	}
	// etcd's quota counts the pages of its file, which are more than the bytes that Pebbledash counts.
	switch size := bytesize.Binary(res.DatabaseBytes); {
	case res.DatabaseBytes > 0 && res.QuotaBytes == 0:
		fmt.Fprintf(out, "note: etcd's database has %s; etcd needs a --quota-backend-bytes above that\n", size)
	case res.QuotaBytes > 0 && res.DatabaseBytes > res.QuotaBytes/5*4:
		fmt.Fprintf(out, "warning: etcd's database has %s, and the quota is %s; give etcd a higher --quota-backend-bytes, "+
			"or it will refuse writes\n", size, bytesize.Binary(res.QuotaBytes))
	}
	warnOfLostQuotas(out, "etcd has no quotas of control planes or groups, and its first write voids the stored ones; "+
		"after another conversion, run:", res.PlaneQuotas)
}
