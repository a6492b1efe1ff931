package datadir

import (
	"cmp"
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

// Tools treat <data-dir>/member as a member's data: they delete, copy and swap that folder. So the files of a [Dir]
// are there. Releases up to 5972a1f keep them in <data-dir> itself, which is the flat layout.

// FilesDir returns the directory that holds the member's files, given --data-dir.
func FilesDir(fsys engine.FS, dataDir string) string {
	nested := fsys.PathJoin(dataDir, FolderName)
	outer, _ := fsys.List(dataDir) // Opening the result reports errors.
	inner, _ := fsys.List(nested)
	// A subdirectory alone counts too. It may be a mount point that the operator has made for a new member.
	hasFiles := func(names []string) bool {
		return slices.ContainsFunc(names, func(name string) bool {
			return slices.Contains([]string{versionName, startedName, repairName, StateName, LogFilesName, HistoryName}, name)
		})
	}
	if hasFiles(outer) && !hasFiles(inner) {
		return dataDir
	}
	return nested
}

// HoldsEtcd reports whether --data-dir has files of etcd.
func HoldsEtcd(fsys engine.FS, dataDir string) bool {
	snap, _ := fsys.List(fsys.PathJoin(dataDir, FolderName, snapName))
	wal, _ := fsys.List(fsys.PathJoin(dataDir, FolderName, walName))
	return slices.ContainsFunc(append(snap, wal...), func(name string) bool {
		return name != LostAndFound && name != StrayName && !strings.HasPrefix(name, ".")
	})
}

// isNested reports whether the directory is the folder member/ of --data-dir.
func (d *Dir) isNested() bool { return d.fs.PathBase(d.dir) == FolderName }

// flagDir returns the value of --data-dir.
func (d *Dir) flagDir() string {
	if d.isNested() {
		return d.fs.PathDir(d.dir)
	}
	return d.dir
}

// at returns an unlocked Dir for another path.
func (d *Dir) at(path string) *Dir {
	return &Dir{fs: d.fs, dir: path, logger: d.logger, maxFormats: d.maxFormats}
}

// outer returns an unlocked Dir for --data-dir.
func (d *Dir) outer() *Dir { return d.at(d.flagDir()) }

// CheckOneStore returns an error if --data-dir holds two stores, because either may be the wanted one.
func CheckOneStore(fsys engine.FS, dataDir string) error {
	d := &Dir{fs: fsys, dir: dataDir}
	nested := d.Path(FolderName)
	isFlat := d.Exists(d.Path(versionName))
	isNested := d.Exists(filepath.Join(nested, versionName))
	switch hasEtcd := HoldsEtcd(fsys, dataDir); {
	case isFlat && (isNested || hasEtcd):
		return fmt.Errorf("%s holds two stores, one in member/ and one beside it: to use member/, move everything else "+
			"out of the directory; to use the other store, move member/ out", dataDir)
	case isNested && hasEtcd:
		return fmt.Errorf("%s holds two stores, etcd's in snap/ and wal/, and Pebbledash's beside them: move the "+
			"files of the unwanted store out of the directory", nested)
	}
	return nil
}

// flatNames returns the names that Nest moves. By then a folder log/ can only be the operator's.
func flatNames() []string {
	return slices.DeleteFunc(namesOf(storeDir|keeper|storeFile), func(name string) bool { return name == logName })
}

// Nest moves the files of a flat directory into member/, once the member cannot return to a release that needs the flat
// layout. It finishes an interrupted move. A directory with links or mount points stays flat.
func Nest(cfg Config) (err error) {
	d, err := New(Config{Dir: cfg.DataDir, FS: cfg.FS, Logger: cfg.Logger})
	if err != nil {
		return err
	}
	nested := d.Path(FolderName)
	marker := d.fs.PathJoin(FolderName, movingName)
	if !d.Exists(d.Path(marker)) && !d.shouldNest() {
		return nil
	}
	if err := d.takeLock(); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, d.Close()) }()
	// Block the older releases first. They would take the directory for an empty one.
	if err = d.makeDir(nested); err == nil {
		err = d.WriteFile(d.fs.PathJoin(FolderName, walName), blockerText(walName), true)
	}
	if err == nil {
		err = errors.Join(d.WriteFile(marker, nil, true), engine.SyncDir(d.fs, nested))
	}
	if err != nil && !d.Exists(d.Path(marker)) {
		return nil // The disk may be full. The member can run in the flat layout.
	}
	if err == nil {
		err = d.move(flatNames(), d.dir, nested)
	}
	if err != nil {
		d.logger.Warn("cannot move the member's files into the folder member/; leaving them where they are", "error", err)
		// Between file systems, even the rename of a missing file fails.
		inner, err := d.list(FolderName)
		moved := slices.DeleteFunc(flatNames(), func(name string) bool { return !slices.Contains(inner, name) })
		if err != nil {
			return fmt.Errorf("cannot move the member's files to %s: %w", nested, err)
		}
		if err := d.move(moved, nested, d.dir); err != nil {
			return fmt.Errorf("cannot move the member's files to %s: %w", nested, err)
		}
	}
	return errors.Join(d.fs.Remove(d.Path(marker)), engine.SyncDir(d.fs, nested))
}

// signpostName is a folder in member/ that releases up to v0.4.0 may have left, with a link checkpoints in --data-dir.
const signpostName = "newer"

// blockerText returns the content of a file that keeps other programs out. The error of an older release names
// member/wal, so that file explains itself.
func blockerText(name string) []byte {
	if name != walName {
		return nil
	}
	return []byte("This file keeps older releases from serving an empty store: the data is in the folder member, and was " +
		"written by a newer Pebbledash - delete nothing, and upgrade the binary.\n")
}

func (d *Dir) shouldNest() bool {
	v, err := d.readVersion()
	rows, rowsErr := d.ListLogDatabase()
	inner, innerErr := d.list(FolderName)
	record, recordErr := d.ReadRecord()
	if cmp.Or(err, rowsErr, innerErr, recordErr) != nil || len(rows) > 0 || record.Verdict != nil || HoldsEtcd(d.fs, d.dir) {
		return false
	}
	for _, name := range flatNames() {
		if info, err := os.Lstat(d.Path(name)); (err == nil && info.Mode().Type() == fs.ModeSymlink) || slices.Contains(inner, name) {
			return false
		}
	}
	peers, _ := d.ReadFile(peersName)
	return v.format > group.LogFileFormats || (v.format == group.LogFileFormats && string(peers) == "\n")
}
