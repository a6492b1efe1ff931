package engine

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"strings"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/record"
)

// IsBroken reports whether an error from opening a database means that a file is corrupt, missing or of the wrong size.
func IsBroken(err error) bool {
	// Pebble has no sentinel for a table of the wrong size (see TestTruncatedTable in storage/history).
	return pebble.IsCorruptionError(err) || errors.Is(err, fs.ErrNotExist) ||
		err != nil && strings.Contains(err.Error(), "object size mismatch")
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
// write, and delete all newer tables.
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
	// A header holds a checksum (4 bytes), a length (2) and a type (1). A record of type fullType lies within one
	// block.
	const blockBytes, headerBytes, fullType = 32 << 10, 7, 1
	tail := make([]byte, min(size, blockBytes))
	if _, err := f.ReadAt(tail, size-int64(len(tail))); err != nil {
		return err
	}
	for ; len(tail) > headerBytes; tail = tail[1:] {
		if int(binary.LittleEndian.Uint16(tail[4:])) == len(tail)-headerBytes && tail[6] == fullType {
			if _, err := record.NewReader(bytes.NewReader(tail), 0).Next(); err == nil {
				return fmt.Errorf("%w: %s has an invalid record before its end", pebble.ErrCorruption, name)
			}
		}
	}
	return nil
}
