package dial

import (
	"context"
	"time"
)

// Within calls fn. If fn is still running after limit, Within calls cancel and returns the error tooLate.
// Unlike a context deadline, the limit no longer applies once fn has returned. So a stream that fn opened can
// outlive the limit.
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
