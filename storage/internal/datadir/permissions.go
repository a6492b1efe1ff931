package datadir

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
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
	for _, name := range append(OwnNames(), "") {
		if name == "" && filepath.Base(dir) != FolderName {
			continue
		}
		if name == logName && len(logManifests) == 0 {
			continue // log/ holds no database, so it belongs to the operator.
		}
		root, err := filepath.EvalSymlinks(filepath.Join(dir, name)) // The path may be a symbolic link to another disk.
		if err == nil {
			err = filepath.Walk(root, func(path string, info fs.FileInfo, err error) error {
				if filepath.Base(path) == LostAndFound {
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

// DirMode is the mode that etcd uses. It keeps other users from reading keys and values.
const DirMode = 0o700

func (d *Dir) warnOfMode() {
	if info, err := d.fs.Stat(d.flagDir()); err == nil && info.Mode().Perm()&^DirMode != 0 {
		d.logger.Warn("the data directory is accessible to other users; its mode should be 0700",
			"dir", d.flagDir(), "mode", fmt.Sprintf("%#o", info.Mode().Perm()))
	}
}

// OwnerOf takes the results of [os.Stat]. It returns root after an error.
func OwnerOf(info fs.FileInfo, err error) (uid, gid int) {
	if err == nil {
		if stat, ok := info.Sys().(*syscall.Stat_t); ok {
			return int(stat.Uid), int(stat.Gid)
		}
	}
	return 0, 0
}

// ChownTree durably changes the owner of the selected files of root. It follows no link.
func ChownTree(dir string, uid, gid int, isSelected func(name string) bool) error {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	err = fs.WalkDir(root.FS(), ".", func(name string, e fs.DirEntry, err error) error {
		if err != nil || !isSelected(name) || e.Type()&^fs.ModeDir != 0 {
			return err
		}
		if old, _ := OwnerOf(e.Info()); old != 0 {
			return nil
		}
		file, err := root.Open(name)
		if err != nil {
			return err
		}
		return errors.Join(file.Chown(uid, gid), file.Sync(), file.Close())
	})
	if errors.Is(err, fs.ErrPermission) {
		err = nil // This is a container without that capability. The server runs as root there too.
	}
	return errors.Join(err, root.Close())
}
