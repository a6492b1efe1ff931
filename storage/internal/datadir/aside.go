package datadir

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/pebbledash/pebbledash/storage/engine"
)

// Old files go to damaged/<name>/ or stray/<name>/, which are data directories of their own. Those in damaged/ get the
// file EXPIRES once the member no longer depends on them. Those in stray/ are intact, or may hold writes that the cluster
// lacks, and stay. A subdirectory on another file system gets such a folder of its own.

// expiresName is the file that holds the time at which a copy is deleted, as in RFC 3339.
const expiresName = "EXPIRES"

// Retention is how long the files in damaged/ are kept.
const Retention = 7 * 24 * time.Hour

// storeFiles returns the names of the member's files in a subdirectory, sorted.
func (d *Dir) storeFiles(sub string) (names []string, err error) {
	if sub == logName {
		names, err = d.ListLogDatabase()
	} else {
		names, err = d.listContents(sub)
	}
	slices.Sort(names) // ListLogDatabase would overlook Pebble's numbered logs if only they were left.
	return names, err
}

// contents returns the store's files by subdirectory. The key of the directory itself is "".
func (d *Dir) contents(keepsHistory bool) (map[string][]string, error) {
	top, err := d.list("")
	if err != nil {
		return nil, err
	}
	all := map[string][]string{"": slices.DeleteFunc(namesOf(storeFile), func(name string) bool { return !slices.Contains(top, name) })}
	for _, sub := range namesOf(storeDir) {
		names, err := d.storeFiles(sub)
		if err != nil {
			return nil, err
		}
		if len(names) > 0 && (sub != HistoryName || !keepsHistory) {
			all[sub] = names
		}
	}
	return all, nil
}

// freeFolder returns kind/name, with a suffix if one of the files would overwrite another there.
func (d *Dir) freeFolder(kind, name string, files map[string][]string) string {
	for folder, n := d.fs.PathJoin(kind, name), 2; ; folder, n = d.fs.PathJoin(kind, fmt.Sprint(name, "-", n)), n+1 {
		isTaken := false
		for sub, names := range files {
			for _, dir := range []string{d.fs.PathJoin(d.dir, folder, sub), d.fs.PathJoin(d.Path(sub), folder)} {
				there, _ := d.fs.List(dir) // If it is unreadable, move fails.
				isTaken = isTaken || slices.ContainsFunc(there, func(name string) bool { return slices.Contains(names, name) })
			}
		}
		if !isTaken {
			return folder
		}
	}
}

// SetAside durably moves the store to a folder with the given name, and returns its path, or "" if there is no store. The
// verdict decides how long it stays. SetAside may be repeated after a crash. The subdirectories stay, because they may be
// links or mount points.
func (d *Dir) SetAside(name string, v *Verdict) (string, error) {
	kind := DamagedName
	if v.isWorthKeeping() {
		kind = StrayName
	}
	// No other member can give back the history and the audit log. For them, a repair is like a raft snapshot.
	files, err := d.contents(v.Harm != Emptied && !v.HasStrayWrites)
	if err != nil {
		return "", err
	}
	d.version = nil
	// An interrupted initialization leaves only these two.
	if len(files) == 1 && !slices.ContainsFunc(files[""], func(name string) bool { return name != originName && name != peersName }) {
		return "", nil
	}
	folder := d.freeFolder(kind, name, files)
	for _, sub := range append(namesOf(storeDir), "") {
		err := d.move(files[sub], d.Path(sub), d.fs.PathJoin(d.dir, folder, sub))
		if errors.Is(err, syscall.EXDEV) {
			to := d.fs.PathJoin(d.Path(sub), folder)
			if err = d.move(files[sub], d.Path(sub), to); err == nil && sub == LogFilesName {
				err = d.WriteFile(d.fs.PathJoin(folder, walDirName), []byte(to), true) // Let "salvage" find the log.
			}
		}
		if err != nil {
			return "", err
		}
	}
	return d.Path(folder), nil
}

// TakeState durably moves the state of another directory into this one, whose own state was set aside.
func (d *Dir) TakeState(from *Dir) error {
	names, err := from.list(StateName)
	if err != nil {
		return err
	}
	if err = d.move(names, from.StateDir(), d.StateDir()); !errors.Is(err, syscall.EXDEV) {
		return err
	}
	for _, name := range names {
		if err := engine.CopyFile(d.fs, d.fs.PathJoin(from.StateDir(), name), d.fs.PathJoin(d.StateDir(), name)); err != nil {
			return err
		}
	}
	return engine.SyncDir(d.fs, d.StateDir())
}

