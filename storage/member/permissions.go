package member

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/pebbledash/pebbledash/storage/history"
)

// MakePrivate makes the member's files in dir accessible only to their owner. In earlier releases, the permissions
// depended on the umask.
//
// MakePrivate does not change --data-dir itself or the operator's files there. It continues after an error, and
// returns the first error.
func MakePrivate(dir string) error {
	var first error
	note := func(err error) {
		if !errors.Is(err, fs.ErrNotExist) {
			first = cmp.Or(first, err)
		}
	}
	logManifests, _ := fs.Glob(os.DirFS(dir), logName+"/MANIFEST-*")
	for _, name := range []string{
		historyName, historyName + history.DamagedSuffix, checkpointsName, stateName, logName, logFilesName,
		tempLogFilesName, versionName, tempName, lockName, holderName, peersName, originName, startedName, etcdName,
		markName, seenName, repairName, walDirName, "",
	} {
		if name == "" && filepath.Base(dir) != FolderName {
			continue
		}
		if name == logName && len(logManifests) == 0 {
			continue // log/ holds no database, so it belongs to the operator.
		}
		root, err := filepath.EvalSymlinks(filepath.Join(dir, name)) // The path may be a symbolic link to another disk.
		if err == nil {
			err = filepath.Walk(root, func(path string, info fs.FileInfo, err error) error {
				if filepath.Base(path) == lostAndFound {
					return filepath.SkipDir // Skip lost+found, which exists if the walked directory is a mount point.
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

// OthersMode holds the Unix permission bits for "group" and "others". A member's files must not have these bits.
const OthersMode = 0o077

// dirMode is the mode that etcd uses. It keeps other users from reading keys and values.
const dirMode = 0o700

func (d *DataDir) warnOfMode() {
	if info, err := d.fs.Stat(d.flagDir()); err == nil && info.Mode().Perm()&^dirMode != 0 {
		d.logger.Warn("the data directory is accessible to other users; its mode should be 0700",
			"dir", d.flagDir(), "mode", fmt.Sprintf("%#o", info.Mode().Perm()))
	}
}
