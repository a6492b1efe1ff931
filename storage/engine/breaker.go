package engine

import (
	"cmp"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

// closeTimeout limits the wait for a damaged database to close. Closing a failed database can block forever.
const closeTimeout = 10 * time.Second

// ErrStillOpen means that a damaged database has not closed. It might still change its files, so its directory must not
// be reused.
var ErrStillOpen = errors.New("engine: the damaged database did not close, so it cannot be replaced; restart the member")

// Breaker keeps the process running if a non-essential database, such as the history, fails. Callers run all database
// operations through [Breaker.Do], which runs each as a [Task], and returns an error once the database has failed. A
// Breaker is safe for concurrent use.
type Breaker struct {
	onFailure func(error) error
	failed    atomic.Bool
	failedCh  chan struct{}
	err       error // valid once the channel Breaker.failedCh is closed
}

// NewBreaker returns a new [Breaker]. onFailure converts the database's first failure into the error that Do and Err
// return.
func NewBreaker(onFailure func(error) error) *Breaker {
	return &Breaker{onFailure: onFailure, failedCh: make(chan struct{})}
}

// Fatal records a failure of the database. Use this method as the callback Config.Fatal or ReadConfig.Fatal.
func (b *Breaker) Fatal(err error) {
	if b.failed.CompareAndSwap(false, true) {
		b.err = b.onFailure(err)
		close(b.failedCh)
	}
}

// Err returns the failure of the database, or nil.
func (b *Breaker) Err() error {
	if !b.failed.Load() {
		return nil
	}
	<-b.failedCh
	return b.err
}

// Do calls fn and returns its error. If the database fails before or during the call, Do returns that failure at once.
//
// NB: Do does not wait for fn in that case, so fn may keep running after Do has returned.
func (b *Breaker) Do(fn func() error) error {
	if err := b.Err(); err != nil {
		return err
	}
	task := startTask(fn, b.Fatal)
	select {
	case <-task.Done():
		return cmp.Or(b.Err(), task.Wait())
	case <-b.failedCh:
		return b.err
	}
}

// Open opens a database whose fatal errors are reported to b. It then calls load with the database, and closes the
// database if load returns an error.
//
// A damaged database is closed before Open returns, so that the caller can safely replace its directory. If closing
// times out, the returned error wraps ErrStillOpen.
func (b *Breaker) Open(cfg Config, load func(*DB) error) error {
	if err := checkIfSuspect(cmp.Or(cfg.FS, OSFS()), cfg.Dir); err != nil {
		return err
	}
	cfg.Fatal = b.Fatal
	// Use no blob files. Pebble 2.1.7 panics if it opens a corrupt one, and a Breaker cannot recover from a panic in an
	// LSM compaction (pebblefaults.TestDamagedBlobFooterCrashes).
	cfg.noBlobFiles = true
	// Until Breaker.Open returns, keep the database running even if Pebble finds corrupt data. Stopping the database
	// could block Pebble's goroutines, and Breaker.Open could then hang.
	var openReturned atomic.Bool
	defer openReturned.Store(true)
	cfg.handleCorruption = func(err error) bool {
		b.Fatal(err)
		return !openReturned.Load()
	}
	loaded := make(chan error, 1)
	err := b.Do(func() error {
		db, err := Open(cfg)
		if err != nil {
			return err
		}
		if err = errors.Join(load(db), b.Err()); err != nil {
			err = errors.Join(err, db.Close())
		}
		loaded <- err
		return err
	})
	if err == nil || !IsBroken(b.Err()) {
		return err
	}
	// b.Do returns as soon as the database fails, so the function passed to it may still be running. Wait for that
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

// suspectName is the name of the empty file that MarkSuspect creates.
const suspectName = "SUSPECT"

// MarkSuspect makes the next [Breaker.Open] read all files of the database in dir, and fail if one is damaged.
func MarkSuspect(fs FS, dir string) error {
	f, err := fs.Create(fs.PathJoin(dir, suspectName), "pebbledash-note")
	if err != nil {
		return err
	}
	return f.Close()
}

func checkIfSuspect(fs FS, dir string) error {
	if names, _ := fs.List(dir); !slices.Contains(names, suspectName) { // Open reports an error.
		return nil
	}
	if err := CheckFiles(fs, dir, "", func(int) error { return nil }); err != nil {
		return err
	}
	return fs.Remove(fs.PathJoin(dir, suspectName))
}
