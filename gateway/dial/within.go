package dial

import (
	"context"
	"time"
)

// Within runs fn with a time limit. If fn takes too long, it is interrupted by a call to cancel, and the returned error
// is timeoutErr.
//
// Use Within to limit the time for opening a stream. A context deadline is unsuitable, because it would also end the
// stream later on.
func Within[R any](limit time.Duration, timeoutErr error, fn func() (R, error), cancel context.CancelFunc) (R, error) {
	timeoutCtx, cancelTimeout := context.WithTimeout(context.Background(), limit)
	defer cancelTimeout()
	stopCancel := context.AfterFunc(timeoutCtx, cancel)
	result, err := fn()
	if !stopCancel() {
		err = timeoutErr
	}
	return result, err
}
