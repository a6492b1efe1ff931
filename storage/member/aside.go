package member

import (
	"errors"
	"io/fs"
	"slices"
	"syscall"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/history"
)

// A repair moves the old files to <dir>/damaged/<new ID>/, and deletes them when the member is whole. If they may hold
// writes that the cluster never had, they go to <dir>/stray/<new ID>/ and stay. A subdirectory on another file system
// gets such a folder of its own.
const (
	damagedName = "damaged"
	strayName   = "stray"
)

// dataSubdirs returns the subdirectories that hold a member's data.
func dataSubdirs() []string {
	return []string{stateName, logFilesName, logName, historyName, historyName + history.DamagedSuffix, checkpointsName}
}

// setAside durably moves the member's files away, and returns their new directory. It may be repeated after a crash. The
// subdirectories stay, because they may be links or mount points.
func (d *DataDir) setAside(r repairRecord) (string, error) {
	aside := d.fs.PathJoin(damagedName, FormatID(r.NewID))
	if r.Verdict.HasStrayWrites {
		aside = d.fs.PathJoin(strayName, FormatID(r.NewID))
	}
	for _, sub := range dataSubdirs() {
		// No other member can give back the history and the audit log. For them, a repair is like a raft snapshot.
		if sub == historyName && r.Verdict.Harm != harmEmptied && !r.Verdict.HasStrayWrites {
			continue
		}
		names, err := d.listContents(sub)
		if sub == logName {
			names, err = d.listLogDatabase()
		}
		if err == nil {
			err = d.move(names, d.path(sub), d.fs.PathJoin(d.path(aside), sub))
		}
		if errors.Is(err, syscall.EXDEV) {
			err = d.move(names, d.path(sub), d.fs.PathJoin(d.path(sub), aside))
		}
		if err != nil {
			return "", err
		}
	}
	d.version = nil
	names := []string{markName, seenName, startedName, originName, peersName, purgedName, versionName}
	return d.path(aside), d.move(names, d.dir, d.path(aside))
}

// move durably moves the named files that exist.
func (d *DataDir) move(names []string, from, to string) error {
	if len(names) == 0 {
		return nil
	}
	if err := d.makeDir(to); err != nil {
		return err
	}
	slices.Sort(names) // See removeLogRows.
	for _, name := range names {
		if err := d.fs.Rename(d.fs.PathJoin(from, name), d.fs.PathJoin(to, name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return errors.Join(engine.SyncDir(d.fs, to), engine.SyncDir(d.fs, from))
}

// removeDamaged deletes the files that repairs have set aside.
func (d *DataDir) removeDamaged() (err error) {
	for _, sub := range append(dataSubdirs(), "") {
		if path := d.fs.PathJoin(d.path(sub), damagedName); d.exists(path) {
			err = errors.Join(err, d.fs.RemoveAll(path), engine.SyncDir(d.fs, d.path(sub)))
		}
	}
	return err
}
