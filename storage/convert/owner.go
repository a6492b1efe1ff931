package convert

import (
	"fmt"
	"os"

	"github.com/pebbledash/pebbledash/storage/etcddir"
	"github.com/pebbledash/pebbledash/storage/internal/datadir"
	"github.com/pebbledash/pebbledash/storage/member"
)

// giveToOwner gives the files that root has written to the owner of the data directory, who will run etcd.
func (f Folder) giveToOwner() error {
	uid, gid := datadir.OwnerOf(os.Stat(f.path()))
	if uid == 0 {
		uid, gid = datadir.OwnerOf(os.Stat(f.DataDir))
	}
	if uid == 0 || os.Geteuid() != 0 {
		return nil
	}
	if err := datadir.ChownTree(f.path(), uid, gid, func(string) bool { return true }); err != nil {
		return err
	}
	return datadir.ChownTree(f.walDir(), uid, gid, func(name string) bool { return name == "." || name == member.StrayName || f.isEtcdLog(name) })
}

// checkOwner returns an error if etcd's user cannot write to the folders. A dry run as root would not notice that.
func (f Folder) checkOwner() error {
	user, _ := datadir.OwnerOf(os.Stat(f.path(etcddir.DatabaseName)))
	for _, dir := range []string{f.path(), f.path(member.StrayName)} {
		info, err := os.Stat(dir)
		if owner, _ := datadir.OwnerOf(info, err); err == nil && user != 0 && owner != user && info.Mode()&0o022 == 0 {
			return fmt.Errorf("etcd's user %d cannot write to %s: make that user its owner", user, dir)
		}
	}
	return nil
}
