package transport

import (
	"encoding/binary"
	"io"
	"maps"
	"net"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

// These tests use abusive clients. Each test checks how much of the abuse a connection accepts, and that
// other clients are served meanwhile.

// requireServed checks that the server answers a call on a new connection.
func requireServed(t *testing.T, srv *Server) {
	t.Helper()
	r := dialRaw(t, srv, true)
	b, id := r.call("hello")
	_, err := r.write(b)
	require.NoError(t, err)
	answer := make([]byte, frameHeaderLen)
	_, err = r.Read(answer)
	require.NoError(t, err)
	require.Equal(t, frameHeaders, answer[3])
	require.Equal(t, id, binary.BigEndian.Uint32(answer[5:]))
}

// TestFloods checks that a flood of cheap frames soon ends the connection.
func TestFloods(t *testing.T) {
	srv, _ := run(t, Config{})
	headers := func(id uint32, flags byte, b []byte) []byte {
		return append(appendFrame(nil, len(b), frameHeaders, flags, id), b...)
	}
	for name, c := range map[string]struct {
		most int // the most bytes that the server may accept
		next func(r *raw, i int) []byte
	}{
		"pings": {1 << 10, func(*raw, int) []byte { return appendPing(nil, 0, make([]byte, 8)) }},
		"settings": {frameHeaderLen * (maxIdleFrames + 10), func(*raw, int) []byte {
			return appendFrame(nil, 0, frameSettings, 0, 0)
		}},
		"priorities": {(frameHeaderLen + 5) * (maxIdleFrames + 10), func(*raw, int) []byte {
			return append(appendFrame(nil, 5, framePriority, 0, 1), 0, 0, 0, 3, 1)
		}},
		"unknown frames": {frameHeaderLen * (maxIdleFrames + 10), func(*raw, int) []byte {
			return appendFrame(nil, 0, 0x77, 0, 0)
		}},
		"empty data": {frameHeaderLen*(maxIdleFrames+10) + 200, func(r *raw, i int) []byte {
			if i == 0 {
				b, _ := r.request(pathStream, 0)
				return b
			}
			return data(1, 0, nil)
		}},
		"continuation": {maxHeaderBlock + 2000, func(_ *raw, i int) []byte {
			if i == 0 {
				return headers(1, 0, nil)
			}
			return append(appendFrame(nil, 1000, frameContinuation, 0, 1), make([]byte, 1000)...)
		}},
		"empty continuation": {frameHeaderLen * (maxIdleFrames + 10), func(_ *raw, i int) []byte {
			if i == 0 {
				return headers(1, 0, nil)
			}
			return appendFrame(nil, 0, frameContinuation, 0, 1)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			r := dialRaw(t, srv, false)
			taken, err := r.push(testTimeout, 10<<20, func(i int) []byte { return c.next(r, i) })
			require.Error(t, err)
			require.False(t, isBlocked(err), "the server did not close the connection")
			require.LessOrEqual(t, taken, c.most)
			requireServed(t, srv)
		})
	}
}

// TestUnreadOutputStopsInput checks that the server stops reading from a client that does not read,
// whatever kind of output is pending.
func TestUnreadOutputStopsInput(t *testing.T) {
	srv, _ := run(t, Config{KeepaliveMinTime: 1})
	for name, next := range map[string]func(r *raw) []byte{
		"pings": func(*raw) []byte { return appendPing(nil, 0, make([]byte, 8)) },
		"calls": func(r *raw) []byte {
			b, _ := r.call("x")
			return b
		},
		"calls of no method": func(r *raw) []byte {
			b, _ := r.request("/no/Method", flagEndStream)
			return b
		},
	} {
		t.Run(name, func(t *testing.T) {
			r := dialRaw(t, srv, true)
			taken, err := r.push(blockedTimeout, 64<<20, func(int) []byte { return next(r) })
			require.True(t, isBlocked(err), "%v", err)
			require.Less(t, taken, 8*maxUnsent) // The bound is loose, because a request and its answer differ in size.
			requireServed(t, srv)
		})
	}
}

// TestRapidReset checks that canceled calls count against maxOrphans as long as their handlers run.
func TestRapidReset(t *testing.T) {
	srv, e := run(t, Config{})
	// Handlers block on e.waitEnded before they return.
	e.entered = make(chan struct{}, 1<<20)
	e.waitEnded = make(chan error)
	r := dialRaw(t, srv, false)
	_, err := r.push(blockedTimeout, 64<<20, func(i int) []byte {
		if i%2 == 1 {
			return appendReset(nil, r.stream-2, codeCancel)
		}
		b, _ := r.call(askWait)
		return b
	})
	require.True(t, isBlocked(err), "%v", err)
	require.LessOrEqual(t, len(e.entered), maxOrphans+inputBytes/50)
	requireServed(t, srv)
	require.NoError(t, r.Close())
	for len(e.entered) > 0 {
		<-e.entered
		require.Error(t, <-e.waitEnded)
	}
}

// TestRefusedStreams checks that streams beyond the limit are refused.
func TestRefusedStreams(t *testing.T) {
	srv, e := run(t, Config{MaxStreams: 10})
	r := dialRaw(t, srv, false)
	c := connsOf(srv)[0]
	for range 1000 {
		b, _ := r.call(askWait)
		_, err := r.write(b)
		require.NoError(t, err)
	}
	requireServed(t, srv)
	require.Len(t, c.callsNow(), 10)
	for range 10 {
		<-e.entered
	}
	require.Empty(t, e.entered)
}

// TestHeaderBomb checks that a small header block that expands to many fields is not kept in memory.
func TestHeaderBomb(t *testing.T) {
	srv, _ := run(t, Config{})
	r := dialRaw(t, srv, false)
	c := connsOf(srv)[0]
	for range 20 {
		b, id := r.request(pathUnary, 0, strings.Repeat("n", 2*maxRecentFieldBytes), "v", "x", strings.Repeat("y", 3900))
		bomb := make([]byte, 10_000)
		for i := range bomb {
			bomb[i] = 0x80 | staticEntries + 1 // the index of "x", the newest table entry
		}
		bomb = append(b[frameHeaderLen:], bomb...)
		_, err := r.write(append(appendFrame(nil, len(bomb), frameHeaders, flagEndHeaders|flagEndStream, id), bomb...))
		require.NoError(t, err)
	}
	require.NoError(t, r.Close())
	require.Eventually(t, func() bool { return len(connsOf(srv)) == 0 }, testTimeout, pollInterval) // Once the connection is gone, c may be read without a lock.
	for _, f := range c.decoder.recent {
		require.True(t, f == nil || len(f.name)+len(f.raw) <= maxRecentFieldBytes)
	}
	require.LessOrEqual(t, len(c.decoder.fields), maxHeaderList/entryOverhead)
	requireServed(t, srv)
}

func connsOf(srv *Server) (all []*conn) {
	srv.mu.Lock()
	defer srv.mu.Unlock()
	for c := range srv.conns {
		all = append(all, c)
	}
	return all
}

// TestUnfinishedMessages checks that the memory of incomplete messages is bounded.
func TestUnfinishedMessages(t *testing.T) {
	srv, _ := run(t, Config{MaxMessageBytes: 2 << 20})
	r := dialRaw(t, srv, false)
	long := binary.BigEndian.AppendUint32([]byte{0}, 1<<20)
	part := make([]byte, minMaxFrame)
	var most int
	for range 2 * maxIncompleteBytes / headWindow {
		b, id := r.request(pathUnary, 0)
		b = append(b, data(id, 0, long)...)
		for range headWindow / minMaxFrame {
			b = append(b, data(id, 0, part)...)
		}
		_, err := r.write(b)
		require.NoError(t, err)
		for _, c := range connsOf(srv) {
			c.mu.Lock()
			most = max(most, c.incompleteBytes)
			c.mu.Unlock()
		}
	}
	require.LessOrEqual(t, most, maxIncompleteBytes+minMaxFrame)
	require.Greater(t, most, maxIncompleteBytes/2)
	requireServed(t, srv)
}

// TestUnfinishedStreamMessages checks that the incomplete messages of streaming calls also count against
// maxIncompleteBytes.
func TestUnfinishedStreamMessages(t *testing.T) {
	const size = maxIncompleteBytes / 8
	c := &conn{server: New(Config{})}
	message := binary.BigEndian.AppendUint32(make([]byte, 1, messagePrefix+size), size-messagePrefix+1)[:size]
	// begin returns a stream that has received all but the last byte of a message.
	begin := func() (*incoming, error) {
		in := &incoming{call: &Call{conn: c}, current: message}
		_, _, err := in.next(size, false)
		return in, err
	}
	var first *incoming
	for range 8 {
		var err error
		first, err = begin()
		require.ErrorIs(t, err, errNoMessage)
	}
	_, err := begin()
	require.Equal(t, codes.ResourceExhausted, status.Code(err))

	first.arrived = []byte{0, 0} // One byte ends this message, and one begins the next.
	_, whole, err := first.next(size, false)
	require.NoError(t, err)
	require.Len(t, whole, size-messagePrefix+1)
	_, _, err = first.next(size, false)
	require.ErrorIs(t, err, errNoMessage)
	require.Less(t, cap(first.current), streamWindow, "an idle stream must drop a large buffer")
	_, err = begin()
	require.ErrorIs(t, err, errNoMessage, "the finished message has made room")
}

// TestUnreadAnswersFillBudget checks that the server stops serving a client that has maxUnreadBytes of unread answers.
// Service resumes when the client opens its flow control windows.
func TestUnreadAnswersFillBudget(t *testing.T) {
	srv, _ := run(t, Config{})
	r := dialRaw(t, srv, false)
	value := strings.Repeat("v", 200_000)
	calls := 3 * maxUnreadBytes / 2 / len(value)
	for range calls {
		frames, _ := r.unaryCall(value)
		_, err := r.write(frames)
		require.NoError(t, err)
	}
	requireServed(t, srv)
	c := connsOf(srv)[0]
	if len(connsOf(srv)) > 1 && c.queuedNow() == 0 {
		c = connsOf(srv)[1]
	}
	require.Less(t, c.queuedNow(), 2*maxUnreadBytes)
	_, err := r.write(appendWindowUpdate(nil, 0, maxWindow-defaultWindow),
		append(appendFrame(nil, 6, frameSettings, 0, 0), appendSetting(nil, settingInitialWindow, maxWindow)...))
	require.NoError(t, err)
	require.Eventually(t, func() bool {
		c.mu.Lock()
		defer c.mu.Unlock()
		return len(c.calls) == 0 && c.queued == 0 && c.budget.bytes == 0
	}, testTimeout, pollInterval)
}

func (c *conn) queuedNow() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.queued
}

