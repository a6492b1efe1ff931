package group

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

// TestPacerMeasuresWithoutItsOwnQueue checks that the rest of a queue is not taken for the delay without load.
func TestPacerMeasuresWithoutItsOwnQueue(t *testing.T) {
	p := NewPacer(clock.Real{})
	now := time.Unix(0, 0)
	// send passes two entries, each behind the given bytes. Both begin before the first one ends.
	send := func(bytesAhead int, delay time.Duration) (isHeavy bool) {
		both := make([]flight, 2)
		for i := range both {
			both[i] = flight{began: now, bytes: 16 << 10, bytesAhead: bytesAhead}
			p.begin(&both[i], nil)
		}
		now = now.Add(delay)
		for _, f := range both {
			p.end(f, now)
		}
		return both[0].isHeavy
	}

	require.True(t, send(256<<10, 300*time.Millisecond))
	require.True(t, p.isMeasuring)

	require.False(t, send(48<<10, 40*time.Millisecond), "the load is light only for the delay of the full queue")
	require.Zero(t, p.baseDelay)
	require.True(t, p.isMeasuring)

	send(0, 7*time.Millisecond)
	require.InDelta(t, 5*time.Millisecond, p.baseDelay, float64(2*time.Millisecond))
	require.False(t, p.isMeasuring)
}

// TestPacerTakesNoLoadedDelayForTheBase sends single requests to a disk on which each takes 400 ms.
func TestPacerTakesNoLoadedDelayForTheBase(t *testing.T) {
	const delay = 400 * time.Millisecond
	for _, c := range []struct {
		name      string
		bytes     int
		isWriting bool
		want      time.Duration
	}{
		{"slow syncs", 0, false, delay},
		{"a flush", 0, true, maxLoadedBaseDelay},
		{"large requests", 1_000_000, false, delay - 100*time.Millisecond},
		{"huge requests", 10_000_000, false, delay / 2},
	} {
		p := NewPacer(clock.Real{})
		p.SetOwnDebt(func(time.Time) Debt { return Debt{MaxBytes: 1 << 30, IsWriting: c.isWriting} })
		now := time.Unix(0, 0)
		for range 10 {
			require.Nil(t, p.roomOfFlows(nil, now))
			f := flight{began: now, bytes: c.bytes}
			p.begin(&f, nil)
			now = now.Add(delay)
			p.end(f, now)
		}
		require.Equal(t, c.want, p.baseDelay, c.name)
	}
}

func TestDebtOfOtherVoters(t *testing.T) {
	const maxBytes = 16 << 20
	clk := clock.NewManual(time.Unix(0, 0))
	p := NewPacer(clk)
	p.SetOwnDebt(func(time.Time) Debt { return Debt{MaxBytes: maxBytes} })
	large := &Proposal{size: 1 << 20}
	passes := func(next *Proposal) bool {
		roomOf := p.roomOfFlows(nil, clk.Now())
		if roomOf == nil {
			return true
		}
		bytes, _ := roomOf(next)
		return bytes > 0
	}
	p.SetVoters([]uint64{2}, 0)
	p.ReportDebt(2, Debt{Bytes: 100 * maxBytes, MaxBytes: maxBytes})
	require.False(t, passes(large))
	require.True(t, passes(&Proposal{size: 200_000}))
	p.SetVoters([]uint64{3}, 0)
	require.True(t, passes(large), "an unreachable voter holds nothing back")

	p.debts.waiting = nil
	p.ReportDebt(3, Debt{MaxBytes: maxBytes, Lag: ignoredLag})
	require.True(t, passes(large))
	p.ReportDebt(3, Debt{MaxBytes: maxBytes, Lag: 2 * maxLag})
	require.False(t, passes(large))
	clk.Advance(reportLifetime)
	require.True(t, passes(large))
}
