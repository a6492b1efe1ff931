package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/app/options"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/inspect"
)

func newSalvage() *cobra.Command {
	cmd := newSubcommand("salvage DATA_DIR SNAPSHOT", "Turn a damaged data directory into a snapshot, and list what is lost")
	cmd.Long = `Reads all that is left in the data directory of a stopped member, and writes it to the new file
SNAPSHOT, for "pebbledash snapshot restore". It changes nothing in DATA_DIR. It needs room for two
copies of the data beside SNAPSHOT.

Use it for a member that has no healthy peers, if no backup is new enough. Each line of the output
names a damaged file, something that is lost, or something that is uncertain: it may be missing or
outdated. The exit code is 0 if a snapshot was written, even if something is lost.`
	cmd.Args = func(_ *cobra.Command, args []string) error {
		if len(args) != 2 {
			return usageError{fmt.Errorf("pebbledash salvage expects DATA_DIR and SNAPSHOT, but got %d argument(s)", len(args))}
		}
		return nil
	}
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		return salvage(cmd.Context(), args[0], args[1], cmd.OutOrStdout())
	}
	return cmd
}

func salvage(ctx context.Context, dir, path string, out io.Writer) (err error) {
	if options.IsBelow(dir, path) {
		return fmt.Errorf("%s is inside the damaged directory: choose a file elsewhere, best on another disk", path)
	}
	if _, err := os.Lstat(path); err == nil {
		return fmt.Errorf("%s exists: choose another name for the snapshot", path)
	}
	scratch, err := os.MkdirTemp(filepath.Dir(path), filepath.Base(path)+".part")
	if err != nil {
		return fmt.Errorf("cannot write beside %s: %w", path, err)
	}
	defer func() { err = errors.Join(err, os.RemoveAll(scratch)) }()
	file, err := os.CreateTemp(scratch, "snapshot")
	if err != nil {
		return err
	}
	var printErr error
	outcome := "nothing is lost"
	res, err := inspect.Salvage(ctx, inspect.SalvageConfig{
		Dir: dir, Scratch: filepath.Join(scratch, "state"),
		Report: func(kind inspect.Finding, text string) {
			if kind != inspect.FoundDamage {
				outcome = "see the losses and doubts above"
			}
			_, err := fmt.Fprintf(out, "%s: %s\n", kind, text)
			printErr = cmp.Or(printErr, err)
		},
	}, file)
	if err := errors.Join(err, file.Sync(), file.Close()); err != nil {
		return err
	}
	if err := errors.Join(os.Rename(file.Name(), path), engine.SyncDir(engine.OSFS(), filepath.Dir(path))); err != nil {
		return err
	}
	_, err = fmt.Fprintf(out, "saved %d keys at revision %d to %s; %s\n"+
		"restore it with \"pebbledash snapshot restore\", and with --bump-revision and --mark-compacted, so that clients drop their caches\n",
		res.Keys, res.Revision, path, outcome)
	return cmp.Or(printErr, err)
}
