package engine

import (
	"errors"
	"io/fs"
	"log/slog"
	"strings"

	"github.com/cockroachdb/pebble/v2"
)

// IsBroken reports whether an error from opening a database means that a file is corrupt, missing or of the wrong size.
func IsBroken(err error) bool {
	// Pebble has no sentinel for a table of the wrong size (see TestTruncatedTable in storage/history).
	return pebble.IsCorruptionError(err) || errors.Is(err, fs.ErrNotExist) ||
		err != nil && strings.Contains(err.Error(), "object size mismatch")
}

// RetryIfBroken calls open, and calls it once more if the database in dir seems damaged. One bad read looks like damage.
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
