package datadir

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/identity"
	"github.com/pebbledash/pebbledash/storage/raftlog"
)

// The file WALDIR holds the path of the raft log, if that is outside the data directory. Commands
// that read a stopped member's data follow it. A member follows only its flag: a copy of the directory must not write to
// the log of the original.

// chooseLogDir sets d.walDir to the given value of --wal-dir, unless the raft log is in the data directory.
func (d *Dir) chooseLogDir(flag string) error {
	note := fileOf(d.ReadFile(walDirName))
	recorded := string(note.Value)
	if flag == "" && recorded == "" && note.Err == nil {
		return nil
	}
	inside, err := d.listContents(LogFilesName)
	rows, rowsErr := d.ListLogDatabase()
	if err := errors.Join(err, rowsErr); err != nil {
		return fmt.Errorf("cannot read data directory %s: %w", d.dir, err)
	}
	v, _ := d.readVersion() // The caller reports an error.
	isInside := len(inside)+len(rows) > 0 || (v != nil && v.format < group.LogFileFormats)
	if flag == "" {
		if isInside || !d.Exists(d.Path(versionName)) {
			return nil
		}
		if note.Err != nil {
			return fmt.Errorf("cannot read where the raft log of data directory %s is: %w; set --wal-dir", d.dir, note.Err)
		}
		return fmt.Errorf("the raft log of data directory %s is in %q: set --wal-dir, or move the log's files to %s",
			d.dir, recorded, d.Path(LogFilesName))
	}
	outside, err := d.fs.List(flag)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("cannot read --wal-dir: %w", err)
	}
	isUnstarted := v != nil && recorded == "" && !d.Exists(d.Path(startedName))
	switch {
	case isInside && len(inside) > 0 && slices.Contains(outside, inside[0]):
		// The two paths lead to the same files, or the log was only copied.
	case slices.ContainsFunc(outside, raftlog.IsFileName) && (isInside || isUnstarted):
		return fmt.Errorf("--wal-dir=%s holds a raft log that data directory %s does not use: if you are moving the log, "+
			"move the rest of %s there; otherwise move the files in --wal-dir away", flag, d.dir, d.Path(LogFilesName))
	case !isInside:
		d.walDir = flag
		return d.checkLogMoved(recorded, outside)
	}
	d.logger.Warn("ignoring --wal-dir, because the raft log is in the data directory",
		"remedy", "stop the member, and move the files in "+d.Path(LogFilesName)+" to "+flag)
	return nil
}

// checkLogMoved returns an error if --wal-dir, which holds the given names, has changed, and the log has stayed behind.
func (d *Dir) checkLogMoved(recorded string, names []string) error {
	if recorded == "" || recorded == d.walDir || !d.Exists(d.Path(startedName)) {
		return nil
	}
	if v, err := d.readVersion(); err == nil && fileOf(d.readLogOwner()).Value == v.identity.MemberID && slices.ContainsFunc(names, raftlog.IsFileName) {
		return nil // The old path may serve another member by now.
	}
	left := fileOf(d.fs.List(recorded))
	if files := slices.DeleteFunc(left.Value, func(name string) bool { return !raftlog.IsFileName(name) }); (left.Err == nil && len(files) == 0) ||
		slices.ContainsFunc(files, func(name string) bool { return slices.Contains(names, name) }) {
		return nil
	}
	return fmt.Errorf("the raft log of data directory %s is in %q, not in --wal-dir=%s: correct the flag, or move the log's files; "+
		"if the flag is right, delete %s", d.dir, recorded, d.walDir, d.Path(walDirName))
}

// SeparateLogDir returns the member's --wal-dir, or "".
func (d *Dir) SeparateLogDir() string { return d.walDir }

// followLogDir is like chooseLogDir, for a reader that needs no flag.
func (d *Dir) followLogDir(flag string) {
	if inside, err := d.listContents(LogFilesName); err == nil && len(inside) == 0 {
		recorded, _ := d.ReadFile(walDirName) // Without the file, the log counts as missing.
		d.walDir = cmp.Or(flag, string(recorded))
		d.isLogNamed = flag != ""
	}
}

// RecordLogDir brings the file WALDIR up to date.
func (d *Dir) RecordLogDir() error {
	if recorded, _ := d.ReadFile(walDirName); string(recorded) == d.walDir {
		return nil
	}
	return d.replaceFile(walDirName, []byte(d.walDir))
}

// lockLogDir creates and locks d.walDir, if it is set.
func (d *Dir) lockLogDir() (err error) {
	if d.walDir == "" {
		return nil
	}
	if err = d.makeDir(d.walDir); err == nil {
		d.walLock, err = d.fs.Lock(d.fs.PathJoin(d.walDir, lockName))
	}
	if err != nil {
		return fmt.Errorf("cannot lock --wal-dir=%s, which must be writable and used by only one member: %w", d.walDir, err)
	}
	return nil
}

// ownerName is the name of the [engine.Note] in --wal-dir that holds the ID of the log's member. If the volume is
// missing at one start, a repair gives the member a new ID, and the volume may later return with the old log.
const ownerName = "OWNER"

// separateLog describes --wal-dir.
func (d *Dir) separateLog() (SeparateLog, error) {
	if d.walDir == "" {
		return SeparateLog{}, nil
	}
	files, err := d.listContents(LogFilesName)
	if err != nil || len(files) == 0 {
		return SeparateLog{Dir: d.walDir}, err
	}
	owner := fileOf(d.readLogOwner())
	if owner.Err != nil {
		return SeparateLog{}, fmt.Errorf("cannot read whose raft log --wal-dir=%s holds: %w; if it is this member's, delete the file %s there",
			d.walDir, owner.Err, ownerName)
	}
	return SeparateLog{Dir: d.walDir, Exists: true, Owner: owner.Value}, d.checkLogStore(owner.Value)
}

