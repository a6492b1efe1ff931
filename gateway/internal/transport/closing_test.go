package transport

import (
	"io"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

// TestLastAnswerArrives checks that a graceful stop does not lose the last answer. The client reads the answer late,
// and keeps sending in the meantime.
func TestLastAnswerArrives(t *testing.T) { testLastAnswer(t, true) }

// TestGracefulStopWithUnreadAnswer checks that GracefulStop returns if a client leaves its last answer unread.
func TestGracefulStopWithUnreadAnswer(t *testing.T) { testLastAnswer(t, false) }

func testLastAnswer(t *testing.T, read bool) {
	t.Helper()
	clk := clock.NewManual(now())
	srv, _, address := serve(t, Config{Codec: poisonCodec{defaultCodec()}, KeepaliveMinTime: 1, Clock: clk})
	clk.WaitForTimers(1)
	nc, err := net.Dial("tcp", address)
	require.NoError(t, err)
	t.Cleanup(func() { _ = nc.Close() })
	require.NoError(t, nc.(*net.TCPConn).SetReadBuffer(16<<10))
	r := newRaw(t, nc, true)
	_, err = r.write(append(appendFrame(nil, 6, frameSettings, 0, 0), appendSetting(nil, settingInitialWindow, maxWindow)...),
		appendWindowUpdate(nil, 0, maxWindow-defaultWindow))
	require.NoError(t, err)
	b, id := r.call("large")
	_, err = r.write(b)
	require.NoError(t, err)
	c := connsOf(srv)[0]
	require.Eventually(t, func() bool {
		c.mu.Lock()
		defer c.mu.Unlock()
		return c.closing.last == id && len(c.calls) == 0 && !c.writing && c.out == nil
	}, testTimeout, pollInterval, "the answer was not written to the socket")
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		srv.GracefulStop()
	}()
	reached := func(step closingStep) func() bool {
		return func() bool {
			c.mu.Lock()
			defer c.mu.Unlock()
			return c.closing.step == step
		}
	}
	require.Eventually(t, reached(stepAnnounced), testTimeout, pollInterval)
	_, err = r.write(appendPing(nil, flagAck, []byte(closingPing)))
	require.NoError(t, err)
	require.Eventually(t, reached(stepEmpty), testTimeout, pollInterval)
	for i := range uint32(5) { // Send frames that the server would normally answer.
		advance(srv, clk)
		setting := appendSetting(nil, settingInitialWindow, maxWindow-i-1)
		_, _ = r.write(appendPing(nil, 0, make([]byte, 8)), appendFrame(nil, len(setting), frameSettings, 0, 0), setting)
		require.Eventually(t, func() bool {
			c.mu.Lock()
			defer c.mu.Unlock()
			return c.initialWindow == int64(maxWindow-i-1) || c.err != nil
		}, testTimeout, pollInterval)
	}
	require.Positive(t, c.backlog.bytes(), "the socket's send queue must not be empty")
	for range srv.inTicks(srv.cfg.WriteTimeout) / 2 {
		advance(srv, clk)
	}
	if !read {
		require.Len(t, connsOf(srv), 1)
		require.Eventually(t, func() bool {
			clk.Advance(srv.tickLength)
			return len(connsOf(srv)) == 0
		}, testTimeout, pollInterval)
		require.Less(t, srv.ticks.Load(), srv.inTicks(srv.cfg.KeepaliveInterval), "the connection was closed only by the keepalive")
		<-stopped
		return
	}
	_ = nc.SetReadDeadline(now().Add(20 * time.Second))
	all, err := io.ReadAll(nc)
	require.NoError(t, err)
	require.Greater(t, len(all), poisonAnswerBytes)
	require.NoError(t, nc.Close())
	<-stopped
}

// TestGracefulStopWithIdleClient checks that GracefulStop returns if an idle client keeps its connection open.
func TestGracefulStopWithIdleClient(t *testing.T) {
	clk := clock.NewManual(now())
	srv, _ := run(t, Config{Clock: clk})
	clk.WaitForTimers(1)
	dialRaw(t, srv, true)
	c := connsOf(srv)[0]
	awaitWritten(t, c)
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		srv.GracefulStop()
	}()
	for stays := true; stays; {
		advance(srv, clk)
		c.mu.Lock()
		stays = c.closing.step != stepEmpty
		c.mu.Unlock()
	}
	require.Eventually(t, func() bool {
		clk.Advance(srv.tickLength)
		return len(connsOf(srv)) == 0
	}, testTimeout, pollInterval)
	<-stopped
}

// TestCallBeforeGoAwayAck checks that a call is answered if the client sent it before acknowledging the
// server's GOAWAY.
func TestCallBeforeGoAwayAck(t *testing.T) {
	srv, _ := run(t, Config{})
	r := dialRaw(t, srv, true)
	_ = r.SetDeadline(now().Add(10 * time.Second))
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		srv.GracefulStop()
	}()
	kind, _, _ := r.next()
	require.Equal(t, frameGoAway, kind)
	kind, _, heard := r.next()
	require.Equal(t, framePing, kind)
	b, id := r.call("hello")
	_, err := r.write(b, appendPing(nil, flagAck, heard))
	require.NoError(t, err)
	for stream := uint32(0); stream != id; {
		kind, stream, _ = r.next()
		require.NotEqual(t, byte(0xff), kind, "the call was not answered")
	}
	_, _ = io.Copy(io.Discard, r)
	<-stopped
}
