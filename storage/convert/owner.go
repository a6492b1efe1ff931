package convert

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"syscall"

	"github.com/pebbledash/pebbledash/storage/etcddir"
	"github.com/pebbledash/pebbledash/storage/member"
)

// ownerOf takes the results of [os.Stat]. It returns root after an error.
func ownerOf(info fs.FileInfo, err error) (uid, gid int) {
	if err == nil {
		if stat, ok := info.Sys().(*syscall.Stat_t); ok {
			return int(stat.Uid), int(stat.Gid)
		}
	}
	return 0, 0
}

// giveToOwner gives the files that root has written to the owner of the data directory, who will run etcd.
func (f Folder) giveToOwner() error {
	uid, gid := ownerOf(os.Stat(f.path()))
	if uid == 0 {
		uid, gid = ownerOf(os.Stat(f.DataDir))
	}
	if uid == 0 || os.Geteuid() != 0 {
		return nil
	}
	if err := chownTree(f.path(), uid, gid, func(string) bool { return true }); err != nil {
		return err
	}
	return chownTree(f.walDir(), uid, gid, func(name string) bool { return name == "." || name == member.StrayName || f.isEtcdLog(name) })
}

// chownTree durably changes the owner of the selected files of root. It follows no link.
func chownTree(dir string, uid, gid int, isSelected func(name string) bool) error {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	err = fs.WalkDir(root.FS(), ".", func(name string, e fs.DirEntry, err error) error {
		if err != nil || !isSelected(name) || e.Type()&^fs.ModeDir != 0 {
			return err
		}
		if old, _ := ownerOf(e.Info()); old != 0 {
			return nil
		}
		file, err := root.Open(name)
		if err != nil {
			return err
		}
		return errors.Join(file.Chown(uid, gid), file.Sync(), file.Close())
	})
	if errors.Is(err, fs.ErrPermission) {
		err = nil // This is a container without that capability. etcd runs as root there too.
	}
	return errors.Join(err, root.Close())
}

// checkOwner returns an error if etcd's user cannot write to the folders. A dry run as root would not notice that.
func (f Folder) checkOwner() error {
	user, _ := ownerOf(os.Stat(f.path(etcddir.DatabaseName)))
	for _, dir := range []string{f.path(), f.path(member.StrayName)} {
		info, err := os.Stat(dir)
		if owner, _ := ownerOf(info, err); err == nil && user != 0 && owner != user && info.Mode()&0o022 == 0 {
			return fmt.Errorf("etcd's user %d cannot write to %s: make that user its owner", user, dir)
		}
	}
	return nil
}
