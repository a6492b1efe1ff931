package convert

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/etcddir"
	"github.com/pebbledash/pebbledash/storage/member"
)

// installOurs replaces etcd's files with those in convertedName, if there are any. etcd cannot start at any step: first
// because of the seal, and then because snap is a file.
func (f Folder) installOurs() error {
	var b build
	snap := f.path(etcddir.SnapName)
	switch err := readJSON(f.path(convertedName, planName), &b); {
	case errors.Is(err, os.ErrNotExist), isDir(snap) && !f.isSealed(): // The operator may have removed the seal.
		return f.discard(convertedName)
	case err != nil:
		return err
	}
	aside := asideOf(b.ID)
	return f.steps(
		func() error {
			switch to := f.path(aside, etcddir.SnapName); {
			case !isDir(snap):
				return nil
			case exists(to):
				return remove(snap) // A failed start of etcd has made a new one.
			default:
				return f.move(snap, to)
			}
		},
		func() error { return engine.ReplacePrivateFile(snap, nil) },
		func() error { return f.moveLogAside(aside) },
		func() error {
			return eachName(f.path(convertedName, member.FolderName), func(path, name string) error {
				if name == etcddir.SnapName || (name == etcddir.WALName && exists(f.path(name))) {
					return nil
				}
				return f.move(path, f.path(name))
			})
		},
		func() error { return errors.Join(remove(f.path(leftName)), remove(f.path(outcomeName))) },
		func() error { return f.discard(convertedName) },
	)
}

// asideOf returns the folder for etcd's files, given the ID of a build.
func asideOf(id uint64) string { return filepath.Join(member.StrayName, "etcd-"+member.FormatID(id)) }

func (f Folder) hasDefaultWALDir() bool { return isSameFile(f.walDir(), f.path(etcddir.WALName)) }

// isEtcdLog reports whether a name in the log's directory belongs to etcd. A --wal-dir may have the operator's files too.
func (f Folder) isEtcdLog(name string) bool {
	return slices.Contains([]string{".wal", ".tmp", ".broken"}, filepath.Ext(name)) ||
		(f.hasDefaultWALDir() && name != member.StrayName && name != "lost+found" && !strings.HasPrefix(name, probeName))
}

// moveLogAside moves etcd's log to the given path below member/, or below the log's directory if that is on another
// file system.
func (f Folder) moveLogAside(aside string) error {
	dir := f.walDir()
	if !isDir(dir) {
		return nil
	}
	err := eachName(dir, func(path, name string) error {
		switch {
		case path == etcddir.SealPath(dir):
			return remove(path)
		case !f.isEtcdLog(name):
			return nil
		}
		if err := f.move(path, f.path(aside, etcddir.WALName, name)); !errors.Is(err, syscall.EXDEV) {
			return err
		}
		return f.move(path, filepath.Join(dir, aside, name))
	})
	if f.hasDefaultWALDir() {
		_ = syscall.Rmdir(f.path(etcddir.WALName)) // A link or a mount point stays.
	}
	return err
}

// installEtcds replaces the member's files with those in revertedName, if there are any. etcd cannot start before all
// its files are in place.
func (f Folder) installEtcds() error {
	var a attempt
	switch err := readJSON(f.path(revertedName, planName), &a); {
	case errors.Is(err, os.ErrNotExist):
		return f.discard(revertedName)
	case err != nil:
		return err
	case a.HasWALDir && f.WALDir == "":
		return errors.New("the return to etcd was interrupted: give the member's --wal-dir")
	}
	if snap := f.path(revertedName, etcddir.SnapName); exists(snap) {
		_ = readJSON(f.path(revertedName, resultName), &a.Result) // It only informs the operator.
		err := f.steps(
			func() error { return member.Retire(member.FilesDir(f.DataDir), a.ID) },
			f.installEtcdLog,
			func() error { return writeJSON(f.path(leftName), a) },
			func() error { return remove(f.path(etcddir.SnapName)) },
			func() error { return f.move(snap, f.path(etcddir.SnapName)) },
		)
		if err != nil {
			return err
		}
	}
	return f.steps(f.giveToOwner, func() error { return remove(etcddir.SealPath(f.walDir())) }, func() error { return f.discard(revertedName) })
}

// installEtcdLog writes etcd's new log, with a seal.
func (f Folder) installEtcdLog() error {
	if blocker := f.path(etcddir.WALName); !isDir(blocker) {
		if err := remove(blocker); err != nil {
			return err
		}
	}
	if err := makeDir(f.walDir()); err != nil {
		return err
	}
	if err := etcddir.Seal(f.walDir()); err != nil {
		return err
	}
	// Copy the log, because --wal-dir may be on another file system.
	return eachName(f.path(revertedName, etcddir.WALName), func(path, name string) error {
		content, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		return engine.ReplacePrivateFile(filepath.Join(f.walDir(), name), content)
	})
}

func eachName(dir string, fn func(path, name string) error) error {
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		if err := fn(filepath.Join(dir, e.Name()), e.Name()); err != nil {
			return err
		}
	}
	return err
}
