package memory

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// flood takes requests of 1 MiB for the flows in turn, until all are refused.
func flood(b *Budget, flows ...uint64) (all []*Request) {
	for hasTaken := true; hasTaken; {
		hasTaken = false
		for _, flow := range flows {
			if r := new(Request); r.Take(b, flow, mib) {
				all = append(all, r)
				hasTaken = true
			}
		}
	}
	return all
}

func TestStormsLeaveRoomForRequests(t *testing.T) {
	const quiet = 0
	for _, storms := range [][]uint64{{1}, {1, 2}, {1, 2, 3, 4, 5}} {
		b := NewBudget(64 * mib)
		all := flood(b, storms...)
		require.GreaterOrEqual(t, len(all), 56, "nothing is refused while much is free")
		var secret Request
		require.True(t, secret.Take(b, quiet, mib))
		secret.Release()
		secret.Release()
		for _, r := range all {
			r.Release()
		}
		require.Zero(t, b.UsedBytes())
		require.Empty(t, b.requests.flowBytes)
	}
}

// Each storm takes all that it can before the next one comes.
func TestSuccessiveStormsLeaveRoomForShortRequests(t *testing.T) {
	b := NewBudget(64 * mib)
	for _, take := range []func(*Request, *Budget, uint64, int) bool{(*Request).TakeUpload, (*Request).Take} {
		var complete Request
		require.True(t, complete.Take(b, 0, 8*mib), "uploads take nothing from complete requests")
		complete.Release()
		for flow := range uint64(20) {
			for bytes := mib; bytes > 0; bytes /= 16 {
				for take(new(Request), b, 1+flow, bytes) {
					require.Less(t, b.UsedBytes(), 2*b.TotalBytes())
				}
			}
		}
		require.True(t, take(new(Request), b, 0, 200_000))
	}
}

func TestAnswersLeaveRoomForLightRequests(t *testing.T) {
	b := NewBudget(64 * mib)
	open(b).Force(32 * mib)
	require.Len(t, flood(b, 1), 2)
}

func TestCrowdsLeaveRoomForLightFlows(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const (
			crowd = 1
			quiet = 2
		)
		b := NewBudget(64 * mib)
		watch := func(flow uint64) *Claim {
			c := new(Claim)
			c.OpenWatch(b, nil, 1, 2*mib)
			c.SetFlow(flow)
			return c
		}
		for range 40 {
			list := open(b)
			list.SetFlow(crowd)
			go func() { _ = list.Wait(t.Context(), mib) }()
		}
		synctest.Wait()
		require.Equal(t, 8, b.NumWaiting())
		require.ErrorIs(t, watch(crowd).Need(mib), ErrShort)

		first := watch(quiet)
		require.NoError(t, first.Need(2*mib))
		go func() { assert.NoError(t, watch(quiet).Wait(t.Context(), mib)) }()
		synctest.Wait()
		require.Equal(t, 9, b.NumWaiting())
		first.Close()
		require.Equal(t, 8, b.NumWaiting())

		for flow := range uint64(100) {
			_ = watch(quiet + flow).Need(mib)
		}
		require.LessOrEqual(t, b.UsedBytes(), (64+16)*mib)
	})
}

func TestPressureLetsOnlySmallWorkStart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := NewBudget(64 * mib)
		b.SetPressure(PressureHigh)
		require.Len(t, flood(b, 1), 4)
		require.NoError(t, open(b).Need(mib))
		require.NoError(t, open(b).Expect(7*mib), "a pressure that lasts must not stop all large answers")
		large := open(b)
		require.ErrorIs(t, large.Expect(2*mib), ErrShort)
		go func() { assert.NoError(t, large.Wait(t.Context(), large.MissingBytes())) }()

		b.SetPressure(PressureCritical)
		require.Empty(t, flood(b, 1))
		require.True(t, new(Request).Take(b, 2, mib/4))
		synctest.Wait()
		require.Equal(t, 1, b.NumWaiting())

		b.SetPressure(PressureSome)
		require.Zero(t, b.NumWaiting())
	})
}

func TestUsagePressure(t *testing.T) {
	for _, c := range []struct {
		limitMiB, residentMiB, liveMiB int64
		isHeapFull                     bool
		want                           Pressure
	}{
		{512, 400, 200, false, PressureNone},
		{512, 250, 240, true, PressureNone},
		{512, 400, 300, false, PressureSome},
		{512, 400, 300, true, PressureHigh},
		{512, 400, 380, false, PressureHigh},
		{512, 440, 100, false, PressureHigh},
		{512, 460, 100, false, PressureCritical},
		{16384, 14500, 13000, false, PressureSome},
		{16384, 15600, 13000, false, PressureCritical},
	} {
		u := Usage{ResidentBytes: c.residentMiB * mib, LiveBytes: c.liveMiB * mib, IsHeapFull: c.isHeapFull}
		require.Equal(t, c.want, u.Pressure(c.limitMiB*mib), "%+v", c)
	}
	require.Equal(t, time.Second, Usage{ResidentBytes: 100 * mib}.Interval(4096*mib))
	require.Equal(t, minInterval, Usage{ResidentBytes: 500 * mib}.Interval(512*mib))
}

// A group's loop ends thousands of requests at once. It would stand still if each of them tried a whole crowd of claims.
func TestEndingRequestsLeaveACrowdToATimer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const numClaims = 2000
		b := NewBudget(128 * mib)
		var requests []*Request
		for r := new(Request); r.Take(b, 1, FreeBytes); r = new(Request) {
			requests = append(requests, r)
		}
		var granted atomic.Int64
		for range numClaims {
			go func() {
				if open(b).Wait(t.Context(), 32*mib) == nil {
					granted.Add(1)
				}
			}()
		}
		synctest.Wait()
		require.Equal(t, numClaims, b.NumWaiting())
		// One request stays, as in a busy member.
		for _, r := range requests[1:] {
			r.Release()
		}
		require.Equal(t, numClaims, b.NumWaiting())
		synctest.Sleep(crowdDelay)
		require.EqualValues(t, 1, granted.Load())
	})
}
