package inspectcmd

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/app/options"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/display"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/subcommand"
	"github.com/pebbledash/pebbledash/pkg/terminal"
	"github.com/pebbledash/pebbledash/storage/inspect"
)

// NewDataDirCommand returns a command that opens a data directory and calls fn with a buffered writer.
func NewDataDirCommand(
	name, short string,
	args []string, // names of the positional arguments
	formats []string, // values of --write-out, with the default first
	fn func(cmd *cobra.Command, dir *inspect.Dir, out io.Writer, format string, args []string) error,
) *cobra.Command {
	cmd := subcommand.New(name+" "+strings.Join(args, " "), short)
	cmd.Args = func(_ *cobra.Command, cmdArgs []string) error {
		if len(cmdArgs) != len(args) {
			return subcommand.UsageError{Err: fmt.Errorf("pebbledash %s expects %s, but got %d argument(s)",
				name, strings.Join(args, " and "), len(cmdArgs))}
		}
		return nil
	}
	walDir := cmd.Flags().String("wal-dir", "", "The directory of the member's raft log, if it is not where DATA_DIR has recorded it.")
	run := func(cmd *cobra.Command, args []string, format string) error {
		dir, err := inspect.Open(inspect.Config{Dir: args[0], WALDir: options.AbsoluteWALDir(*walDir)})
		if err != nil {
			return err
		}
		err = display.WriteBuffered(cmd.OutOrStdout(), func(out *terminal.Writer) error {
			if format == subcommand.FormatSimple && !display.IsTerminal(cmd.OutOrStdout()) {
				// With --write-out=simple, do not escape output that goes to a pipe or a file.
				return fn(cmd, dir, out.To, format, args)
			}
			return fn(cmd, dir, out, format, args)
		})
		return errors.Join(err, dir.Close())
	}
	if len(formats) > 0 {
		subcommand.AddWriteOutFlag(cmd, formats, run)
	} else {
		cmd.RunE = func(cmd *cobra.Command, args []string) error { return run(cmd, args, "") }
	}
	return cmd
}

// NoteUnapplied prints a note if the state might lag behind the raft log, or if a change to several groups is
// incomplete.
func NoteUnapplied(w io.Writer, dir *inspect.Dir) error {
	incomplete, stateErr := dir.IncompleteGroups()
	if len(incomplete) > 0 {
		if _, err := fmt.Fprintf(w, "note: a change to several raft groups is only partly applied (missing in: %s); "+
			"to complete it, start the member while its cluster has a quorum, and stop it again\n",
			strings.Join(incomplete, ", ")); err != nil {
			return err
		}
	}
	groups, err := dir.Groups()
	if err = cmp.Or(err, stateErr); err != nil {
		// Warn instead of failing, so that the user can inspect a member whose raft log is damaged.
		_, err = fmt.Fprintf(w, "note: the newest writes may be missing (%v); run \"pebbledash verify\"\n", err)
		return err
	}
	var laggingGroups []string
	for _, g := range groups {
		if n := g.Unapplied(); n > 0 {
			laggingGroups = append(laggingGroups, fmt.Sprintf("%s %d", g.Name, n))
		}
	}
	if len(laggingGroups) == 0 {
		return nil
	}
	_, err = fmt.Fprintf(w, "note: some raft log entries are not applied yet (entries per group: %s), and may hold "+
		"acknowledged writes; to apply them, start the member while its cluster has a quorum, and stop it again\n",
		strings.Join(laggingGroups, ", "))
	return err
}
