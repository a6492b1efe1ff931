package member

import (
	"errors"
	"time"
)

// errGivenUp means that a database has failed, and has ended who used it.
var errGivenUp = errors.New("member: the database has given up")

// task is a call on a goroutine of its own: a database that fails ends the goroutine that
// uses it, or keeps it for ever, and so does a disk that does not answer.
type task struct {
	// done is closed when the call has ended, and err is what it has returned then.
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

// finished says whether the call has ended.
func (t *task) finished() bool {
	select {
	case <-t.done:
		return true
	default:
		return false
	}
}

// waitForTask waits for a task, but not for longer than the limit.
func (e *env) waitForTask(t *task, limit time.Duration) {
	timer := e.cfg.Clock.NewTimer(limit)
	defer timer.Stop()
	select {
	case <-t.done:
	case <-timer.C():
	}
}