// TestStalledAnswers checks that a stream is reset if its answer stays unread for too long. The timeout starts when the
// answer is queued, not when the server starts.
func TestStalledAnswers(t *testing.T) {
	time := clock.NewManual(now())
	srv, _ := run(t, Config{Clock: time})
	time.WaitForTimers(1)
	elapse := func(ticks int) { advanceTicks(srv, time, ticks) }
	elapse(100)
	r := dialRaw(t, srv, true)
	frames, id := r.unaryCall(strings.Repeat("v", 2*defaultWindow))
	_, err := r.write(frames)
	require.NoError(t, err)
	for taken := 0; taken < defaultWindow; { // Read all that the window allows.
		kind, _, b := r.next()
		if kind == frameData {
			taken += len(b)
		}
	}
	awaitWritten(t, connsOf(srv)[0])
	elapse(30)
	require.Len(t, connsOf(srv)[0].callsNow(), 1)
	elapse(40)
	kind, stream, code := r.next()
	for kind == framePing {
		kind, stream, code = r.next()
	}
	require.Equal(t, frameReset, kind)
	require.Equal(t, id, stream)
	require.Equal(t, codeInternal, errorCode(binary.BigEndian.Uint32(code)))
}

// advanceTicks advances the clock by the given number of server ticks.
func advanceTicks(srv *Server, clk *clock.Manual, ticks int) {
	for range ticks {
		before := srv.ticks.Load()
		for clk.Advance(srv.tickLength); srv.ticks.Load() == before; {
			runtime.Gosched()
		}
	}
}

