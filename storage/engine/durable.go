package engine

import (
	"bytes"
	"errors"
	"io"
	"os"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// ReplaceFile writes a file atomically and durably. It overwrites the file temp, which must be in the same directory.
func ReplaceFile(fs FS, path, temp string, content []byte) error {
	f, err := fs.Create(temp, vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	return install(fs, f, path, temp, content)
}

// ReplacePrivateFile is like ReplaceFile, for a file of the operating system that only its owner may read. The temporary
// file is path+".tmp".
func ReplacePrivateFile(path string, content []byte) error {
	f, err := os.OpenFile(path+".tmp", os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	return install(OSFS(), f, path, f.Name(), content)
}

// syncedWriter is a File or an *os.File.
type syncedWriter interface {
	io.WriteCloser
	Sync() error
}

// install fills f, which is the empty file temp, and renames it to path.
func install(fs FS, f syncedWriter, path, temp string, content []byte) error {
	// Write a copy, because the file system may modify the buffer that it is given.
	_, err := f.Write(bytes.Clone(content))
	if err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err == nil {
		err = fs.Rename(temp, path)
	}
	if err != nil {
		_ = fs.Remove(temp) // If it stays, the next attempt overwrites it.
		return err
	}
	return SyncDir(fs, fs.PathDir(path))
}

// RemoveFile removes a file durably.
func RemoveFile(fs FS, path string) error {
	if err := fs.Remove(path); err != nil {
		return err
	}
	return SyncDir(fs, fs.PathDir(path))
}
