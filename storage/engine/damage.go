package engine

import (
	"errors"
	"io/fs"
	"strings"
	"time"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

// closeTimeout limits the wait for a damaged database to close. Closing a failed database can block forever.
const closeTimeout = 10 * time.Second

// ErrStillOpen means that a damaged database has not closed. It might still change its files, so its directory must not
// be reused.
var ErrStillOpen = errors.New("engine: the damaged database did not close; the member's next start begins a new one")

// IsBroken reports whether an error from opening a database means that a file is corrupt, missing or of the wrong size.
func IsBroken(err error) bool {
	// Pebble has no sentinel for a table of the wrong size (see TestTruncatedTable in storage/history).
	return IsDamage(err) || errors.Is(err, fs.ErrNotExist) ||
		err != nil && strings.Contains(err.Error(), "object size mismatch")
}

// AwaitClose waits until the channel reports that a damaged database has closed. It returns ErrStillOpen after
// closeTimeout.
func AwaitClose(c clock.Clock, closed <-chan struct{}) error {
	timer := c.NewTimer(closeTimeout)
	defer timer.Stop()
	select {
	case <-closed:
		return nil
	case <-timer.C():
		return ErrStillOpen
	}
}
