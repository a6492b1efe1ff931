package engine

import (
	"cmp"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

// closeTimeout limits the wait for a damaged database to close. Closing a failed database can block forever.
const closeTimeout = 10 * time.Second

// ErrStillOpen means that a damaged database has not closed. It might still change its files, so its directory must not
// be reused.
var ErrStillOpen = errors.New("engine: the damaged database did not close, so it cannot be replaced; restart the member")

// Breaker keeps the process running if a non-essential database, such as the history, fails. Callers run
// all database operations through [Breaker.Do], which returns an error once the database has failed. A Fuse is safe for
// concurrent use.
type Breaker struct {
	onFailure func(error) error
	failed    atomic.Bool
	failedCh  chan struct{}
	err       error // valid once the channel Breaker.failedCh is closed
}

// NewBreaker returns a new [Breaker]. onFailure converts the database's first failure into the error that Do and Err return.
func NewBreaker(onFailure func(error) error) *Breaker {
	return &Breaker{onFailure: onFailure, failedCh: make(chan struct{})}
}

// Fatal records a failure of the database. Use this method as the callback Config.Fatal or ReadConfig.Fatal.
func (f *Breaker) Fatal(err error) {
	if f.failed.CompareAndSwap(false, true) {
		f.err = f.onFailure(err)
		close(f.failedCh)
	}
}

// Err returns the failure of the database, or nil.
func (f *Breaker) Err() error {
	if !f.failed.Load() {
		return nil
	}
	<-f.failedCh
	return f.err
}

// Do calls fn and returns its error. If the database fails before or during the call, Do returns that failure at once.
//
// NB: Do does not wait for fn in that case, so fn may keep running after Do has returned.
func (f *Breaker) Do(fn func() error) error {
	if err := f.Err(); err != nil {
		return err
	}
	done := make(chan error, 1)
	// Run fn on a new goroutine, because a call into a failed database may block forever or call runtime.Goexit.
	go func() {
		err := errors.New("engine: the database has failed")
		defer func() {
			if p := recover(); p != nil {
				f.Fatal(fmt.Errorf("engine: %v", p))
			}
			done <- err
		}()
		err = fn()
	}()
	select {
	case err := <-done:
		if failure := f.Err(); failure != nil {
			return failure
		}
		return err
	case <-f.failedCh:
		return f.err
	}
}

// Open opens a database whose fatal errors are reported to f. It then calls load with the database, and closes the
// database if load returns an error.
//
// A damaged database is closed before Open returns, so that the caller can safely replace its directory. If closing
// times out, the returned error wraps ErrStillOpen.
func (f *Breaker) Open(cfg Config, load func(*DB) error) error {
	cfg.Fatal = f.Fatal
	// Use no blob files. Pebble 2.1.7 panics if it opens a corrupt one, and a Fuse cannot recover from a panic in an
	// LSM compaction.
	cfg.noBlobFiles = true
	// Until Fuse.Open returns, keep the database running even if Pebble finds corrupt data. Stopping the database could
	// block Pebble's goroutines, and Fuse.Open could then hang.
	var returned atomic.Bool
	defer returned.Store(true)
	cfg.handleCorruption = func(err error) bool {
		f.Fatal(err)
		return !returned.Load()
	}
	loaded := make(chan error, 1)
	err := f.Do(func() error {
		db, err := Open(cfg)
		if err != nil {
			return err
		}
		if err = errors.Join(load(db), f.Err()); err != nil {
			err = errors.Join(err, db.Close())
		}
		loaded <- err
		return err
	})
	if err == nil || !IsBroken(f.Err()) {
		return err
	}
	// f.Do returns as soon as the database fails, so the function passed to it may still be running. Wait for that
	// function to close the database.
	timer := cmp.Or[clock.Clock](cfg.Clock, clock.Real{}).NewTimer(closeTimeout)
	defer timer.Stop()
	select {
	case loadErr := <-loaded:
		if loadErr == nil {
			return nil // The database failed only after it had opened. The next Do reports that.
		}
		return err
	case <-timer.C():
		return errors.Join(err, ErrStillOpen)
	}
}
