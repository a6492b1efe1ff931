package compaction

import (
	"runtime"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/internal/replica"
)

func TestGroupsAreScrubbedInParallel(t *testing.T) {
	for threads, want := range map[int]int64{1: 1, 5: 1, 12: 3, 64: 4} {
		before := runtime.GOMAXPROCS(threads)
		synctest.Test(t, func(t *testing.T) {
			var numStarted atomic.Int64
			release := make(chan struct{})
			done := make(chan error)
			go func() {
				done <- eachGroup(make([]*replica.Replica, 4), func(*replica.Replica) error {
					numStarted.Add(1)
					<-release
					return nil
				})
			}()
			synctest.Wait()
			assert.Equal(t, want, numStarted.Load(), "with %d threads", threads)
			close(release)
			require.NoError(t, <-done)
			assert.EqualValues(t, 4, numStarted.Load())
		})
		runtime.GOMAXPROCS(before)
	}
}

func TestExitedScrubIsAnError(t *testing.T) {
	err := eachGroup(make([]*replica.Replica, 4), func(*replica.Replica) error {
		runtime.Goexit()
		return nil
	})
	require.ErrorIs(t, err, errScrubExited)
}
