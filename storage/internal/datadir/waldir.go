package datadir

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/raftlog"
)

// The file WALDIR holds the path of the raft log, if that is not in raft/. Commands
// that read a stopped member's data follow it. A member follows only its flag: a copy of the directory must not write to
// the log of the original.

// chooseLogDir sets d.walDir to the given value of --wal-dir, unless the raft log is in raft/.
func (d *Dir) chooseLogDir(flag string) error {
	flag = d.usableLogDir(flag)
	note := fileOf(d.ReadFile(walDirName))
	recorded := string(note.Value)
	if flag == "" && recorded == "" && note.Err == nil {
		return nil
	}
	inside, err := d.listLog(d.innerLogDir())
	rows, rowsErr := d.ListLogDatabase()
	if err := errors.Join(err, rowsErr); err != nil {
		return d.errUnreadable(err)
	}
	v, _ := d.readVersion() // The caller reports an error.
	hasOldFormat := len(rows) > 0 || (v != nil && v.format < group.LogFileFormats)
	isInside := len(inside) > 0 || hasOldFormat
	if flag == "" {
		if isInside || !d.Exists(d.Path(versionName)) {
			return nil
		}
		if note.Err != nil {
			return fmt.Errorf("cannot read where the raft log of data directory %s is: %w; set --wal-dir", d.dir, note.Err)
		}
		return fmt.Errorf("the raft log of data directory %s is in %q: set --wal-dir, or move the log's files to %s/, which you may have to create",
			d.dir, recorded, d.innerLogDir())
	}
	outside, err := d.listLog(flag)
	if err != nil {
		return fmt.Errorf("cannot read --wal-dir: %w", err)
	}
	isUnstarted := v != nil && recorded == "" && !d.Exists(d.Path(startedName))
	if !hasOldFormat && d.isSameFile(d.innerLogDir(), flag) {
		d.walDir = flag
		return nil
	}
	var isCopied bool
	if !hasOldFormat && len(inside) > 0 && len(outside) > 0 {
		if isCopied, err = d.isLogCopied(d.innerLogDir(), flag); err != nil {
			return fmt.Errorf("cannot compare the raft log in %s with that in --wal-dir: %w", d.innerLogDir(), err)
		}
	}
	switch {
	case isCopied:
		d.hasLogOriginal = true
	case len(outside) > 0 && (isInside || isUnstarted):
		return d.errTwoLogs(flag, recorded)
	case isInside:
		d.logConcern = Concern{
			Summary: fmt.Sprintf("ignoring --wal-dir=%s, because the raft log is in the data directory", flag),
			Remedy:  fmt.Sprintf("stop the member, and move the files in %s to %s", d.innerLogDir(), flag),
		}
		return nil
	default:
		d.walDir = flag
		return d.checkLogMoved(recorded, outside)
	}
	d.walDir = flag
	return nil
}

// innerLogDir returns the path of raft/.
func (d *Dir) innerLogDir() string { return d.fs.PathJoin(d.dir, LogFilesName) }

// usableLogDir returns --wal-dir, or "" if that names etcd's default, or a folder that the member needs for other files.
func (d *Dir) usableLogDir(flag string) string {
	for _, parent := range []string{d.dir, d.flagDir()} {
		rel, isBelow := pathBelow(parent, flag)
		if flag == "" || !isBelow {
			continue
		}
		top, _, _ := strings.Cut(rel, string(filepath.Separator))
		isEtcds := parent == d.dir && d.isNested() && (top == walName || top == snapName)
		if rel != "." && !isEtcds && !hasRole(top, ^bystander) {
			return flag
		}
		// A folder wal/ may be a disk. Files in it would be taken for etcd's.
		info, err := d.fs.Stat(flag)
		isDefault := rel == "." || (parent == d.dir && rel == LogFilesName) || (isEtcds && rel == walName && (err != nil || !info.IsDir()))
		if !isDefault {
			d.logConcern = Concern{
				Summary: fmt.Sprintf("ignoring --wal-dir=%s, because the name %s is reserved in %s", flag, top, parent),
				Remedy:  fmt.Sprintf("stop the member, give the flag another folder, and move the files in %s there", d.innerLogDir()),
			}
		}
		return ""
	}
	return flag
}

