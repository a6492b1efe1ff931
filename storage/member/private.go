package member

import (
	"cmp"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
)

// MakePrivate removes the group and other permissions from the member's files in a data directory. Earlier releases
// created these files with whatever permissions the umask allowed. It does not change the directory itself or the
// operator's files in it. It continues after errors, and returns the first.
func MakePrivate(dir string) error {
	var first error
	note := func(err error) {
		if !errors.Is(err, fs.ErrNotExist) {
			first = cmp.Or(first, err)
		}
	}
	for _, name := range []string{
		historyName, historyName + ".damaged", checkpointsName, stateName, logName, logFilesName, tempLogFilesName,
		versionName, tempName, lockName, holderName, peersName, originName,
	} {
		root, err := filepath.EvalSymlinks(filepath.Join(dir, name)) // name may be a link to another disk.
		if err == nil {
			err = filepath.Walk(root, func(path string, info fs.FileInfo, err error) error {
				if filepath.Base(path) == lostAndFound {
					return filepath.SkipDir // root is a mount point.
				}
				if err == nil && info.Mode().Type() != fs.ModeSymlink && info.Mode()&OthersMode != 0 {
					err = os.Chmod(path, info.Mode()&^OthersMode)
				}
				note(err)
				return nil
			})
		}
		note(err)
	}
	return first
}

// OthersMode holds the permission bits that no file of a member may have.
const OthersMode = 0o077
