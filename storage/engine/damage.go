package engine

import (
	"errors"
	"io/fs"
	"strings"
	"time"
)

// closeTimeout limits the wait for a damaged database to close. Closing a failed database can block forever.
const closeTimeout = 10 * time.Second

// ErrStillOpen means that a damaged database has not closed. It might still change its files, so its directory must not
// be reused.
var ErrStillOpen = errors.New("engine: the damaged database did not close; restart the member to replace it")

// IsBroken reports whether an error from opening a database means that a file is corrupt, missing or of the wrong size.
func IsBroken(err error) bool {
	// Pebble has no sentinel for a table of the wrong size (see TestTruncatedTable in storage/history).
	return IsDamage(err) || errors.Is(err, fs.ErrNotExist) ||
		err != nil && strings.Contains(err.Error(), "object size mismatch")
}

// Open opens a database whose fatal errors are reported to f. It then calls load with the database, and closes the
// database if that call fails. cfg.Clock must be set.
//
// A damaged database is closed before Open returns, so that the caller can safely replace its directory. If closing
// times out, the returned error wraps ErrStillOpen.
func (f *Fuse) Open(cfg Config, load func(*DB) error) error {
	cfg.Fatal = f.Fatal
	closed := make(chan struct{})
	err := f.Do(func() error {
		db, err := Open(cfg)
		if err != nil {
			return err
		}
		if err = errors.Join(load(db), f.Err()); err != nil {
			err = errors.Join(err, db.Close())
			close(closed)
		}
		return err
	})
	if err == nil || !IsBroken(f.Err()) {
		return err
	}
	// Do returns as soon as the database fails, so the function above may still be running.
	timer := cfg.Clock.NewTimer(closeTimeout)
	defer timer.Stop()
	select {
	case <-closed:
		return err
	case <-timer.C():
		return errors.Join(err, ErrStillOpen)
	}
}
