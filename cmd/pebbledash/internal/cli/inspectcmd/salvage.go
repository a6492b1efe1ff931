package inspectcmd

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
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/subcommand"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/inspect"
)

// NewSalvage returns the "salvage" command.
func NewSalvage(version string) *cobra.Command {
	cmd := subcommand.New("salvage DATA_DIR SNAPSHOT", "Turn a damaged data directory into a snapshot, and list what is lost")
	cmd.Long = `Reads all that is left in the data directory of a stopped member, and writes it to the new file
SNAPSHOT, for "pebbledash snapshot restore". It changes nothing in DATA_DIR. It needs room for two
copies of the data beside SNAPSHOT.

Use it for a member that has no healthy peers, if no backup is new enough. Each line of the output
names a damaged file, something that is lost, or something that is uncertain: it may be missing or
outdated. The exit code is 0 if a snapshot was written, even if something is lost.

With --in-place there is no SNAPSHOT. The result replaces the store in DATA_DIR, and the member can
start again. The old files go to member/stray/. The revision jumps, so that clients drop their caches.`
	var cfg inspect.InPlaceConfig
	inPlace := cmd.Flags().Bool("in-place", false, "Accept the losses, and replace the store in DATA_DIR with the result.")
	cmd.Flags().StringVar(&cfg.WALDir, "wal-dir", "", "The directory of the member's raft log, if it has a --wal-dir. Without --in-place the default is the one that DATA_DIR has recorded.")
	cmd.Flags().BoolVar(&cfg.ForceNewCluster, "force-new-cluster", false, "With --in-place: make a member that has peers the only member.")
	cmd.Args = func(_ *cobra.Command, args []string) error {
		switch {
		case *inPlace && len(args) != 1:
			return subcommand.UsageError{Err: fmt.Errorf("pebbledash salvage --in-place expects DATA_DIR, but got %d argument(s)", len(args))}
		case *inPlace:
		case len(args) != 2:
			return subcommand.UsageError{Err: fmt.Errorf("pebbledash salvage expects DATA_DIR and SNAPSHOT, but got %d argument(s)", len(args))}
		}
		return nil
	}
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		report := &salvageReport{out: cmd.OutOrStdout(), outcome: "nothing is lost"}
		if !*inPlace {
			return salvage(cmd.Context(), args[0], options.AbsoluteWALDir(cfg.WALDir), args[1], report)
		}
		cfg.DataDir = args[0]
		cfg.WALDir = options.AbsoluteWALDir(cfg.WALDir)
		cfg.Report = report.add
		cfg.Version = version
		revision, aside, err := inspect.SalvageInPlace(cmd.Context(), cfg)
		if err != nil {
			return err
		}
		return report.printf("the member can start, as the only one, with the data of revision %d; the old files and the history are below %s\n",
			revision, aside)
	}
	return cmd
}

// salvageReport prints the findings of a salvage.
type salvageReport struct {
	out     io.Writer
	outcome string
	err     error
}

func (r *salvageReport) add(kind inspect.Finding, text string) {
	if kind == inspect.FoundLoss || kind == inspect.FoundDoubt {
		r.outcome = "see the losses and doubts above"
	}
	r.err = r.printf("%s: %s\n", kind, text)
}

// printf returns the first error of the report.
func (r *salvageReport) printf(format string, args ...any) error {
	_, err := fmt.Fprintf(r.out, format, args...)
	return cmp.Or(r.err, err)
}

func salvage(ctx context.Context, dir, walDir, path string, report *salvageReport) (err error) {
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
	cfg := inspect.SalvageConfig{Dir: dir, WALDir: walDir, Scratch: filepath.Join(scratch, "state"), Report: report.add}
	res, err := inspect.Salvage(ctx, cfg, file)
	if err := errors.Join(err, file.Sync(), file.Close()); err != nil {
		return err
	}
	if err := errors.Join(os.Rename(file.Name(), path), engine.SyncDir(engine.OSFS(), filepath.Dir(path))); err != nil {
		return err
	}
	return report.printf("saved %d keys at revision %d to %s; %s\n"+
		"restore it with \"pebbledash snapshot restore\"\n",
		res.Keys, res.Revision, path, report.outcome)
}
