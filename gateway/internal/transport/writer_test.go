package transport

import (
	"context"
	"runtime"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

// TestReaderDoesNotBlockOnQueuedOutput checks that the goroutine that reads a connection does not get stuck writing
// output that other goroutines have queued. If it got stuck, the server would read nothing from the connection while
// sending a large list over TLS.
func TestReaderDoesNotBlockOnQueuedOutput(t *testing.T) {
	const large = 8 << 20
	begin := make(chan struct{})
	desc := grpc.ServiceDesc{ServiceName: "test.Source", HandlerType: (*any)(nil), Streams: []grpc.StreamDesc{{
		StreamName: "List", ServerStreams: true,
		Handler: func(_ any, s grpc.ServerStream) error {
			<-begin
			return s.SendMsg(wrapperspb.Bytes(make([]byte, large)))
		},
	}}}
	srv := New(Config{})
	srv.RegisterService(&desc, nil)
	srv.RegisterService(&echoDesc, &echo{})
	l := listen(t)
	serveOn(t, srv, l)
	r := dialRaw(t, srv, true)
	_ = r.SetDeadline(now().Add(10 * time.Second))
	_, err := r.write(append(appendFrame(nil, 6, frameSettings, 0, 0), appendSetting(nil, settingInitialWindow, maxWindow)...))
	require.NoError(t, err)
	kind, _, _ := r.next()
	require.Equal(t, frameSettings, kind)
	b, id := r.request("/test.Source/List", 0)
	_, err = r.write(b, data(id, flagEndStream, message("")), appendWindowUpdate(nil, 0, maxWindow-defaultWindow))
	require.NoError(t, err)

	// Send SETTINGS, but do not read the server's ack. The server is then still writing the ack when the
	// handler sends the list.
	c := connsOf(srv)[0]
	_, err = r.write(appendFrame(nil, 0, frameSettings, 0, 0))
	require.NoError(t, err)
	require.Eventually(t, func() bool {
		c.mu.Lock()
		defer c.mu.Unlock()
		return c.writing && len(c.calls) == 1
	}, testTimeout, pollInterval)
	close(begin)
	require.Eventually(t, func() bool { return c.queuedNow() > large/2 }, testTimeout, pollInterval)
	for taken := 0; taken < large/4; {
		kind, _, b := r.next()
		require.NotEqual(t, byte(0xff), kind)
		taken += len(b)
	}
	for range 10 {
		b, _ := r.call("hello")
		_, err := r.write(b)
		require.NoError(t, err, "the server has stopped reading")
	}
}

// TestStalledClientCanCancel checks that a client can cancel a call and start another while the server is blocked
// writing to that client.
func TestStalledClientCanCancel(t *testing.T) {
	srv, e := run(t, Config{})
	r := dialRaw(t, srv, true)
	_ = r.SetDeadline(now().Add(10 * time.Second))
	b, id := r.call(askWait)
	// The client never reads the ack of these SETTINGS.
	_, err := r.write(appendFrame(nil, 0, frameSettings, 0, 0), b)
	require.NoError(t, err)
	<-e.entered
	_, err = r.write(appendReset(nil, id, codeCancel))
	require.NoError(t, err, "the server has stopped reading")
	require.ErrorIs(t, <-e.waitEnded, context.Canceled)
	b, _ = r.call(askWait)
	_, err = r.write(b)
	require.NoError(t, err, "the server has stopped reading")
	<-e.entered
	c := connsOf(srv)[0]
	c.mu.Lock()
	defer c.mu.Unlock()
	require.True(t, c.writing, "the write must still be blocked")
}

// TestContextEndsWithUnreadAnswer checks that a call's context ends when its handler returns, even if the client
// does not read the answer.
func TestContextEndsWithUnreadAnswer(t *testing.T) {
	ended := make(chan (<-chan struct{}))
	goOn := make(chan struct{})
	srv, _ := run(t, Config{
		Unary: func(ctx context.Context, r any, _ *grpc.UnaryServerInfo, _ grpc.UnaryHandler) (any, error) {
			ended <- ctx.Done()
			<-goOn
			return r, nil
		},
		Stream: func(_ any, s grpc.ServerStream, _ *grpc.StreamServerInfo, _ grpc.StreamHandler) error {
			ended <- s.Context().Done()
			<-goOn
			return nil
		},
	})
	for _, path := range []string{pathUnary, pathStream} {
		r := dialRaw(t, srv, true)
		b, id := r.request(path, 0)
		_, err := r.write(b, data(id, flagEndStream, message("hello")))
		require.NoError(t, err)
		done := <-ended
		_, err = r.write(appendFrame(nil, 0, frameSettings, flagAck, 0)) // After this write, the server's reader is waiting for more input.
		require.NoError(t, err)
		goOn <- struct{}{}
		select {
		case <-done:
		case <-clock.Real{}.After(10 * time.Second):
			t.Errorf("%s: the context did not end with the handler", path)
		}
	}
}

// TestWriteAfterIdleIsNotStalled queues output on a long-idle connection. The connection must not look stalled before
// the writer has started.
func TestWriteAfterIdleIsNotStalled(t *testing.T) {
	clk := clock.NewManual(now())
	srv, _ := run(t, Config{Clock: clk})
	clk.WaitForTimers(1)
	r := dialRaw(t, srv, false)
	awaitWritten(t, connsOf(srv)[0])
	advanceTicks(srv, clk, int(2*srv.inTicks(srv.cfg.WriteTimeout)))
	c := connsOf(srv)[0]
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1)) // With one processor, the writer cannot run until this goroutine blocks.
	c.mu.Lock()
	out := c.outLocked()
	for out.len() <= minMaxFrame {
		out.b = appendPing(out.b, flagAck, make([]byte, 8))
	}
	c.mu.Unlock()
	c.flush()
	c.tick(srv.ticks.Load())
	for range 2 {
		// Check twice that the connection is open, because the server closes stalled connections asynchronously.
		b, id := r.call("hello")
		_, err := r.write(b)
		require.NoError(t, err, "the connection was closed")
		require.Eventually(t, func() bool {
			c.mu.Lock()
			defer c.mu.Unlock()
			return c.closing.last == id
		}, testTimeout, pollInterval, "the connection was closed")
	}
}
