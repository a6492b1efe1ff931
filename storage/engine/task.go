package engine

import (
	"errors"
	"fmt"
)

// errAborted means that a task's goroutine ended before its function had returned.
var errAborted = errors.New("engine: a fatal database error aborted the operation")

// Task is the boundary between a caller and a database that may fail. A call into a failed or damaged database does not
// always return. It may instead:
//
//   - exit its goroutine, because Pebble must not continue after a fatal error (see [logger.Fatalf]);
//   - block forever, because no result is safe (see [failStop]);
//   - panic, because Pebble has read damaged data.
//
// So a Task makes the call on a goroutine that nothing else depends on. The cause of the failure goes to Config.Fatal.
// The caller chooses how long to wait for the task, and that depends on the database:
//
//   - The process cannot outlive its state. Its caller uses [StartTask], and limits the wait by itself.
//   - Another writable database is lost after its first failure. A [Breaker] stops waiting then.
//   - A read-only database never blocks, and its other parts stay readable. A [Guard] waits for the end.
type Task struct {
	done chan struct{}
	err  error // valid once done is closed
}

// StartTask calls fn on a new goroutine. A panic in fn ends the process.
func StartTask(fn func() error) *Task { return startTask(fn, nil) }

// startTask calls fn on a new goroutine. If onPanic is not nil, it receives a panic in fn before the task ends.
func startTask(fn func() error, onPanic func(error)) *Task {
	t := &Task{done: make(chan struct{}), err: errAborted}
	go func() {
		defer close(t.done)
		if onPanic != nil {
			defer func() {
				if p := recover(); p != nil {
					onPanic(fmt.Errorf("engine: %v", p))
				}
			}()
		}
		t.err = fn()
	}()
	return t
}

// Done returns a channel that is closed when the task has ended. That might never happen.
func (t *Task) Done() <-chan struct{} { return t.done }

// Finished reports whether the task has ended.
func (t *Task) Finished() bool {
	select {
	case <-t.done:
		return true
	default:
		return false
	}
}

// Wait waits until the task has ended, and returns the function's error. It returns an error too if the function did not
// return.
func (t *Task) Wait() error {
	<-t.done
	return t.err
}
