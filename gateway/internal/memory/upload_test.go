package memory

import (
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
)

const testHeadBytes = 64 << 10

// begin starts an upload of 1 MiB. admitted gets it when it may arrive.
func begin(t *testing.T, b *Budget, sender, flow uint64, admitted chan<- *Upload) {
	t.Helper()
	u := new(Upload)
	isAdmitted, err := u.Begin(b, sender, flow, mib, testHeadBytes, func() { admitted <- u })
	require.NoError(t, err)
	if isAdmitted {
		admitted <- u
	}
}

// No upload of a burst is refused, whatever the pressure becomes. Other resources and short writes pass the burst.
func TestBurstOfUploads(t *testing.T) {
	const (
		n     = 500
		burst = 1
		quiet = 2
	)
	for _, numSenders := range []uint64{1, 3, n} {
		synctest.Test(t, func(t *testing.T) {
			b := NewBudget(64 * mib)
			admitted := make(chan *Upload, n)
			for i := range uint64(n) {
				begin(t, b, i%numSenders, burst, admitted)
			}
			var stored []*Request
			for i := range n {
				for synctest.Wait(); len(admitted) > 0; synctest.Wait() {
					r := new(Request)
					require.True(t, (<-admitted).Complete(r, burst, mib+100))
					stored = append(stored, r)
					if i == n/2 {
						b.SetPressure(PressureHigh)
					}
				}
				require.LessOrEqual(t, b.requests.bytes, b.TotalBytes()*7/8)
				if i == 0 {
					var short, other Request
					require.True(t, short.Take(b, burst, testHeadBytes))
					short.Release()
					begin(t, b, 0, quiet, admitted)
					require.Len(t, admitted, 1)
					require.True(t, (<-admitted).Complete(&other, quiet, mib))
					other.Release()
				}
				require.Greater(t, len(stored), i, "the uploads wait for each other")
				stored[i].Release()
			}
			require.Zero(t, b.UsedBytes())
			require.Zero(t, b.NumWaiting())
		})
	}
}

// A sender cannot block a resource by naming it in uploads that never end, nor escape its share by naming another.
func TestUploadsThatLie(t *testing.T) {
	b := NewBudget(64 * mib)
	admitted := make(chan *Upload, 200)
	for range 100 {
		begin(t, b, 1, 1, admitted)
	}
	before := len(admitted)
	begin(t, b, 2, 1, admitted)
	require.Len(t, admitted, before+1)

	flood(b, 2)
	require.False(t, (<-admitted).Complete(new(Request), 2, mib))
	require.True(t, (<-admitted).Complete(new(Request), 1, mib))
}

// A large budget admits no more of a burst than the queues for seats can take.
func TestBurstInLargeBudget(t *testing.T) {
	for _, numSenders := range []uint64{1, 10} {
		b := NewBudget(1024 * mib)
		admitted := make(chan *Upload, 500)
		for i := range uint64(500) {
			begin(t, b, i%numSenders, 1, admitted)
		}
		require.Len(t, admitted, maxTurnBytes/mib)
	}
}
