package auditlog

import (
	"errors"
	"io/fs"
	"strings"
	"time"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/engine"
)

// closeTimeout limits the wait for a damaged database to close. Closing a failed database can block forever.
const closeTimeout = 10 * time.Second

// errStillOpen means that a damaged database has not closed. It might still create or delete files under its path, so
// no new database must be opened there.
var errStillOpen = errors.New("auditlog: the damaged database did not close; the member's next start begins a new one")

// isDamage reports whether an error of open means that a file is corrupt, missing or of the wrong size.
func isDamage(err error) bool {
	// Pebble has no sentinel for a table of the wrong size (see TestTruncatedTable).
	return engine.IsDamage(err) || errors.Is(err, fs.ErrNotExist) ||
		err != nil && strings.Contains(err.Error(), "object size mismatch")
}

// awaitClose waits until the channel is closed. It returns errStillOpen after closeTimeout.
func awaitClose(c clock.Clock, closed <-chan struct{}) error {
	timer := c.NewTimer(closeTimeout)
	defer timer.Stop()
	select {
	case <-closed:
		return nil
	case <-timer.C():
		return errStillOpen
	}
}
