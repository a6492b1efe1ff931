package datadir

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io"

	"github.com/pebbledash/pebbledash/storage/engine"
)

// An operator may copy the raft log to --wal-dir instead of moving it. The start finishes the move, so that there is one log.

// isLogCopied reports whether each file of the raft log in one directory is in another too, with the same content.
func (d *Dir) isLogCopied(from, to string) bool {
	names, err := d.listLog(from)
	for _, name := range names {
		original, originalErr := d.digest(d.fs.PathJoin(from, name))
		copied, copiedErr := d.digest(d.fs.PathJoin(to, name))
		if originalErr != nil || copiedErr != nil || original != copied {
			return false
		}
	}
	return err == nil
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

// FinishLogMove makes the copy of the raft log in --wal-dir durable, and deletes the original in raft/. It may be repeated
// after a crash.
//
// REQUIRES: Facts.Log.HasOriginal is set.
func (d *Dir) FinishLogMove() error {
	from := d.innerLogDir()
	names, err := d.listLog(from)
	if err != nil || d.walDir == "" || !d.isLogCopied(from, d.walDir) {
		return errors.Join(fmt.Errorf("the raft log in %s or its copy in --wal-dir has changed: finish the copy, and start again", from), err)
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
	for _, name := range names {
		if err := d.fs.Remove(d.fs.PathJoin(from, name)); err != nil {
			return err
		}
	}
	return engine.SyncDir(d.fs, from)
}
