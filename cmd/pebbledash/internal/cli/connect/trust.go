package connect

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
)

// ReadTrusted reads a file that decides where a command connects. It fails if a user other than root and the command's own
// could have written the file, or have put it in its place.
//
// REQUIRES: path is absolute.
func ReadTrusted(path string) ([]byte, error) {
	target, err := filepath.EvalSymlinks(path)
	if err != nil {
		return nil, err
	}
	for _, name := range []string{target, path} {
		// In a user namespace "/" belongs to nobody.
		for ; name != filepath.Dir(name); name = filepath.Dir(name) {
			if err := checkWriters(name); err != nil {
				return nil, err
			}
		}
	}
	return os.ReadFile(target)
}

// checkWriters returns an error if an untrusted user can change a file, a link or a folder.
func checkWriters(path string) error {
	info, err := os.Lstat(path)
	if err != nil {
		return err
	}
	mode := info.Mode()
	switch stat, _ := info.Sys().(*syscall.Stat_t); {
	case stat.Uid != 0 && int(stat.Uid) != os.Geteuid():
		return fmt.Errorf("%s belongs to the user %d, who could redirect this command; give it to root", path, stat.Uid)
	// In a sticky folder, such as /tmp, only its owner can replace a file.
	case mode&fs.ModeSymlink != 0 || (mode.IsDir() && mode&fs.ModeSticky != 0):
	case mode&0o002 != 0 || (mode&0o020 != 0 && stat.Gid != 0):
		return fmt.Errorf("other users can write to %s, and could redirect this command; run chmod go-w on it", path)
	case !mode.IsDir() && !mode.IsRegular():
		return fmt.Errorf("%s is not a regular file", path)
	}
	return nil
}
