package dial

import (
	"context"
	"time"
)

// Within runs fn with a time limit. If fn takes too long, it is interrupted by a call to cancel, and the returned error
// is tooLate.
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
