package transport

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/gateway/internal/memory"
)

func TestShedEndsTheLargestCalls(t *testing.T) {
	w := newWindowClient(t, zeroAnswerConfig(func() {}))
	small := w.startCalls(3, askRead, mib)
	large := w.startCalls(2, askRead, 4*mib)
	w.settle()
	w.conn.server.Shed(5 * mib)
	require.Equal(t, map[string]int{"INTERNAL_ERROR": 2}, w.awaitEnds(large...))
	w.setWindows(maxWindow)
	w.requireOK(small...)
}

// A client may repeat a call that has not begun.
func TestShedRefusesIncompleteRequests(t *testing.T) {
	w := newWindowClient(t, zeroAnswerConfig(func() {}))
	id := w.upload(zeroAnswerRequest(askWrite, 1, mib)[:streamWindow])
	w.settle()
	w.conn.server.Shed(1)
	require.Equal(t, map[string]int{"REFUSED_STREAM": 1}, w.awaitEnds(id))
}

// A connection with many streams gets no further one, and can lose them.
func TestStreamsUnderPressure(t *testing.T) {
	budget := memory.NewBudget(64 * mib)
	w := newWindowClient(t, claimingConfig(budget))
	ids := w.startCalls(maxStreamsUnderPressure, askStream, defaultWindow)
	w.settle()
	budget.SetPressure(memory.PressureHigh)
	require.Equal(t, map[string]int{"REFUSED_STREAM": 1}, w.awaitEnds(w.startCalls(1, askStream, 10)...))
	w.requireOK(w.startCalls(1, askWrite, 10)...)
	w.conn.server.Shed(64 * mib)
	require.Equal(t, map[string]int{"INTERNAL_ERROR": len(ids)}, w.awaitEnds(ids...))
}
