package engine

import (
	"errors"
	"fmt"
)

// Guard turns a panic or runtime.Goexit into an error. Either can occur when Pebble reads a damaged database.
//
// Use a Guard only for read-only databases. A writable one can block forever after a failure, and needs a [Breaker].
type Guard struct{ fatal chan error }

// NewGuard returns a Guard. Each database that it protects must be configured with the Guard's Fatal method.
func NewGuard() *Guard { return &Guard{make(chan error, 1)} }

// Fatal records a failure. Pass this method as Config.Fatal or ReadConfig.Fatal.
func (g *Guard) Fatal(err error) {
	select {
	case g.fatal <- err:
	default: // Only the first failure is kept.
	}
}

// Do calls fn on a new goroutine, and returns fn's error or the database's failure. Do is not safe for concurrent use.
func (g *Guard) Do(fn func() error) error {
	done := make(chan error, 1)
	go func() {
		err := errors.New("a database operation called runtime.Goexit")
		defer func() {
			if p := recover(); p != nil {
				err = fmt.Errorf("%v", p)
			}
			select {
			case err = <-g.fatal:
			default:
			}
			done <- err
		}()
		err = fn()
	}()
	return <-done
}
