package engine

import (
	"errors"
	"fmt"
	"sync/atomic"
)

// Fuse isolates a database that the member can do without. After the database has failed, every
// call of Do fails, and the process continues. Unlike a Guard, a Fuse may be used concurrently.
type Fuse struct {
	// onFailure returns the error that callers get from then on.
	onFailure func(error) error
	blowing   atomic.Bool
	blown     chan struct{}
	err       error // is set before blown is closed
}

// NewFuse returns a Fuse that calls onFailure for the first failure, and then reports its result.
func NewFuse(onFailure func(error) error) *Fuse {
	return &Fuse{onFailure: onFailure, blown: make(chan struct{})}
}

// Fatal is for Config.Fatal and ReadConfig.Fatal.
func (f *Fuse) Fatal(err error) {
	if f.blowing.CompareAndSwap(false, true) {
		f.err = f.onFailure(err)
		close(f.blown)
	}
}

// Err returns the failure of the database, or nil.
func (f *Fuse) Err() error {
	if !f.blowing.Load() {
		return nil
	}
	<-f.blown
	return f.err
}

// Do calls fn on a goroutine of its own, because a failed database ends the calling goroutine or
// never returns. NB: fn may still run after Do has returned an error.
func (f *Fuse) Do(fn func() error) error {
	if err := f.Err(); err != nil {
		return err
	}
	done := make(chan error, 1)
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
	case <-f.blown:
		return f.err
	}
}
