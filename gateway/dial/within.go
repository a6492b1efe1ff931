package dial

import (
	"context"
	"time"
)

// Within calls fn with a time limit. If fn takes too long, Within calls cancel to interrupt it, and returns the error
// tooLate.
//
// Use Within to limit the time for opening a stream. A context deadline is unsuitable, because it would also end the
// stream later on.
func Within[R any](limit time.Duration, tooLate error, fn func() (R, error), cancel context.CancelFunc) (R, error) {
	waiting, stopWaiting := context.WithTimeout(context.Background(), limit)
	defer stopWaiting()
	inTime := context.AfterFunc(waiting, cancel)
	result, err := fn()
	if !inTime() {
		err = tooLate
	}
	return result, err
}
