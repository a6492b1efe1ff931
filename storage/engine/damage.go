package engine

import (
	"errors"
	"io/fs"
	"strings"

	"github.com/cockroachdb/pebble/v2"
)

// IsBroken reports whether an error from opening a database means that a file is corrupt, missing or of the wrong size.
func IsBroken(err error) bool {
	// Pebble has no sentinel for a table of the wrong size (see TestTruncatedTable in storage/history).
	return pebble.IsCorruptionError(err) || errors.Is(err, fs.ErrNotExist) ||
		err != nil && strings.Contains(err.Error(), "object size mismatch")
}