// TestSlowReader checks that a client that reads slowly stays connected, however long it takes, and that a
// client that stops reading is disconnected.
func TestSlowReader(t *testing.T) {
	const (
		calls = 4
		size  = 2 * maxOutput
		rate  = 2 << 10 // bytes per tick; a tick is one second
	)
	clk := clock.NewManual(now())
	srv, _ := run(t, Config{Clock: clk})
	clk.WaitForTimers(1)
	nc := dialUnix(t, srv)
	r := newRaw(t, nc, true)
	_, err := r.write(append(appendFrame(nil, 6, frameSettings, 0, 0), appendSetting(nil, settingInitialWindow, maxWindow)...),
		appendWindowUpdate(nil, 0, maxWindow-defaultWindow))
	require.NoError(t, err)
	for range calls {
		frames, _ := r.unaryCall(strings.Repeat("v", size))
		_, err = r.write(frames)
		require.NoError(t, err)
	}
	taken := 0
	for b := make([]byte, rate); taken < size; taken += len(b) {
		_, err := io.ReadFull(nc, b)
		require.NoError(t, err, "after %d bytes", taken)
		advanceTicks(srv, clk, 1)
	}
	require.Len(t, connsOf(srv), 1)
	// The client has stopped reading, but the server's timeout starts only once the socket is full again. So keep
	// advancing the clock until the connection closes.
	require.Eventually(t, func() bool {
		clk.Advance(srv.tickLength)
		return len(connsOf(srv)) == 0
	}, testTimeout, pollInterval)
	require.Less(t, srv.ticks.Load(), srv.inTicks(srv.cfg.KeepaliveInterval), "the connection was closed only by the keepalive")
}

