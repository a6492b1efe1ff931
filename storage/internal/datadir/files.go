package datadir

import (
	"bytes"
	"errors"
	"io"
	"io/fs"
	"regexp"
	"slices"
	"strings"
	"syscall"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/raftlog"
)

// diskWriteCategory is the category under which Pebble's file system counts the writes of Dir.
const diskWriteCategory = "pebbledash-datadir"

// Path returns the path of a name in the directory. The raft log may be elsewhere.
func (d *Dir) Path(name string) string {
	if name == LogFilesName && d.walDir != "" {
		return d.walDir
	}
	return d.fs.PathJoin(d.dir, name)
}

// list returns the file names in a subdirectory. It returns nil if the subdirectory does not exist.
func (d *Dir) list(sub string) ([]string, error) {
	names, err := d.fs.List(d.Path(sub))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	return names, err
}

// listContents is like list, but omits lost+found, which even an empty mount point has. It also omits
// what a repair has set aside, and the operator's files in --wal-dir.
func (d *Dir) listContents(sub string) ([]string, error) {
	names, err := d.list(sub)
	return slices.DeleteFunc(names, func(name string) bool {
		return name == LostAndFound || name == DamagedName || name == StrayName ||
			(sub == LogFilesName && d.walDir != "" && !raftlog.IsFileName(name))
	}), err
}

// pebbleFile matches the names of the files of a Pebble database.
var pebbleFile = regexp.MustCompile(`^(LOCK|(MANIFEST|OPTIONS)-\d+|marker\..+|.+\.dbtmp|\d+\.(log|sst|blob))$`)

// ListLogDatabase returns the names of Pebble's files in log/. It returns no names if log/ holds no database.
func (d *Dir) ListLogDatabase() ([]string, error) {
	names, err := d.list(logName)
	names = slices.DeleteFunc(names, func(name string) bool { return !pebbleFile.MatchString(name) })
	// If all names end in .log, there is no database. The files may be an operator's logs, such as 20250101.log.
	if !slices.ContainsFunc(names, func(name string) bool { return !strings.HasSuffix(name, ".log") }) {
		return nil, err
	}
	return names, err
}

// CheckRemoved takes err, the result of an attempt to remove the subdirectory sub. It returns nil if sub is now gone or
// empty, and err otherwise.
func (d *Dir) CheckRemoved(sub string, err error) error {
	if err == nil || errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	// A mount point cannot be removed, but does no harm if it is empty.
	if left, lerr := d.listContents(sub); lerr == nil && len(left) == 0 {
		return nil
	}
	return err
}

// Exists reports whether path may exist. An unreadable path counts, so that its user fails.
func (d *Dir) Exists(path string) bool {
	_, err := d.fs.Stat(path)
	return !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, syscall.ENOTDIR)
}

// makeDir durably creates a directory and its parents.
func (d *Dir) makeDir(dir string) error {
	var parents []string
	// numMissing is the number of directories that MkdirAll must create.
	numMissing := 0
	for at := dir; d.fs.PathDir(at) != at; at = d.fs.PathDir(at) {
		parents = append(parents, d.fs.PathDir(at))
		if !d.Exists(at) {
			numMissing = len(parents)
		}
	}
	if numMissing > 0 {
		if err := d.fs.MkdirAll(dir, DirMode); err != nil {
			return err
		}
	}
	// Sync existing parents too. An earlier process may have created them without syncing.
	for i, parent := range parents {
		// The first numMissing parents must be synced, because MkdirAll has just created a subdirectory in each.
		// For the other parents, tolerate errors such as a read-only file system.
		if err := engine.SyncDir(d.fs, parent); err != nil && (i < numMissing || !cantSync(err)) {
			return err
		}
	}
	return nil
}

// cantSync reports whether err means that a directory cannot be synced, because of its permissions or its file system.
func cantSync(err error) bool {
	return errors.Is(err, fs.ErrPermission) || errors.Is(err, errors.ErrUnsupported) ||
		errors.Is(err, syscall.EINVAL) || errors.Is(err, syscall.EROFS)
}

// replaceFile writes a file atomically and durably.
func (d *Dir) replaceFile(name string, content []byte) error {
	d.replaceMu.Lock()
	defer d.replaceMu.Unlock()
	return engine.ReplaceFile(d.fs, d.Path(name), d.Path(tempName), content)
}

// WriteFile writes a file in place. It does not sync the directory.
func (d *Dir) WriteFile(name string, content []byte, sync bool) error {
	f, err := d.fs.Create(d.Path(name), diskWriteCategory)
	if err != nil {
		return err
	}
	// Write a copy, because the file system may modify the buffer that it is given.
	_, err = f.Write(bytes.Clone(content))
	if err == nil && sync {
		err = f.Sync()
	}
	return errors.Join(err, f.Close())
}

// ReadFile reads a small file.
func (d *Dir) ReadFile(name string) ([]byte, error) {
	f, err := d.fs.Open(d.Path(name))
	if err != nil {
		return nil, err
	}
	content, err := io.ReadAll(io.LimitReader(f, maxVersionBytes+1))
	return content, errors.Join(err, f.Close())
}

// MinFreeBytes is the free disk space needed to write the log and flush the state.
const MinFreeBytes = 64 << 20