// listLog returns the names of the raft log's files in a directory, which may be missing.
func (d *Dir) listLog(dir string) ([]string, error) {
	names := fileOf(d.fs.List(dir))
	return slices.DeleteFunc(names.Value, func(name string) bool { return !raftlog.IsFileName(name) }), names.Err
}

func (d *Dir) errTwoLogs(flag, recorded string) error {
	if recorded == flag {
		return fmt.Errorf("there are two different raft logs, and the member has last used that in --wal-dir=%s: "+
			"move the files in %s away", flag, d.innerLogDir())
	}
	return fmt.Errorf("--wal-dir=%s holds a raft log that data directory %s does not use, such as an outdated or partial copy: if you "+
		"were moving the log with mv, move the rest of %s there; otherwise move the files in --wal-dir away", flag, d.dir, d.innerLogDir())
}

// checkLogMoved returns an error if --wal-dir, which holds the given files of a log, has changed, and the log has stayed behind.
func (d *Dir) checkLogMoved(recorded string, names []string) error {
	if recorded == "" || recorded == d.walDir || !d.Exists(d.Path(startedName)) {
		return nil
	}
	isCopied, readErr := d.isLogCopied(recorded, d.walDir)
	if isCopied {
		return nil // This holds too if no file is left.
	}
	v, err := d.readVersion()
	hasOwnLog := err == nil && len(names) > 0 && fileOf(d.readLogOwner()).Value == v.identity.MemberID
	own, _ := filepath.Abs(d.dir)
	if lastUser := fileOf(d.at(recorded).ReadFile(userName)); hasOwnLog && string(lastUser.Value) != own {
		return nil // The old path serves another directory by now.
	}
	if readErr != nil {
		return fmt.Errorf("cannot compare the raft log in %s with that in --wal-dir: %w; if the flag is right, and that path is "+
			"no longer in use, delete %s", recorded, readErr, d.Path(walDirName))
	}
	return fmt.Errorf("the raft log of data directory %s is in %q, not in --wal-dir=%s: correct the flag, or move the log's files; "+
		"if the flag is right, delete %s", d.dir, recorded, d.walDir, d.Path(walDirName))
}

// SeparateLogDir returns the member's --wal-dir, or "".
func (d *Dir) SeparateLogDir() string { return d.walDir }

// followLogDir is like chooseLogDir, for a reader that needs no flag.
func (d *Dir) followLogDir(flag string) {
	flag = d.usableLogDir(flag)
	d.isLogInferred = flag == ""
	recorded, _ := d.ReadFile(walDirName) // Without the file, the log counts as missing.
	if target, err := os.Readlink(d.innerLogDir()); err == nil && len(recorded) > 0 && !filepath.IsAbs(target) {
		// The link of linkLogDir is right in a copy of --data-dir too.
		if dir, err := filepath.EvalSymlinks(d.innerLogDir()); err == nil {
			d.walDir = cmp.Or(flag, dir)
			d.isLogNamed = true
			return
		}
	}
	if inside, err := d.listLog(d.innerLogDir()); err == nil && len(inside) == 0 {
		d.walDir = cmp.Or(flag, string(recorded))
		d.isLogNamed = flag != ""
	}
}

// RecordLogDir brings the file WALDIR up to date.
func (d *Dir) RecordLogDir() error {
	d.linkLogDir()
	return d.writeLogDir()
}

func (d *Dir) writeLogDir() error {
	if recorded, _ := d.ReadFile(walDirName); string(recorded) == d.walDir {
		return nil
	}
	return d.replaceFile(walDirName, []byte(d.walDir))
}

// linkLogDir makes raft/ a link to a --wal-dir below --data-dir, and removes the link to an earlier one. So a reader
// finds the log in a copy of --data-dir. Errors are ignored, because the member itself needs no link.
func (d *Dir) linkLogDir() {
	link := d.innerLogDir()
	if d.walDir == "" || !d.isNested() || !d.isOnDisk(d.dir) || d.isSameFile(link, d.walDir) {
		return
	}
	_, isBelow := pathBelow(d.flagDir(), d.walDir)
	if _, err := os.Readlink(link); err == nil || isBelow {
		_ = d.fs.Remove(link) // This fails unless it is a link, or empty.
	}
	from, fromErr := filepath.EvalSymlinks(d.dir)
	to, toErr := filepath.EvalSymlinks(d.walDir)
	if target, _ := pathBelow(from, to); isBelow && fromErr == nil && toErr == nil {
		_ = os.Symlink(target, link)
	}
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
