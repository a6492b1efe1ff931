package transport

import (
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/seeds"
)

// TestNoMissedWakeups runs random clients to look for missed wake-ups, such as a call that waits for memory while
// memory is free. All calls must end, whether or not the client reads.
func TestNoMissedWakeups(t *testing.T) {
	waited := map[string]bool{}
	first := seeds.First()
	waits := []string{"to start", "to upload", "to send"}
	unseen := func(wait string) bool { return !waited[wait] } // Run extra seeds until every kind of wait has occurred.
	for seed := first; seed < first+8 || (seed < first+100 && slices.ContainsFunc(waits, unseen)); seed++ {
		t.Run(fmt.Sprint("PEBBLEDASH_SEED=", seed), func(t *testing.T) { actAtRandom(t, seed, waited) })
	}
	for _, wait := range waits {
		require.True(t, waited[wait], "no call has waited %s", wait)
	}
}

func actAtRandom(t *testing.T, seed uint64, waited map[string]bool) {
	t.Helper()
	rng := rand.New(rand.NewPCG(seed, 0))
	w := newWindowClient(t, zeroAnswerConfig(runtime.Gosched))
	upload := zeroAnswerRequest(askWrite, 1, headWindow)
	ids := w.startCalls(1, askRead, 0)
	want := map[uint32]int{1: messagePrefix}
	some := func() []uint32 {
		from := rng.IntN(len(ids))
		return ids[from:min(len(ids), from+rng.IntN(20))]
	}
	for range 100 {
		switch rng.IntN(12) {
		case 0:
			w.cancel(some()...)
		case 1:
			w.expire(some()...)
		case 2:
			w.advanceSeconds(rng.IntN(7))
		case 3:
			w.setWindows([]uint32{0, 100, defaultWindow}[rng.IntN(3)])
		case 4:
			for _, id := range some() {
				w.send(appendWindowUpdate(nil, id, 1+rng.IntN(mib)))
			}
		case 5:
			for range rng.IntN(maxUploads) {
				w.upload(upload[:100])
			}
			ids = append(ids, w.upload(upload[:headWindow]))
		case 6:
			w.settle()
		default:
			kind := []byte{askRead, askWrite, askLong, askStream}[rng.IntN(4)]
			size := []int{1, 30_000, 200_000, 8 * mib}[rng.IntN(4)]
			for _, id := range w.startCalls(1+rng.IntN(12), kind, size) {
				ids = append(ids, id)
				want[id] = messagePrefix + size + map[byte]int{askLong: size, askStream: messagePrefix + size}[kind]
			}
		}
		requireInvariants(t, w.conn, waited)
	}
	if seed%4 == 0 {
		w.setWindows(1 << 30)
	}
	for seconds := 0; len(w.conn.callsNow()) > 0; seconds++ {
		require.Less(t, seconds, 1000, "some calls never ended")
		w.advanceSeconds(1)
		for id, s := range w.conn.callsNow() {
			if seconds > 100 && holdsUnderLock(w.conn, func() bool { return s.incoming != nil && s.running }) {
				w.cancel(id) // A stream may stay paused forever, so cancel it.
			}
		}
		requireInvariants(t, w.conn, waited)
	}
	w.settle()
	for _, id := range ids {
		if got := w.stateOf(id); got.end == endOK {
			require.Equal(t, want[id], got.bytes, "stream %d", id)
		}
	}
}

// requireInvariants checks the connection's counters, and that each waiting call has a reason to wait. It records
// these reasons in waitKinds.
func requireInvariants(t *testing.T, c *conn, waitKinds map[string]bool) {
	t.Helper()
	c.mu.Lock()
	defer c.mu.Unlock()
	require.NoError(t, c.err)
	var queued, held, coming, lined int
	charged := map[*budget]int{}
	waiting := map[*budget]int{}
	for id, s := range c.calls {
		queued += s.queued
		held += int(s.heldBytes)
		if s.queued > 0 || s.running {
			charged[s.budget] += int(s.charge)
		}
		if s.hasUploadSlot {
			coming++
		}
		switch {
		case s.budgetElem != nil:
			waiting[s.budget]++
			waitKinds["to start"] = true
		case s.uploadElem != nil:
			waitKinds["to upload"] = true
		case s.activeElem != nil:
			lined++
			require.Same(t, s, s.activeElem.Value)
		case s.queued > 0 && s.sendWindow <= 0:
			waitKinds["to send"] = true
		case s.queued > 0, s.requestComplete && !s.running:
			t.Fatalf("stream %d is waiting without a cause", id)
		}
	}
	require.Equal(t, []int{queued, held, coming, lined}, []int{c.queued, c.incompleteBytes, c.uploads.active, c.activeCalls.Len()})
	require.True(t, c.uploads.waiting.Len() == 0 || coming == maxUploads, "an upload waits while a turn is free")
	require.True(t, lined == 0 || c.sendWindow <= 0 || c.writing || c.out != nil, "calls are in line, but nothing is being sent")
	b := &c.budget
	require.Equal(t, []int{charged[b], waiting[b]}, []int{b.bytes, b.waiting.Len()})
	require.True(t, waiting[b] == 0 || b.full(), "a call waits while there is room")
}
