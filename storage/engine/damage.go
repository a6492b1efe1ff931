package engine

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"slices"
	"strings"
	"syscall"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/record"
)

// A FileError says that a file or directory is damaged, missing or unreadable.
type FileError struct {
	Path string
	Err  error
}

func (e *FileError) Error() string { return fmt.Sprintf("%s is damaged: %v", e.Path, e.Err) }

// Unwrap returns the cause.
func (e *FileError) Unwrap() error { return e.Err }

// Damaged turns the failure to read or decode path into a [FileError]. It returns err unchanged if err is nil, is a
// FileError already, or says nothing about the file.
func Damaged(path string, err error) error {
	if err == nil || isEnvironmental(err) || errors.As(err, new(*FileError)) {
		return err
	}
	return &FileError{Path: path, Err: err}
}

// isEnvironmental reports whether err comes from a lack of rights or resources, or from another process's lock.
// The deletion of a whole open database counts too.
func isEnvironmental(err error) bool {
	return slices.ContainsFunc([]error{
		fs.ErrPermission, syscall.EMFILE, syscall.ENFILE, syscall.ENOMEM, syscall.ENOSPC, syscall.EDQUOT, syscall.EROFS, syscall.EAGAIN,
		syscall.ENOTDIR, errDeleted,
	}, func(target error) bool { return errors.Is(err, target) })
}

// IsDamage reports whether err means that stored data cannot be read back.
func IsDamage(err error) bool {
	return errors.As(err, new(*FileError)) || pebble.IsCorruptionError(err)
}

// IsBroken reports whether an error from opening a database means that a file is corrupt, missing or of the wrong size.
func IsBroken(err error) bool {
	// Pebble has no sentinel for a table of the wrong size (see TestTruncatedTable in storage/history).
	return IsDamage(err) || errors.Is(err, fs.ErrNotExist) ||
		(err != nil && strings.Contains(err.Error(), "object size mismatch"))
}

// RetryIfBroken opens a database with the given function. It retries once if the database in dir seems damaged, because
// a single bad read can look like damage.
func RetryIfBroken[T any](log *slog.Logger, dir string, open func() (T, error)) (T, error) {
	db, first := open()
	if !IsBroken(first) || errors.Is(first, ErrStillOpen) {
		return db, first
	}
	db, err := open()
	if err == nil {
		log.Warn("opened a database at the second attempt; check the disk", "dir", dir, "error", first)
	}
	return db, err
}

// checkManifest fails if a manifest's last record is valid but an earlier record is invalid. This indicates corruption:
// each record is synced, so a crash can tear only the last record. Pebble would treat the invalid record as a torn
// write, and delete all newer tables (pebblefaults.TestDamagedManifestLosesTables).
//
// NB: damage goes unnoticed if the last record spans two blocks.
func checkManifest(f File, name string, size int64) (err error) {
	for records := record.NewReader(io.NewSectionReader(f, 0, size), 0); err == nil; {
		_, err = records.Next()
	}
	if errors.Is(err, io.EOF) {
		return nil
	}
	if !record.IsInvalidRecord(err) {
		return err
	}
	tail := make([]byte, min(size, manifestBlockBytes))
	if _, err := f.ReadAt(tail, size-int64(len(tail))); err != nil {
		return err
	}
	for ; len(tail) > chunkHeaderBytes; tail = tail[1:] {
		if int(binary.LittleEndian.Uint16(tail[4:])) == len(tail)-chunkHeaderBytes && tail[6] == fullChunk {
			if _, err := record.NewReader(bytes.NewReader(tail), 0).Next(); err == nil {
				return fmt.Errorf("%w: %s has an invalid record before its end", pebble.ErrCorruption, name)
			}
		}
	}
	return nil
}
