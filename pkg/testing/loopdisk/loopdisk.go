//go:build linux

package loopdisk

import (
	"errors"
	"fmt"
	"os"
	"os/exec"

	"golang.org/x/sys/unix"
)

// Mount creates folder, and mounts the new sparse file folder.img on it. It returns the device as "major:minor".
// Unmounting the folder frees the device.
func Mount(folder string, bytes int64) (device string, err error) {
	if err := os.Mkdir(folder, 0o700); err != nil {
		return "", err
	}
	image, err := os.Create(folder + ".img")
	if err != nil {
		return "", err
	}
	if err := errors.Join(image.Truncate(bytes), image.Close()); err != nil {
		return "", err
	}
	for _, cmd := range []*exec.Cmd{
		exec.Command("mkfs.ext4", "-q", "-m", "0", "-N", fmt.Sprint(bytes>>20), "-E", "nodiscard,lazy_itable_init=0", image.Name()),
		exec.Command("mount", "-o", "loop", image.Name(), folder),
	} {
		if out, err := cmd.CombinedOutput(); err != nil {
			return "", fmt.Errorf("%s: %w: %s", cmd, err, out)
		}
	}
	var st unix.Stat_t
	if err := unix.Stat(folder, &st); err != nil {
		return "", err
	}
	return fmt.Sprintf("%d:%d", unix.Major(st.Dev), unix.Minor(st.Dev)), nil
}
