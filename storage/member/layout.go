package member

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/group"
)

// Tools treat <data-dir>/member as a member's data: they delete, copy and swap that folder. So the files of a [DataDir]
// are there. Releases up to 5972a1f keep them in <data-dir> itself, which is the flat layout.

// FolderName is the folder of --data-dir in which both etcd and Pebbledash keep a member's files.
const FolderName = etcdName

// movingName is the name of an empty file in member/ that exists while [Nest] moves files.
const movingName = "MOVING"

// FilesDir returns the directory that holds the member's files, given --data-dir.
func FilesDir(dataDir string) string { return filesDir(engine.OSFS(), dataDir) }

func filesDir(fsys engine.FS, dataDir string) string {
	nested := fsys.PathJoin(dataDir, FolderName)
	outer, _ := fsys.List(dataDir) // Opening the result reports errors.
	inner, _ := fsys.List(nested)
	// A subdirectory alone counts too. It may be a mount point that the operator has made for a new member.
	hasFiles := func(names []string) bool {
		return slices.ContainsFunc(names, func(name string) bool {
			return slices.Contains([]string{versionName, startedName, repairName, stateName, logFilesName, historyName}, name)
		})
	}
	if hasFiles(outer) && !hasFiles(inner) {
		return dataDir
	}
	return nested
}

// HoldsEtcd reports whether --data-dir has files of etcd.
func HoldsEtcd(dataDir string) bool { return holdsEtcd(engine.OSFS(), dataDir) }

func holdsEtcd(fsys engine.FS, dataDir string) bool {
	snap, _ := fsys.List(fsys.PathJoin(dataDir, etcdName, snapName))
	wal, _ := fsys.List(fsys.PathJoin(dataDir, etcdName, walName))
	return slices.ContainsFunc(append(snap, wal...), func(name string) bool {
		return name != lostAndFound && name != strayName && !strings.HasPrefix(name, ".")
	})
}

// isNested reports whether the directory is the folder member/ of --data-dir.
func (d *DataDir) isNested() bool { return d.fs.PathBase(d.dir) == FolderName }

// flagDir returns the value of --data-dir.
func (d *DataDir) flagDir() string {
	if d.isNested() {
		return d.fs.PathDir(d.dir)
	}
	return d.dir
}

// CheckOneStore returns an error if --data-dir holds two stores, because either may be the wanted one.
func CheckOneStore(dataDir string) error {
	d := &DataDir{fs: engine.OSFS(), dir: dataDir}
	nested := d.path(FolderName)
	isFlat, isNested := d.exists(d.path(versionName)), d.exists(filepath.Join(nested, versionName))
	switch hasEtcd := HoldsEtcd(dataDir); {
	case isFlat && (isNested || hasEtcd):
		return fmt.Errorf("%s holds two stores, one in member/ and one beside it: to use member/, move everything else "+
			"out of the directory; to use the other store, move member/ out", dataDir)
	case isNested && hasEtcd:
		return fmt.Errorf("%s holds two stores, etcd's in snap/ and wal/, and Pebbledash's beside them: move the "+
			"files of the unwanted store out of the directory", nested)
	}
	return nil
}

// flatNames returns the names that Nest moves.
func flatNames() []string {
	return append(slices.DeleteFunc(dataSubdirs(), func(name string) bool { return name == logName }),
		damagedName, strayName, peersName, originName, startedName, markName, seenName, repairName, purgedName, walDirName, versionName)
}

// Nest moves the files of a flat directory into member/, once the member cannot return to a release that needs the flat
// layout. It finishes an interrupted move. A directory with links or mount points stays flat.
func Nest(fsys engine.FS, dataDir string) (err error) {
	d, err := newDataDir(DataDirConfig{Dir: dataDir, FS: fsys})
	if err != nil {
		return err
	}
	defer d.leaveSignpost()
	nested, marker := d.path(FolderName), d.fs.PathJoin(FolderName, movingName)
	if !d.exists(d.path(marker)) && !d.shouldNest() {
		return nil
	}
	if err := d.takeLock(); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, d.Close()) }()
	// Block the older releases first. They would take the directory for an empty one.
	err = errors.Join(d.makeDir(nested), d.writeFile(d.fs.PathJoin(FolderName, walName), blockerText(walName), true))
	if err == nil {
		err = errors.Join(d.writeFile(marker, nil, true), engine.SyncDir(d.fs, nested))
	}
	if err != nil && !d.exists(d.path(marker)) {
		return nil // The disk may be full. The member can run in the flat layout.
	}
	if err != nil || d.move(flatNames(), d.dir, nested) != nil {
		// Between file systems, even the rename of a missing file fails.
		inner, err := d.list(FolderName)
		moved := slices.DeleteFunc(flatNames(), func(name string) bool { return !slices.Contains(inner, name) })
		if err := errors.Join(err, d.move(moved, nested, d.dir)); err != nil {
			return fmt.Errorf("cannot move the member's files to %s: %w", nested, err)
		}
	}
	return errors.Join(d.fs.Remove(d.path(marker)), engine.SyncDir(d.fs, nested))
}

// signpostName is a folder in member/ with one empty file, whose name is newerNotice.
const (
	signpostName = "newer"
	newerNotice  = "the data is in the folder member, and was written by a newer Pebbledash - delete nothing, and upgrade the binary"
)

// blockerText returns the content of a file that keeps other programs out. The error of an older release names
// member/wal, so that file explains itself.
func blockerText(name string) []byte {
	if name != walName {
		return nil
	}
	return []byte("This file keeps older releases from serving an empty store: " + newerNotice + ".\n")
}

// leaveSignpost stops a release that has run here in the flat layout, even if the operator deletes member/wal. Such a
// release refuses files in checkpoints/, and prints their names. A link ends with the member/ that it speaks of. A file
// VERSION would give a better message, but a36191b would take it for a second store.
func (d *DataDir) leaveSignpost() {
	inner := func(name string) string { return d.fs.PathJoin(FolderName, name) }
	if !d.exists(d.path(lockName)) || !d.exists(d.path(inner(versionName))) || d.exists(d.path(inner(movingName))) ||
		d.exists(d.path(versionName)) || d.exists(d.path(checkpointsName)) {
		return
	}
	// Ignore errors: the disk may be full, and the next start tries again.
	if d.makeDir(d.path(inner(signpostName))) == nil && d.writeFile(d.fs.PathJoin(inner(signpostName), newerNotice), nil, true) == nil {
		_ = os.Symlink(inner(signpostName), d.path(checkpointsName))
	}
}

// IsNesting reports whether a move by [Nest] was interrupted.
func IsNesting(dataDir string) bool {
	_, err := os.Lstat(filepath.Join(dataDir, FolderName, movingName))
	return err == nil
}

func (d *DataDir) shouldNest() bool {
	v, err := d.readVersion()
	rows, rowsErr := d.listLogDatabase()
	inner, _ := d.list(FolderName)
	if err != nil || rowsErr != nil || len(rows) > 0 || d.checkNoVerdict(&Config{}) != nil || holdsEtcd(d.fs, d.dir) {
		return false
	}
	for _, name := range flatNames() {
		if info, err := os.Lstat(d.path(name)); err == nil && info.Mode().Type() == fs.ModeSymlink || slices.Contains(inner, name) {
			return false
		}
	}
	peers, _ := d.readFile(peersName)
	return v.format > group.LogFileFormats || v.format == group.LogFileFormats && string(peers) == "\n"
}
