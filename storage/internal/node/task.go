package node

import "errors"

// errDatabaseFailed means that a database failure has terminated the task's goroutine.
var errDatabaseFailed = errors.New("member: a fatal database error aborted the operation")

// Task runs a function on its own goroutine, to protect the caller from disk failures. After such a failure, a database
// call may block forever or terminate the calling goroutine.
type Task struct {
	// Done is closed when the function has ended. Read err only after that.
	Done chan struct{}
	Err  error
}

// StartTask runs fn on a new goroutine.
func StartTask(fn func() error) *Task {
	t := &Task{Done: make(chan struct{}), Err: errDatabaseFailed}
	go func() {
		defer close(t.Done)
		t.Err = fn()
	}()
	return t
}

// Finished reports whether the function has ended.
func (t *Task) Finished() bool {
	select {
	case <-t.Done:
		return true
	default:
		return false
	}
}
