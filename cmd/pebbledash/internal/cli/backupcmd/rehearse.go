package backupcmd

import (
	"errors"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/connect"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/display"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/subcommand"
	"github.com/pebbledash/pebbledash/storage/backup"
)

func newBackupRehearse(environ []string) *cobra.Command {
	cmd := subcommand.New("rehearse", "Restore the newest moment into a scratch directory, and record the success")
	cmd.Long = `Restores the newest backup and the changes after it into a scratch directory, and checks them as
"backup verify" does. It records a success in the repository, where "backup follow" finds it for
its metrics and for the console.

"backup follow" rehearses by itself, unless its key can only write. In that case run this command
on a schedule, on a machine that has the private key.`
	cmd.Args = subcommand.NoArguments
	repoFlags := connect.AddRepositoryFlags(cmd, environ)
	scratch := connect.AddScratchFlag(cmd)
	line := cmd.Flags().String("line", "", "Backup line to rehearse. By default, each line that a restore might mean is rehearsed.")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		return repoFlags.ReadData(cmd.Context(), func(_ *backup.Repository, c *backup.Catalog) error {
			_, err := c.Newest(*line)
			choice, ok := errors.AsType[*backup.AmbiguousError](err)
			if !ok {
				return rehearseLine(cmd, c, *line, *scratch)
			}
			var failures []error
			for _, l := range choice.Lines {
				fmt.Fprintf(cmd.OutOrStdout(), "line %s:\n", l.Name)
				if err := rehearseLine(cmd, c, l.Name, *scratch); err != nil {
					failures = append(failures, fmt.Errorf("line %s: %w", l.Name, err))
				}
			}
			return errors.Join(failures...)
		})
	}
	return cmd
}

func rehearseLine(cmd *cobra.Command, c *backup.Catalog, line, scratch string) error {
	p, err := c.Newest(line)
	if err != nil {
		return err
	}
	return connect.WithScratch(cmd, scratch, p.Bytes(), func(s backup.Scratch, bar *display.Progress) error {
		v, err := c.Rehearse(cmd.Context(), p.Line, s)
		if err == nil {
			bar.Line.Erase()
			writeVerifyResult(cmd.OutOrStdout(), v)
		}
		return err
	})
}
