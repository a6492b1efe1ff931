package convert

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/pebbledash/pebbledash/storage/etcddir"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/raftlog"
)

// This file tries the steps of install.go, so that they do not fail after the decision.

// leftoverNames lists the names in member/ that the converted member would take for its own.
const leftoverNames = "state raft log history VERSION ORIGIN PEERS STARTED SYNCED SEEN REPAIR RECOVER PURGED WALDIR MOVING"

// probeName begins the name of a folder that exists during tryMove.
const probeName = ".probe"

// rehearseOurs returns an error if installOurs, or the start after it, would fail. It changes none of etcd's files, and etcd
// may be running.
func (f Folder) rehearseOurs() error {
	errLeftover := func(path string) error {
		return fmt.Errorf("%s is in the way of the converted data, and etcd does not use it: move it out of the directory, or unmount it", path)
	}
	for name := range strings.FieldsSeq(leftoverNames) {
		if exists(f.path(name)) {
			return errLeftover(f.path(name))
		}
	}
	if unused, _ := os.ReadDir(f.path(etcddir.WALName)); len(unused) > 0 && !f.hasDefaultWALDir() {
		return errLeftover(f.path(etcddir.WALName))
	}
	if err := tryMove(f.path(etcddir.SnapName), f.path()); err != nil {
		return err
	}
	return eachName(f.walDir(), func(path, name string) error {
		if raftlog.IsFileName(name) {
			return errLeftover(path)
		}
		if !f.isEtcdLog(name) {
			return nil
		}
		if err := tryMove(path, f.path()); !errors.Is(err, syscall.EXDEV) {
			return err
		}
		return tryMove(path, f.walDir())
	})
}

// rehearseEtcds returns an error if installEtcds would fail.
func (f Folder) rehearseEtcds() error {
	old, _ := os.ReadDir(f.walDir()) // It may be missing.
	for _, file := range old {
		if filepath.Ext(file.Name()) == ".wal" {
			return fmt.Errorf("%s holds an old WAL of etcd: move its *.wal files away", f.walDir())
		}
	}
	files := member.FilesDir(f.DataDir)
	if err := tryMove(filepath.Join(files, "VERSION"), files); err != nil {
		return err
	}
	return tryMove(f.path(etcddir.SnapName), f.path())
}

// tryMove finds out whether path can be moved to stray/ in parent, and leaves it where it is. It renames path onto a folder
// that is not empty. That always fails, but the kernel checks mounts and permissions first.
func tryMove(path, parent string) error {
	if stray := filepath.Join(parent, member.StrayName); exists(stray) {
		parent = stray
	}
	// Each call needs its own folder. If another process emptied it, the rename would succeed.
	probe, err := os.MkdirTemp(parent, probeName)
	if err == nil {
		filler := filepath.Join(probe, probeName)
		// A leftover does no harm.
		defer func() {
			_ = syscall.Rmdir(filler)
			_ = syscall.Rmdir(probe)
		}()
		err = os.Mkdir(filler, 0o700)
	}
	if err != nil {
		return fmt.Errorf("%s must be a folder that this user can write to: %w", parent, err)
	}
	switch err := syscall.Rename(path, probe); {
	case errors.Is(err, os.ErrExist), errors.Is(err, syscall.EISDIR), errors.Is(err, os.ErrNotExist):
		return nil
	case errors.Is(err, syscall.EBUSY), errors.Is(err, syscall.EXDEV):
		return fmt.Errorf("cannot move %s within %s (%w), because of a mount point or an overlay: stop the member, and copy "+
			"the folder member/ to one ordinary volume", path, parent, err)
	default:
		return fmt.Errorf("cannot move %s: %w; check its owner, mode and attributes", path, err)
	}
}
