package checksum

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
)

func TestHashesAreShared(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var s sharedHashes
		finish := make(chan struct{})
		walks := make(chan context.Context, 3)
		ask := func(ctx context.Context, rev int64) <-chan int64 {
			answer := make(chan int64, 1)
			go func() {
				res, _ := s.do(ctx, hashSpan{revision: rev}, func(ctx context.Context) (HashResult, error) {
					walks <- ctx
					<-finish
					return HashResult{HashRevision: rev}, nil
				})
				answer <- res.HashRevision
			}()
			synctest.Wait()
			return answer
		}
		impatient, leave := context.WithCancel(t.Context())
		first := ask(impatient, 5)
		second := ask(t.Context(), 5)
		other := ask(impatient, 6)
		require.Len(t, walks, 2)
		leave()
		require.Zero(t, <-first)
		require.Zero(t, <-other)
		require.NoError(t, (<-walks).Err(), "a caller still waits")
		require.Error(t, (<-walks).Err(), "no caller waits")
		close(finish)
		require.EqualValues(t, 5, <-second)
		require.Empty(t, s.running)
	})
}
