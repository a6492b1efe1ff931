//go:build linux

package loopdisk

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"syscall"

	"golang.org/x/sys/unix"
)

// Mount creates folder, and mounts the new sparse file folder.img on it. It returns the device as "major:minor".
// Unmounting the folder frees the device.
func Mount(folder string, bytes int64) (device string, err error) {
	if err := Format(folder+".img", bytes); err != nil {
		return "", err
	}
	return MountImage(folder+".img", folder)
}

// Format creates a sparse file that holds an empty file system with a journal.
func Format(path string, bytes int64) error {
	image, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	if err := errors.Join(image.Truncate(bytes), image.Close()); err != nil {
		return err
	}
	return run("mkfs.ext4", "-q", "-m", "0", "-N", fmt.Sprint(bytes>>20), "-E", "nodiscard,lazy_itable_init=0", path)
}

// MountImage is like [Mount], for a file that [Format] has made.
func MountImage(image, folder string) (device string, err error) {
	if err := os.Mkdir(folder, 0o700); err != nil {
		return "", err
	}
	if err := run("mount", "-o", "loop", image, folder); err != nil {
		return "", err
	}
	var st unix.Stat_t
	if err := unix.Stat(folder, &st); err != nil {
		return "", err
	}
	return fmt.Sprintf("%d:%d", unix.Major(st.Dev), unix.Minor(st.Dev)), nil
}

// DiscardFreedBlocks makes the disk that is mounted on folder give the blocks of deleted files back to its image. Without
// that, an image in memory grows with every write until it has its full size.
func DiscardFreedBlocks(folder string) error { return run("mount", "-o", "remount,discard", folder) }

func run(program string, args ...string) error {
	cmd := exec.Command(program, args...)
	// Ctrl-C must not interrupt a mount: the caller would not know that it has something to unmount.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %s", cmd, err, out)
	}
	return nil
}