// move durably moves the named files that exist, in their order.
func (d *Dir) move(names []string, from, to string) error {
	if len(names) == 0 {
		return nil
	}
	if err := d.makeDir(to); err != nil {
		return err
	}
	if _, err := d.fs.List(to); err != nil {
		return err
	}
	for _, name := range names {
		if err := d.fs.Rename(d.fs.PathJoin(from, name), d.fs.PathJoin(to, name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	if err := engine.SyncDir(d.fs, to); err != nil {
		return err
	}
	return engine.SyncDir(d.fs, from)
}

// KeepCopy copies the state and the raft log to damaged/, before a step that changes them in place. It returns the copy's
// path. The tables are linked, so the copy takes space only as the member replaces them.
func (d *Dir) KeepCopy(now time.Time) (path string, err error) {
	files, err := d.contents(true)
	if err != nil {
		return "", err
	}
	folder := d.Path(d.freeFolder(DamagedName, now.UTC().Format("20060102-150405"), files))
	defer func() {
		if err != nil {
			err = errors.Join(fmt.Errorf("cannot keep a copy of the files: %w", err), d.fs.RemoveAll(folder))
		}
	}()
	if err := d.makeDir(folder); err != nil {
		return "", err
	}
	if err := d.at(folder).setExpiry(now); err != nil { // An interrupted copy must expire too.
		return "", err
	}
	for _, sub := range []string{"", StateName, LogFilesName, logName} {
		to := d.fs.PathJoin(folder, sub)
		if err := d.makeDir(to); err != nil {
			return "", err
		}
		for _, name := range files[sub] {
			from := d.fs.PathJoin(d.Path(sub), name)
			if info, err := d.fs.Stat(from); name == lockName || (err == nil && info.IsDir()) {
				continue
			}
			if err := engine.CopyFile(d.fs, from, d.fs.PathJoin(to, name)); err != nil {
				return "", err
			}
		}
		if err := engine.SyncDir(d.fs, to); err != nil {
			return "", err
		}
	}
	return folder, nil
}

func (d *Dir) setExpiry(now time.Time) error {
	return d.replaceFile(expiresName, []byte(now.Add(Retention).UTC().Format(time.RFC3339)+"\n"))
}

// A Copy is a folder of files that were set aside.
type Copy struct {
	Path string
	// Expires is zero if the files stay until a person deletes them.
	Expires time.Time
	// Purged is the last purge that has reached an expiring copy.
	Purged int64
}

// Copies lists the folders that repairs and conversions have set aside.
func (d *Dir) Copies() (all []Copy, err error) {
	parents := append(namesOf(storeDir), walName, "")
	if d.isNested() {
		parents = append(parents, "..")
	}
	for _, parent := range parents {
		for _, kind := range []string{DamagedName, StrayName} {
			dir := d.fs.PathJoin(d.Path(parent), kind)
			if info, err := d.fs.Stat(d.Path(parent)); (err == nil && !info.IsDir()) || !d.Exists(dir) {
				continue
			}
			names, listErr := d.fs.List(dir)
			err = cmp.Or(err, listErr)
			for _, name := range slices.Sorted(slices.Values(names)) {
				c := Copy{Path: d.fs.PathJoin(dir, name)}
				if kind == DamagedName && parent != ".." {
					// A part on another file system shares the fate of the main folder. An unreadable date never comes.
					main := d.fs.PathJoin(kind, name)
					text, _ := d.ReadFile(d.fs.PathJoin(main, expiresName))
					c.Expires, _ = time.Parse(time.RFC3339, strings.TrimSpace(string(text)))
					c.Purged = d.Purged(main)
				}
				all = append(all, c)
			}
		}
	}
	return all, err
}

// Purged returns the number in the file PURGED of a subdirectory, or 0 if it cannot be read.
func (d *Dir) Purged(sub string) int64 {
	text, _ := d.ReadFile(d.fs.PathJoin(sub, PurgedName))
	if n, err := strconv.ParseInt(string(text), 10, 64); err == nil {
		return n
	}
	return 0
}

// Release lets the files expire that [Dir.SetAside] has moved under this name and verdict, unless they must stay.
func (d *Dir) Release(name string, v *Verdict, now time.Time) error {
	folders, err := d.list(DamagedName)
	for _, folder := range folders {
		if base, _, _ := strings.Cut(folder, "-"); err == nil && base == name && !v.isWorthKeeping() {
			err = d.at(d.fs.PathJoin(d.dir, DamagedName, folder)).setExpiry(now)
		}
	}
	return err
}

// CheckDeletable returns an error if only a person may delete the copy.
func (c Copy) CheckDeletable() error {
	if c.Expires.IsZero() {
		return fmt.Errorf("%s holds files from before a repair or a conversion, which may be the only copy of some writes; "+
			"delete it once the member is healthy", c.Path)
	}
	return nil
}

// Delete durably deletes a copy that has a date of expiry. The date goes last, so that a later call can finish the work.
func (d *Dir) Delete(c Copy) error {
	if err := c.CheckDeletable(); err != nil {
		return err
	}
	names, err := d.fs.List(c.Path)
	for _, name := range names {
		if err == nil && name != expiresName {
			err = d.fs.RemoveAll(d.fs.PathJoin(c.Path, name))
		}
	}
	if err == nil {
		err = d.fs.RemoveAll(c.Path)
	}
	if err != nil {
		return err
	}
	return engine.SyncDir(d.fs, d.fs.PathDir(c.Path))
}

// Bytes returns the size of the readable files at or below a path, down to the given depth.
func (d *Dir) Bytes(path string, depth int) (n int64) {
	if info, err := d.fs.Stat(path); err != nil || depth < 0 {
		return 0
	} else if !info.IsDir() {
		return info.Size()
	}
	names, _ := d.fs.List(path)
	for _, name := range names {
		n += d.Bytes(d.fs.PathJoin(path, name), depth-1)
	}
	return n
}

// Retire durably moves all of the member's files to stray/<name>/. It may be repeated after a crash.
func (d *Dir) Retire(name string) error {
	if _, err := d.SetAside(name, &Verdict{HasStrayWrites: true}); err != nil {
		return err
	}
	for _, sub := range namesOf(storeDir) {
		_ = d.fs.Remove(d.fs.PathJoin(d.dir, sub)) // A mount point stays.
	}
	if err := d.fs.Remove(d.Path(walDirName)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return d.move([]string{repairName}, d.dir, d.fs.PathJoin(d.dir, StrayName, name))
}
