package group

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

func TestLeastAllowance(t *testing.T) {
	disk := func(allowance, limit int64) Debt { return Debt{Allowance: allowance, DiskLimit: limit} }
	lagging := disk(5, 100)
	lagging.Lag = ignoredLag
	for _, c := range []struct {
		name     string
		own      Debt
		others   []Debt
		numSpare int
		want     int64
	}{
		{"no limits", Debt{}, []Debt{{}, {}}, 1, 0},
		{"the sequencer's disk", disk(90, 100), []Debt{{}, {}}, 1, 90},
		{"a slow spare voter", Debt{}, []Debt{disk(90, 100), {}}, 1, 0},
		{"the same when it is needed", Debt{}, []Debt{disk(90, 100)}, 0, 90},
		{"two slow followers", Debt{}, []Debt{disk(45, 50), disk(90, 100)}, 1, 90},
		{"equal disks, of which two probe", disk(125, 100), []Debt{disk(125, 100), disk(70, 95)}, 1, 70},
		{"a voter that lags takes the spare place", disk(90, 100), []Debt{lagging, disk(45, 50)}, 1, 45},
	} {
		d := debts{numSpare: c.numSpare}
		for _, other := range c.others {
			d.reports = append(d.reports, report{Debt: other})
		}
		require.Equal(t, c.want, d.leastAllowance(c.own), c.name)
	}
}

// A storm gets the allowance that a light flow leaves. Without a light flow it gets the whole disk.
func TestAllowanceHoldsOnlyHeavyFlows(t *testing.T) {
	const allowance = 5_000_000
	clk := clock.NewManual(time.Unix(1000, 0))
	p := NewPacer(clk)
	p.SetOwnDebt(func(time.Time) Debt { return Debt{MaxBytes: 1 << 30, Allowance: allowance, DiskLimit: allowance} })
	g := new(Group)
	send := func(next *Proposal) bool {
		if roomOf := p.roomOfFlows(g, clk.Now()); roomOf != nil {
			if bytes, wait := roomOf(next); bytes <= 0 {
				require.Positive(t, wait)
				return false
			}
		}
		p.begin(&flight{}, []*Proposal{next})
		p.spend(next.size)
		return true
	}
	// run offers 100 MB a second, and returns the rate that has passed.
	run := func(seconds int, hasLight bool) (bytesPerSecond int) {
		for i := range seconds * 1000 {
			clk.Advance(time.Millisecond)
			if send(&Proposal{Flow: Flow{Resource: 1}, size: 100_000}) {
				bytesPerSecond += 100_000 / seconds
			}
			if hasLight && i%100 == 0 {
				require.True(t, send(&Proposal{Flow: Flow{Resource: 2}, size: 500}))
			}
		}
		return bytesPerSecond
	}
	run(1, true)
	require.InEpsilon(t, allowance, run(20, true), 0.06)
	require.True(t, p.NeedsHeadroom())

	run(20, false)
	require.Equal(t, 100_000_000, run(1, false))
	require.False(t, p.NeedsHeadroom())

	require.Less(t, run(1, true), 4*allowance)
	require.InEpsilon(t, allowance, run(5, true), 0.06)
}