// storeName is the name of the file in --wal-dir that holds a member's ID and its Mark.Born. Two stores that were made
// with the same flags have the same ID. Older releases ignore the file.
const storeName = "STORE"

func storeText(id uint64, born int64) string { return fmt.Sprintln(identity.FormatID(id), born) }

// checkLogStore returns an error if the log in --wal-dir has this member's ID, but belongs to another store.
func (d *Dir) checkLogStore(owner uint64) error {
	text := fileOf(d.at(d.walDir).ReadFile(storeName))
	born := fileOf(raftlog.ReadMark(d.fs, d.Path(markName))).Value.Born
	if d.version == nil || d.version.identity.MemberID != owner || born == 0 || string(text.Value) == storeText(owner, born) ||
		(text.Err == nil && !strings.HasPrefix(string(text.Value), identity.FormatID(owner)+" ")) {
		return nil
	}
	return errors.Join(text.Err, fmt.Errorf("the file %s in --wal-dir=%s does not name the store in %s: check both flags and the mounts; "+
		"if no member needs that log, move its files away; if it is the right log, delete that file", storeName, d.walDir, d.dir))
}

func (d *Dir) readLogOwner() (uint64, error) {
	text, err := engine.ReadNote(d.fs, d.fs.PathJoin(d.walDir, ownerName))
	if err != nil {
		return 0, err
	}
	return identity.ParseID(string(text))
}

// checkLogOwner returns an error if --wal-dir holds the log of another ID. If mustKnow is set, the file OWNER must exist.
func (d *Dir) checkLogOwner(mustKnow bool) error {
	log, err := d.separateLog()
	if id := d.version.identity.MemberID; log.Exists && log.Owner != id && (log.Owner != 0 || mustKnow) {
		return fmt.Errorf("--wal-dir=%s holds the raft log of member %s, not of %s", d.walDir, identity.FormatID(log.Owner), identity.FormatID(id))
	}
	return err
}

// ErrUnknownLog means that nothing shows whether a raft log outside the directory belongs to it.
var ErrUnknownLog = errors.New("one of the files VERSION, SYNCED, OWNER and DATADIR cannot be read")

// CheckOwnLog returns an error if the raft log outside the directory is, or might be, another store's. That happens when
// the directory was moved away, and a new store uses its --wal-dir. The error wraps ErrUnknownLog if that is only possible.
func (d *Dir) CheckOwnLog() error {
	if d.walDir == "" {
		return nil
	}
	owner := fileOf(d.readLogOwner())
	files, _ := d.listContents(LogFilesName) // The log's reader reports an error.
	if len(files) == 0 || (!owner.IsPresent && owner.Err == nil) {
		return nil // Every member that uses a log writes OWNER.
	}
	mark := fileOf(raftlog.ReadMark(d.fs, d.Path(markName)))
	user := fileOf(d.at(d.walDir).ReadFile(userName))
	switch {
	case !d.isLogNamed && d.isOtherStore(string(user.Value)):
		return fmt.Errorf("the raft log in %s was last used by %s, not by %s", d.walDir, user.Value, d.dir)
	case d.version != nil && owner.IsPresent && (owner.Value != d.version.identity.MemberID || d.checkLogStore(owner.Value) != nil):
		return fmt.Errorf("the raft log in %s belongs to another store than %s", d.walDir, d.dir)
	case d.version == nil || !mark.IsPresent || owner.Err != nil || (!d.isLogNamed && user.Err != nil):
		return fmt.Errorf("whether the raft log in %s belongs to %s: %w", d.walDir, d.dir, ErrUnknownLog)
	}
	return nil
}

// userName is the name of the file in --wal-dir that holds the path of the directory that has last used the log. Copies of a
// directory have the same IDs, and only this tells them apart. Older releases ignore the file.
const userName = "DATADIR"

// isOtherStore reports whether there is a store at the path, and is not this one.
func (d *Dir) isOtherStore(path string) bool {
	own, _ := filepath.Abs(d.dir)
	if path == "" || path == own || !d.Exists(d.fs.PathJoin(path, versionName)) {
		return false
	}
	here := fileOf(d.inodeOf(d.dir)).Value
	there := fileOf(d.inodeOf(path)).Value
	return here != there || here == (inode{})
}

// RecordLogOwner atomically brings the files OWNER, STORE and DATADIR up to date. REQUIRES: Examine has found no damage.
func (d *Dir) RecordLogOwner(born int64) error {
	id := d.version.identity.MemberID
	path := d.fs.PathJoin(d.walDir, ownerName)
	if d.walDir == "" {
		return nil
	}
	wal := d.at(d.walDir)
	user, _ := filepath.Abs(d.dir) // Without it the file is empty, and shows nothing.
	for _, file := range []struct{ name, text string }{{storeName, storeText(id, born)}, {userName, user}} {
		if string(fileOf(wal.ReadFile(file.name)).Value) == file.text {
			continue
		}
		if err := wal.replaceFile(file.name, []byte(file.text)); err != nil {
			return err
		}
	}
	if fileOf(d.readLogOwner()).Value == id {
		return nil
	}
	note, err := engine.OpenNote(d.fs, path+".tmp")
	if err != nil {
		return err
	}
	if err = note.Write([]byte(identity.FormatID(id))); err == nil {
		err = note.Sync()
	}
	if err := errors.Join(err, note.Close()); err != nil {
		return err
	}
	if err := d.fs.Rename(path+".tmp", path); err != nil {
		return err
	}
	return engine.SyncDir(d.fs, d.walDir)
}
