package memory

import (
	"context"
	"errors"
	"math/rand/v2"
	"runtime"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const mib = 1 << 20

func open(b *Budget) *Claim {
	c := new(Claim)
	c.Open(b, 2, mib)
	return c
}

func TestLargeClaimsLeaveRoom(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := NewBudget(32 * mib)
		holder, first, second := open(b), open(b), open(b)
		require.ErrorIs(t, holder.Need(12*mib+1), ErrTooLarge)
		require.NoError(t, holder.Need(8*mib))
		require.ErrorIs(t, first.Need(5*mib), ErrShort)
		ctx, giveUp := context.WithCancel(t.Context())
		go func() { assert.ErrorIs(t, first.Wait(ctx, first.MissingBytes()), context.Canceled) }()
		synctest.Wait()
		require.ErrorIs(t, second.Expect(2*mib), ErrShort, "it fits, but must not overtake")
		go func() { assert.NoError(t, second.Wait(t.Context(), second.MissingBytes())) }()
		synctest.Wait()
		require.Equal(t, 2, b.NumWaiting())
		giveUp()
		synctest.Wait()
		require.Equal(t, 20*mib, b.UsedBytes())

		holder.Force(100 * mib)
		require.False(t, open(b).Receive(2*mib))
		for range 4 {
			require.NoError(t, open(b).Need(mib), "a quarter is for small claims")
		}
		require.ErrorIs(t, open(b).Need(mib), ErrShort)
		require.NoError(t, open(b).Need(FreeBytes))
	})
}

func TestClosedClaimTakesNothing(t *testing.T) {
	b := NewBudget(32 * mib)
	c := open(b)
	c.Close()
	require.ErrorIs(t, c.Need(mib), ErrShort)
	c.Force(mib)
	c.Resize(mib)
	require.Zero(t, b.UsedBytes())
}

// Claims that grow side by side all reach their size, within the budget. synctest reports a deadlock.
func TestGrowingClaimsFinish(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := NewBudget(32 * mib)
		var all sync.WaitGroup
		for seed := range uint64(300) {
			all.Go(func() {
				c := open(b)
				defer c.Close()
				size := rand.New(rand.NewPCG(seed, 0)).IntN(c.MaxBytes())
				for n := 0; n < size; n += mib / 4 {
					if errors.Is(c.Need(n), ErrShort) {
						assert.NoError(t, c.Wait(t.Context(), c.MissingBytes()))
						n = 0
					}
					assert.LessOrEqual(t, b.UsedBytes(), b.TotalBytes())
					runtime.Gosched()
				}
			})
		}
		all.Wait()
		require.Zero(t, b.UsedBytes())
	})
}

func TestAnswerDoesNotWaitForItsRequest(t *testing.T) {
	const total = 64 << 20
	b := NewBudget(total)
	var request, answer, other Claim
	for _, c := range []*Claim{&request, &answer, &other} {
		c.Open(b, 1, 0)
	}
	require.True(t, request.Receive(total/4+1))
	require.ErrorIs(t, answer.Expect(total), ErrShort, "the overdraft is bounded")
	require.True(t, request.Receive(1<<20))
	require.NoError(t, answer.Expect(total))
	request.Close()
	require.ErrorIs(t, other.Need(1<<20), ErrShort, "the overdraft ends with the request")
}
