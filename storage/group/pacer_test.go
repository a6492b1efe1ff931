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
	require.Equal(t, 7*time.Millisecond, p.baseDelay)
	require.False(t, p.isMeasuring)
}
