package member

import (
	"errors"
	"time"
)

// errGivenUp means that a failed database has ended the goroutine that used it.
var errGivenUp = errors.New("member: the database has failed")

// task is a call on its own goroutine. A failed database ends the goroutine that uses it, or blocks it for
// ever, and so does a hanging disk.
type task struct {
	// done is closed when the call has ended. err is then its result.
	done chan struct{}
	err  error
}

func startTask(fn func() error) *task {
	t := &task{done: make(chan struct{}), err: errGivenUp}
	go func() {
		defer close(t.done)
		t.err = fn()
	}()
	return t
}

// finished reports whether the call has ended.
func (t *task) finished() bool {
	select {
	case <-t.done:
		return true
	default:
		return false
	}
}

// waitForTask waits for a task, for at most limit.
func (e *env) waitForTask(t *task, limit time.Duration) {
	timer := e.cfg.Clock.NewTimer(limit)
	defer timer.Stop()
	select {
	case <-t.done:
	case <-timer.C():
	}
}
