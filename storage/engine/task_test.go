package engine

import (
	"errors"
	"runtime"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
)

var errDisk = errors.New("the disk has failed")

func TestTaskEndsWithItsGoroutine(t *testing.T) {
	release := make(chan struct{})
	task := StartTask(func() error {
		<-release
		runtime.Goexit()
		return nil
	})
	require.False(t, task.Finished())
	close(release)
	require.ErrorIs(t, task.Wait(), errAborted)
	require.True(t, task.Finished())
}

// TestFailedCalls ends a call in each way, and checks its error and that of the next call.
func TestFailedCalls(t *testing.T) {
	for _, c := range []struct {
		name string
		call func(fatal func(error)) error
		want string
		// isFatal is set if the database has failed.
		isFatal bool
	}{
		{"error", func(func(error)) error { return errDisk }, errDisk.Error(), false},
		{"exit", func(func(error)) error {
			runtime.Goexit()
			return nil
		}, errAborted.Error(), false},
		{"panic", func(func(error)) error { panic("bad block") }, "bad block", true},
		{"failure and success", func(fatal func(error)) error {
			fatal(errDisk)
			return nil
		}, errDisk.Error(), true},
		{"failure and exit", func(fatal func(error)) error {
			fatal(errDisk)
			runtime.Goexit()
			return nil
		}, errDisk.Error(), true},
		{"failure and panic", func(fatal func(error)) error {
			fatal(errDisk)
			panic("bad block")
		}, errDisk.Error(), true},
	} {
		t.Run(c.name, func(t *testing.T) {
			succeed := func() error { return nil }
			guard := NewGuard()
			require.ErrorContains(t, guard.Do(func() error { return c.call(guard.Fatal) }), c.want)
			require.NoError(t, guard.Do(succeed))

			breaker := NewBreaker(func(err error) error { return err })
			require.ErrorContains(t, breaker.Do(func() error { return c.call(breaker.Fatal) }), c.want)
			require.Equal(t, c.isFatal, breaker.Do(succeed) != nil)
		})
	}
}

func TestOnlyGuardWaitsAfterFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		release := make(chan struct{})
		failAndBlock := func(fatal func(error)) func() error {
			return func() error {
				fatal(errDisk)
				<-release
				return nil
			}
		}
		breaker := NewBreaker(func(err error) error { return err })
		require.ErrorIs(t, breaker.Do(failAndBlock(breaker.Fatal)), errDisk)

		guard := NewGuard()
		guarded := StartTask(func() error { return guard.Do(failAndBlock(guard.Fatal)) })
		synctest.Wait()
		require.False(t, guarded.Finished())
		close(release)
		require.ErrorIs(t, guarded.Wait(), errDisk)
	})
}
