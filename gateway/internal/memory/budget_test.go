package memory

import (
	"context"
	"errors"
	"math/rand/v2"
	"runtime"
	"sync"
	"testing"
	"testing/synctest"
	"time"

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
		holder := open(b)
		first := open(b)
		second := open(b)
		require.ErrorIs(t, holder.Need(12*mib+1), ErrTooLarge)
		require.NoError(t, holder.Need(8*mib))
		require.ErrorIs(t, first.Need(5*mib), ErrShort)
		ctx, giveUp := context.WithCancel(t.Context())
		go func() { assert.ErrorIs(t, first.Wait(ctx, first.MissingBytes()), context.Canceled) }()
		synctest.Wait()
		require.NoError(t, second.Expect(2*mib), "a claim that fits passes one that waits")
		third := open(b)
		require.ErrorIs(t, third.Expect(3*mib), ErrShort)
		go func() { assert.NoError(t, third.Wait(t.Context(), third.MissingBytes())) }()
		synctest.Wait()
		require.Equal(t, 2, b.NumWaiting())
		second.Close()
		require.Equal(t, 1, b.NumWaiting(), "so does a claim that has waited")
		giveUp()
		synctest.Wait()
		require.Equal(t, 22*mib, b.UsedBytes())

		holder.Force(100 * mib)
		require.False(t, new(Request).Take(b, 0, 2*mib))
		for range 4 {
			require.NoError(t, open(b).Need(mib), "a quarter is for small claims")
		}
		require.ErrorIs(t, open(b).Need(mib), ErrShort)
		require.NoError(t, open(b).Need(FreeBytes))
	})
}

func TestSlowReadersLeaveRoom(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := NewBudget(32 * mib)
		clients := make([]Client, 28)
		watch := func(client *Client) *Claim {
			c := new(Claim)
			c.OpenWatch(b, client, 1, 2*mib)
			return c
		}
		var crowd []*Claim
		for i := range clients {
			crowd = append(crowd, watch(&clients[i]))
			require.NoError(t, crowd[i].Need(mib))
		}
		newcomer := watch(nil)
		require.ErrorIs(t, newcomer.Need(mib), ErrShort)
		require.NoError(t, open(b).Need(mib), "watches leave an eighth")
		go func() { assert.NoError(t, newcomer.Wait(t.Context(), mib)) }()
		synctest.Wait()
		for _, c := range crowd[:16] {
			require.False(t, c.Lag(time.Minute), "half of the budget is for slow readers")
		}
		last := crowd[16]
		require.False(t, last.Lag(slowLag))
		last.Sent(mib)
		require.False(t, last.Lag(slowLag), "it has caught up in between")
		require.True(t, last.Lag(slowLag))
		for _, c := range crowd[16:] {
			c.Close()
		}
		require.False(t, b.HasWaiters())
		require.ErrorIs(t, watch(&clients[16]).Need(mib), ErrShort, "a slow client resumes as a slow one")
		rested := watch(&clients[16])
		rested.Rest(maxLag)
		require.NoError(t, rested.Need(mib), "a stream that had nothing to send has caught up")
		rested.Close()
		require.NoError(t, watch(&clients[17]).Need(mib))
	})
}

func TestLoansShrink(t *testing.T) {
	b := NewBudget(32 * mib)
	require.False(t, open(b).Borrow(3*mib))
	for open(b).Borrow(mib) {
		require.Less(t, b.UsedBytes(), 16*mib)
	}
	require.True(t, open(b).Borrow(mib/4))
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
	var request Request
	var answer, other Claim
	for _, c := range []*Claim{&answer, &other} {
		c.Open(b, 1, 0)
	}
	require.True(t, request.Take(b, 0, total/4+1))
	require.ErrorIs(t, answer.Expect(total), ErrShort, "the overdraft is bounded")
	request.Release()
	require.True(t, request.Take(b, 0, 1<<20))
	require.NoError(t, answer.Expect(total))
	request.Release()
	require.ErrorIs(t, other.Need(1<<20), ErrShort, "the overdraft ends with the request")
}

// The watches of one connection do not keep that of another waiting for their whole crowd.
func TestWatchesTakeTurnsByConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := NewBudget(64 * mib)
		var holder Claim
		holder.Open(b, 1, 64*mib)
		holder.Force(64 * mib)
		var crowd, other Client
		granted := make(chan *Client, 6)
		for _, client := range []*Client{&crowd, &crowd, &crowd, &crowd, &crowd, &other} {
			c := new(Claim)
			c.OpenWatch(b, client, 1, mib)
			go func() {
				if c.Wait(t.Context(), mib) == nil {
					granted <- client
				}
			}()
			synctest.Wait()
		}
		holder.Resize(54 * mib) // Watches leave 8 MiB free.
		synctest.Wait()
		require.Len(t, granted, 2)
		require.Equal(t, mib, other.smallBytes)
	})
}

// Once one stream has shown a connection to be slow, its other streams let those of other connections pass.
func TestWatchesOfSlowClientsComeLast(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := NewBudget(8 * mib)
		var slowClient, promptClient Client
		var holder, slow, prompt Claim
		holder.OpenWatch(b, &slowClient, 1, 8*mib)
		slow.OpenWatch(b, &slowClient, 1, 8*mib)
		prompt.OpenWatch(b, &promptClient, 1, 8*mib)
		require.NoError(t, holder.Need(5*mib))
		granted := make(chan *Claim, 2)
		for _, c := range []*Claim{&slow, &prompt} {
			go func() {
				if c.Wait(t.Context(), 5*mib) == nil {
					granted <- c
				}
			}()
			synctest.Wait()
		}
		require.True(t, holder.Lag(maxLag))
		holder.Close()
		require.Same(t, &prompt, <-granted)
		prompt.Close()
		require.Same(t, &slow, <-granted)
	})
}
