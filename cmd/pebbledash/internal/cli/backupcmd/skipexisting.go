package backupcmd

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/app/options"
	"github.com/pebbledash/pebbledash/pkg/flock"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/member"
)

// RestoringSuffix is appended to --data-dir to name the staging directory that --skip-existing restores into.
const RestoringSuffix = ".restoring"

// AddSkipExisting adds --skip-existing, which makes a restore command safe to run before every start of the member.
func AddSkipExisting(cmd *cobra.Command) {
	flags := cmd.Flags()
	restore := cmd.RunE
	skip := flags.Bool("skip-existing", false,
		"Do nothing if --data-dir already holds a member's data; useful in an init container. Otherwise restore into "+
			"the temporary directory ${data-dir}"+RestoringSuffix+" "+
			"and then rename that directory to --data-dir.")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if !*skip {
			return restore(cmd, args)
		}
		dir := filepath.Clean(cmp.Or(flags.Lookup("data-dir").Value.String(), flags.Lookup("name").Value.String()+".etcd"))
		hasMember, err := member.HoldsMember(dir)
		if err != nil {
			return fmt.Errorf("--data-dir: %w", err)
		}
		if hasMember {
			_, err := fmt.Fprintf(cmd.OutOrStdout(), "skipping the restore: %s already contains a member's data\n", dir)
			return err
		}
		if options.IsBelow(dir, flags.Lookup("wal-dir").Value.String()) {
			// The path would count as a separate directory once --data-dir points at the staging directory.
			_ = flags.Set("wal-dir", "")
		}
		// If dir is a symbolic link, keep the link and restore into its target. The target may be on another disk.
		if info, statErr := os.Lstat(dir); statErr == nil && info.Mode()&fs.ModeSymlink != 0 {
			if dir, err = filepath.EvalSymlinks(dir); err != nil {
				return fmt.Errorf("--data-dir is a broken symbolic link: %w", err)
			}
			// Do not remove the link's target. An interrupted restore would then leave a broken link, and every retry
			// would fail.
			err = replaceEmptyDir(dir)
		} else {
			err = os.Remove(dir)
		}
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("cannot restore into --data-dir: a directory without member data must be empty "+
				"and must not be a mount point: %w", err)
		}
		// Restore into a staging directory, so that an interrupted restore is not mistaken for an existing member.
		staging := dir + RestoringSuffix
		unlock, err := EmptyAndLock(staging)
		if err != nil {
			return err
		}
		defer unlock()
		if err := flags.Set("data-dir", staging); err != nil {
			return err
		}
		if err := restore(cmd, args); err != nil {
			_ = os.Remove(staging)
			return err
		}
		if err := syscall.Rename(staging, dir); err != nil { // os.Rename would not replace an empty directory.
			return fmt.Errorf("rename %s %s: %w", staging, dir, err)
		}
		if err := engine.SyncDir(engine.OSFS(), filepath.Dir(dir)); err != nil {
			return err
		}
		_, err = fmt.Fprintf(cmd.OutOrStdout(), "renamed %s to %s\n", staging, dir)
		return err
	}
}

// replaceEmptyDir creates an empty directory and renames it to dir. This checks that a later rename can replace dir.
func replaceEmptyDir(dir string) error {
	empty, err := os.MkdirTemp(filepath.Dir(dir), filepath.Base(dir)+RestoringSuffix)
	if err != nil {
		return err
	}
	if err := syscall.Rename(empty, dir); err != nil {
		return errors.Join(fmt.Errorf("replace %s: %w", dir, err), os.Remove(empty))
	}
	return nil
}

// EmptyAndLock creates or empties a staging directory. It fails if another restore is using the directory.
func EmptyAndLock(staging string) (unlock func(), err error) {
	if err := os.MkdirAll(staging, 0o700); err != nil {
		return nil, err
	}
	// Go on if the file system has no locks.
	dir, err := flock.Open(staging, os.O_RDONLY|syscall.O_NOFOLLOW, flock.Exclusive) // Never empty the target of a link.
	if errors.Is(err, flock.ErrLocked) {
		return nil, fmt.Errorf("another restore is writing to %s", staging)
	}
	if err != nil {
		return nil, err
	}
	unlock = func() { _ = dir.Close() }
	names, err := dir.Readdirnames(0)
	for _, name := range names {
		err = errors.Join(err, os.RemoveAll(filepath.Join(staging, name)))
	}
	if err != nil {
		unlock()
		return nil, err
	}
	return unlock, nil
}
