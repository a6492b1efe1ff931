package member

import (
	"context"
	"errors"
)

// errDatabaseFailed means that a database failure has terminated the task's goroutine.
var errDatabaseFailed = errors.New("member: a fatal database error aborted the operation")

// task runs a function on its own goroutine, to protect the caller from disk failures. After such a failure, a database
// call may block forever or terminate the calling goroutine.
type task struct {
	// done is closed when the function has ended. Read err only after that.
	done chan struct{}
	err  error
}

func startTask(fn func() error) *task {
	t := &task{done: make(chan struct{}), err: errDatabaseFailed}
	go func() {
		defer close(t.done)
		t.err = fn()
	}()
	return t
}

func (t *task) finished() bool {
	select {
	case <-t.done:
		return true
	default:
		return false
	}
}

// waitForTask waits until t has finished, or until abortTimeout has passed.
func (e *env) waitForTask(t *task) {
	_ = e.await(context.Background(), t.done, abortTimeout) // The context never ends, so await cannot fail.
}
