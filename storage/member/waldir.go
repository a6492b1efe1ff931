package member

import (
	"errors"
	"fmt"
	"io/fs"
	"slices"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/raftlog"
)

// walDirName is the name of the file that holds the path of the raft log, if that is outside the data directory. Commands
// that read a stopped member's data follow it. A member follows only its flag: a copy of the directory must not write to
// the log of the original.
const walDirName = "WALDIR"

// chooseLogDir sets d.walDir to the given value of --wal-dir, unless the raft log is in the data directory.
func (d *DataDir) chooseLogDir(flag string) error {
	recorded, _ := d.readFile(walDirName) // Without the file, the log counts as missing.
	if flag == "" && len(recorded) == 0 {
		return nil
	}
	inside, err := d.listContents(logFilesName)
	rows, rowsErr := d.listLogDatabase()
	if err := errors.Join(err, rowsErr); err != nil {
		return fmt.Errorf("cannot read data directory %s: %w", d.dir, err)
	}
	v, _ := d.readVersion() // The caller reports an error.
	isInside := len(inside)+len(rows) > 0 || v != nil && v.format < group.LogFileFormats
	if flag == "" {
		if isInside || v == nil {
			return nil
		}
		return fmt.Errorf("the raft log of data directory %s is in %q: set --wal-dir, or move the log's files to %s",
			d.dir, recorded, d.path(logFilesName))
	}
	outside, err := d.fs.List(flag)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("cannot read --wal-dir: %w", err)
	}
	isUnstarted := v != nil && len(recorded) == 0 && !d.exists(d.path(startedName))
	switch {
	case isInside && len(inside) > 0 && slices.Contains(outside, inside[0]):
		// The two paths lead to the same files, or the log was only copied.
	case slices.ContainsFunc(outside, raftlog.IsFileName) && (isInside || isUnstarted):
		return fmt.Errorf("--wal-dir=%s holds a raft log that data directory %s does not use: if you are moving the log, "+
			"move the rest of %s there; otherwise empty --wal-dir", flag, d.dir, d.path(logFilesName))
	case !isInside:
		d.walDir = flag
		return nil
	}
	d.logger.Warn("ignoring --wal-dir, because the raft log is in the data directory",
		"remedy", "stop the member, and move the files in "+d.path(logFilesName)+" to "+flag)
	return nil
}

// followLogDir is like chooseLogDir, for a reader that has no flag.
func (d *DataDir) followLogDir() {
	if inside, err := d.listContents(logFilesName); err == nil && len(inside) == 0 {
		recorded, _ := d.readFile(walDirName) // Without the file, the log counts as missing.
		d.walDir = string(recorded)
	}
}

// recordLogDir brings the file WALDIR up to date.
func (d *DataDir) recordLogDir() error {
	if recorded, _ := d.readFile(walDirName); string(recorded) == d.walDir {
		return nil
	}
	return d.replaceFile(walDirName, []byte(d.walDir))
}

// lockLogDir creates and locks d.walDir, if it is set.
func (d *DataDir) lockLogDir() (err error) {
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

// checkLogOwner returns an error if --wal-dir is known to hold the log of another member.
func (d *DataDir) checkLogOwner() error {
	if d.walDir == "" {
		return nil
	}
	owner, _ := engine.ReadNote(d.fs, d.fs.PathJoin(d.walDir, ownerName)) // A log that was moved there has none.
	files, err := d.listContents(logFilesName)
	if id := FormatID(d.version.identity.MemberID); len(files) > 0 && len(owner) > 0 && string(owner) != id {
		return fmt.Errorf("--wal-dir=%s holds the raft log of member %q, not of %s", d.walDir, owner, id)
	}
	return err
}

// recordLogOwner writes the file OWNER. REQUIRES: checkLogOwner has passed.
func (d *DataDir) recordLogOwner() error {
	if d.walDir == "" {
		return nil
	}
	note, err := engine.OpenNote(d.fs, d.fs.PathJoin(d.walDir, ownerName))
	if err != nil {
		return err
	}
	return errors.Join(note.Write([]byte(FormatID(d.version.identity.MemberID))), note.Sync(), note.Close(), engine.SyncDir(d.fs, d.walDir))
}
