package datadir

import (
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/pebbledash/pebbledash/storage/engine"
)

// An operator may copy the raft log to --wal-dir instead of moving it. The start finishes the move, so that there is one log.

// isLogCopied reports whether each file of the raft log in one directory is in another too, with the same content.
func (d *Dir) isLogCopied(from, to string) (bool, error) {
	names, err := d.listLog(from)
	if err != nil {
		return false, err
	}
	for _, name := range names {
		copied := fileOf(d.digest(d.fs.PathJoin(to, name)))
		if !copied.IsPresent {
			return false, copied.Err
		}
		if original, err := d.digest(d.fs.PathJoin(from, name)); err != nil || original != copied.Value {
			return false, err
		}
	}
	return true, nil
}

func (d *Dir) digest(path string) (string, error) {
	file, err := d.fs.Open(path)
	if err != nil {
		return "", err
	}
	sum := sha256.New()
	_, err = io.Copy(sum, file)
	return string(sum.Sum(nil)), errors.Join(err, file.Close())
}

// FinishLogMove makes the copy of the raft log in --wal-dir durable, and deletes the original in raft/. If raft/ is a
// link, it deletes only the link. It may be repeated after a crash.
//
// REQUIRES: Facts.Log.HasOriginal is set.
func (d *Dir) FinishLogMove() error {
	from := d.innerLogDir()
	names, err := d.listLog(from)
	if err != nil {
		return err
	}
	if isCopied, err := d.isLogCopied(from, d.walDir); !isCopied || d.walDir == "" {
		return cmp.Or(err, fmt.Errorf("the raft log in %s or its copy in --wal-dir has changed: finish the copy, and start again", from))
	}
	for _, name := range names {
		copied := d.fs.PathJoin(d.walDir, name)
		if d.isSameFile(d.fs.PathJoin(from, name), copied) {
			return fmt.Errorf("%s is a link to the raft log in %s, and no copy: move the log's files to --wal-dir instead", copied, from)
		}
		file, err := d.fs.Open(copied)
		if err != nil {
			return err
		}
		if err := errors.Join(file.Sync(), file.Close()); err != nil {
			return err
		}
	}
	if err := engine.SyncDir(d.fs, d.walDir); err != nil {
		return err
	}
	// Say where the log is before raft/ lacks it: the start may end at any step. A full disk has room only afterwards.
	_ = d.writeLogDir()
	if err := d.dropOriginal(names); err != nil {
		return err
	}
	return d.RecordLogDir()
}

// dropOriginal durably takes the given files of the raft log out of raft/.
func (d *Dir) dropOriginal(names []string) error {
	from := d.innerLogDir()
	// A link may lead to the log of another member, of whose directory this one is a copy.
	if _, err := os.Readlink(from); err == nil {
		return engine.RemoveFile(d.fs, from)
	}
	for _, name := range names {
		if err := d.fs.Remove(d.fs.PathJoin(from, name)); err != nil {
			return err
		}
	}
	return engine.SyncDir(d.fs, from)
}
