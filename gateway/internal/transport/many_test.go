package transport

import (
	"net"
	"runtime"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

// tryCall makes a call on r, and reports whether it was answered.
func (r *raw) tryCall(t *testing.T) bool {
	t.Helper()
	b, id := r.call("hello")
	if _, err := r.write(b); err != nil {
		return false
	}
	_ = r.SetReadDeadline(now().Add(10 * time.Second))
	for {
		switch kind, stream, _ := r.next(); {
		case kind == 0xff || kind == frameGoAway:
			return false
		case stream == id:
			return kind == frameHeaders
		}
	}
}

// TestManyCallsCanceled checks that a client may cancel all its calls at once, even if their answers are
// already in flight.
func TestManyCallsCanceled(t *testing.T) {
	for _, ask := range []string{askWait, "answered"} {
		t.Run(ask, func(t *testing.T) { cancelManyCalls(t, ask) })
	}
}

func cancelManyCalls(t *testing.T, ask string) {
	t.Helper()
	srv, e, address := serve(t, Config{})
	const calls = 2*maxIdleFrames + 10
	e.entered = make(chan struct{}, calls)
	e.waitEnded = make(chan error, calls)
	nc, err := net.Dial("tcp", address)
	require.NoError(t, err)
	t.Cleanup(func() { _ = nc.Close() })
	r := newRaw(t, nc, true)
	var resets []byte
	for range calls {
		b, id := r.call(ask)
		_, err := r.write(b)
		require.NoError(t, err)
		resets = appendReset(resets, id, codeCancel)
	}
	if ask == askWait {
		require.Eventually(t, func() bool { return len(connsOf(srv)[0].callsNow()) == calls }, testTimeout, pollInterval)
	}
	_, err = r.write(resets)
	require.NoError(t, err)
	require.True(t, r.tryCall(t))
}

// TestIdleFramesOverTime checks that occasional SETTINGS frames do not end the connection, even if the client makes no
// calls.
func TestIdleFramesOverTime(t *testing.T) {
	clk := clock.NewManual(now())
	srv, _ := run(t, Config{Clock: clk})
	clk.WaitForTimers(1)
	r := dialRaw(t, srv, false)
	c := connsOf(srv)[0]
	for range 5 {
		for range maxIdleFrames / 2 {
			_, err := r.write(appendFrame(nil, 0, frameSettings, 0, 0))
			require.NoError(t, err)
		}
		// The connection is unbuffered, so this write waits until the server has handled the earlier frames.
		_, err := r.write(appendFrame(nil, 0, frameSettings, flagAck, 0))
		require.NoError(t, err)
		require.Eventually(t, func() bool {
			c.mu.Lock()
			defer c.mu.Unlock()
			return !c.writing && c.out == nil
		}, testTimeout, pollInterval, "the server's output was not written")
		for range 100 {
			advance(srv, clk)
		}
	}
}

// advance advances the clock by one tick, and waits until the server has counted it.
func advance(srv *Server, clk *clock.Manual) {
	before := srv.ticks.Load()
	for clk.Advance(srv.tickLength); srv.ticks.Load() == before; {
		runtime.Gosched()
	}
}

// TestSettingsOfManyCalls sends SETTINGS frames that each change the initial window many times. The server must handle
// them cheaply, even with many open calls.
func TestSettingsOfManyCalls(t *testing.T) {
	srv, _ := run(t, Config{})
	r := dialRaw(t, srv, false)
	for range 10_000 {
		b, _ := r.request(pathUnary, 0)
		_, err := r.write(b)
		require.NoError(t, err)
	}
	var settings []byte
	for i := range minMaxFrame / 6 {
		settings = appendSetting(settings, settingInitialWindow, uint32(defaultWindow+i%2))
	}
	_ = r.SetDeadline(now().Add(10 * time.Second))
	for range 200 {
		_, err := r.write(appendFrame(nil, len(settings), frameSettings, 0, 0), settings)
		require.NoError(t, err)
	}
	requireServed(t, srv)
}