// TestFrozenClient checks that the server disconnects a client that leaves data unread in the socket, even if
// none of the server's writes blocks.
func TestFrozenClient(t *testing.T) {
	clk := clock.NewManual(now())
	srv, _ := run(t, Config{Clock: clk})
	clk.WaitForTimers(1)
	r := newRaw(t, dialUnix(t, srv), true)
	frames, _ := r.unaryCall(strings.Repeat("v", 2*defaultWindow))
	_, err := r.write(frames)
	require.NoError(t, err)
	require.Eventually(t, func() bool {
		return slices.ContainsFunc(connsOf(srv), func(c *conn) bool {
			c.mu.Lock()
			defer c.mu.Unlock()
			return c.queued > 0 && c.flushed > defaultWindow && !c.writing
		})
	}, testTimeout, pollInterval, "the socket does not take all that the window allows")
	advanceTicks(srv, clk, 2*int(srv.inTicks(srv.cfg.WriteTimeout)))
	require.Eventually(t, func() bool { return len(connsOf(srv)) == 0 }, testTimeout, pollInterval)
}

// dialUnix connects over a Unix socket, where unread data stays in the sender's queue.
func dialUnix(t *testing.T, srv *Server) net.Conn {
	t.Helper()
	l, err := net.Listen("unix", filepath.Join(t.TempDir(), "socket"))
	require.NoError(t, err)
	serveOn(t, srv, l)
	nc, err := net.Dial("unix", l.Addr().String())
	require.NoError(t, err)
	t.Cleanup(func() { _ = nc.Close() })
	return nc
}

func (c *conn) callsNow() map[uint32]*Call {
	c.mu.Lock()
	defer c.mu.Unlock()
	return maps.Clone(c.calls)
}
