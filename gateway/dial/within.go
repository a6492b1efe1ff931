package dial

import (
	"context"
	"time"
)

// Within calls fn. If fn is still running after limit, Within calls cancel and returns tooLate. Unlike a context
// deadline, the limit does not end a stream that fn has opened in time.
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
