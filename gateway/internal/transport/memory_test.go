package transport

import (
	"bytes"
	"encoding/binary"
	"io"
	"net"
	"runtime"
	"testing"
	"time"
	"weak"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

// TestEmptyFrameBeforeMessage checks that a message is copied out of the read buffer even if an empty DATA
// frame precedes it.
func TestEmptyFrameBeforeMessage(t *testing.T) {
	srv := New(Config{})
	srv.RegisterService(&echoDesc, &echo{})
	srv.HandleBatch(func(calls []*Call) {
		for _, c := range calls {
			c.Serve()
		}
		if in := &calls[0].conn.in; in.buffer != nil {
			clear(in.buffer[:in.from]) // Simulate the connection's next read, which overwrites these bytes.
		}
	}, pathUnary)
	l := listen(t)
	serveOn(t, srv, l)
	r := dialRaw(t, srv, true)
	_ = r.SetReadDeadline(now().Add(testTimeout))
	h, id := r.request(pathUnary, 0)
	_, err := r.write(h, data(id, 0, nil), data(id, flagEndStream, message("hello")))
	require.NoError(t, err)
	kind, stream, _ := r.next()
	for stream != id {
		kind, stream, _ = r.next()
	}
	require.Equal(t, frameHeaders, kind)
	kind, _, b := r.next()
	require.Equal(t, frameData, kind, "expected a message, but got %q", b)
	require.Equal(t, message("hello"), b)
}

// TestMessageIsNotOverwritten checks that the result of Call.Message is never overwritten and has little spare
// capacity. The cases split the message into frames in different ways.
func TestMessageIsNotOverwritten(t *testing.T) {
	srv := New(Config{})
	srv.RegisterService(&echoDesc, &echo{})
	taken := make(chan []byte, 1)
	srv.HandleBatch(func(calls []*Call) {
		require.Len(t, calls, 1)
		m := calls[0].Message()
		if in := &calls[0].conn.in; in.buffer != nil {
			clear(in.buffer[:in.from]) // The connection's next read would overwrite these bytes.
		}
		taken <- m
		var answers Answers
		answers.Add(calls[0], nil, errIdleFrames)
		answers.Send()
	}, pathUnary)
	l := listen(t)
	serveOn(t, srv, l)
	r := dialRaw(t, srv, false)
	for _, size := range []int{1, 1000, minMaxFrame, minMaxFrame + 1, 100_000, 2 * streamWindow} {
		for _, first := range []int{0, 1, messagePrefix, 100, minMaxFrame} {
			m := message(string(randomBytes(size)))
			b, id := r.request(pathUnary, 0)
			rest := m
			for n := min(first, len(rest)); len(rest) > 0; n = min(minMaxFrame, len(rest)) {
				b, rest = append(b, data(id, 0, rest[:n])...), rest[n:]
			}
			_, err := r.write(b, data(id, flagEndStream, nil))
			require.NoError(t, err)
			got := <-taken
			require.True(t, bytes.Equal(m[messagePrefix:], got), "%d bytes, %d at first", size, first)
			require.LessOrEqual(t, cap(got), 2*len(got)+100)
		}
		b, _ := r.call("short")
		_, err := r.write(b)
		require.NoError(t, err)
		require.Equal(t, message("short")[messagePrefix:], <-taken)
	}
}

// poisonCodec encodes an answer as a megabyte of the letter a. It overwrites freed buffers, to expose a use after free.
type poisonCodec struct{ encoding.CodecV2 }

const poisonAnswerBytes = 1 << 20

func (poisonCodec) Marshal(m any) (mem.BufferSlice, error) {
	if v := m.(*wrapperspb.BytesValue).Value; string(v) == "small" {
		return mem.BufferSlice{mem.SliceBuffer("small")}, nil
	}
	b := bytes.Repeat([]byte{'a'}, poisonAnswerBytes)
	return mem.BufferSlice{mem.NewBuffer(&b, poisonCodec{})}, nil
}

func (poisonCodec) Get(n int) *[]byte { b := make([]byte, n); return &b }

func (poisonCodec) Put(b *[]byte) {
	for i := range *b {
		(*b)[i] = 'X'
	}
}

// TestResetWhileWritten cancels calls whose answers are partly in the connection's write buffer. The buffered bytes
// must arrive intact.
func TestResetWhileWritten(t *testing.T) {
	srv, _, address := serve(t, Config{Codec: poisonCodec{defaultCodec()}})
	nc, err := net.Dial("tcp", address)
	require.NoError(t, err)
	t.Cleanup(func() { _ = nc.Close() })
	r := newRaw(t, nc, true)
	_, err = r.write(append(appendFrame(nil, 6, frameSettings, 0, 0), appendSetting(nil, settingInitialWindow, maxWindow)...),
		appendWindowUpdate(nil, 0, maxWindow-defaultWindow))
	require.NoError(t, err)
	var resets []byte
	ask := func() {
		b, id := r.call("large")
		_, err := r.write(b)
		require.NoError(t, err)
		resets = appendReset(resets, id, codeCancel)
	}
	const calls = 32
	for range calls {
		ask()
	}
	c := connsOf(srv)[0]
	require.Eventually(t, func() bool {
		c.mu.Lock()
		writing := c.writing && c.activeCalls.Len() > calls/2
		waits := c.outputLen() > 0
		c.mu.Unlock()
		if writing && !waits {
			ask() // No output is pending behind the blocked write yet, so add some.
		}
		return writing && waits
	}, 10*time.Second, pollInterval)
	_, err = r.write(resets)
	require.NoError(t, err)
	require.Eventually(t, func() bool { return len(c.callsNow()) == 0 }, 10*time.Second, pollInterval)
	b, id := r.call("small")
	_, err = r.write(b)
	require.NoError(t, err)
	_ = nc.SetReadDeadline(now().Add(20 * time.Second))
	others := 0
	for h := make([]byte, frameHeaderLen); ; {
		_, err := io.ReadFull(nc, h)
		require.NoError(t, err)
		p := make([]byte, int(h[0])<<16|int(h[1])<<8|int(h[2]))
		_, err = io.ReadFull(nc, p)
		require.NoError(t, err)
		if h[3] == frameData {
			others += bytes.Count(p, []byte{'X'})
		}
		if binary.BigEndian.Uint32(h[5:]) == id && h[4]&flagEndStream != 0 {
			break
		}
	}
	require.Zero(t, others, "freed buffers were sent")
}

// TestPostponedCallsAreBounded keeps sending calls without reading the answers. The server queues these calls, and must
// limit their memory.
func TestPostponedCallsAreBounded(t *testing.T) {
	srv, _, address := serve(t, Config{Clock: clock.NewManual(now()), Codec: poisonCodec{defaultCodec()}})
	nc, err := net.Dial("tcp", address)
	require.NoError(t, err)
	t.Cleanup(func() { _ = nc.Close() })
	r := newRaw(t, nc, false)
	for range maxUnreadBytes/poisonAnswerBytes + 2 {
		b, _ := r.call("large")
		_, err = r.write(b)
		require.NoError(t, err)
	}
	c := connsOf(srv)[0]
	require.Eventually(t, func() bool { return holdsUnderLock(c, c.budget.full) }, 10*time.Second, pollInterval)
	value := string(make([]byte, 16<<10-20))
	for _, resets := range []bool{true, false} {
		for range 3 * maxIncompleteBytes / 2 / len(value) {
			b, id := r.call(value)
			if earlier := uint32(2 * 16); resets && id > earlier+200 {
				b = appendReset(b, id-earlier, codeCancel) // Cancel a call that the server has already read.
			}
			_, err = r.write(b)
			require.NoError(t, err)
		}
		held := 0
		c.mu.Lock()
		for _, s := range c.calls {
			if s.budgetElem != nil {
				held += len(s.body)
			}
		}
		n := c.budget.waiting.Len()
		c.mu.Unlock()
		t.Logf("resets %v: %d calls hold %d MiB", resets, n, held>>20)
		if held > maxIncompleteBytes+1<<20 {
			t.Errorf("resets %v: %d calls hold %d MiB", resets, n, held>>20)
		}
	}
}

// trackingCodec tracks whether its encoded messages are still referenced.
type trackingCodec struct {
	encoding.CodecV2
	last *weak.Pointer[[1 << 20]byte]
}

func (r trackingCodec) Marshal(any) (mem.BufferSlice, error) {
	b := new([1 << 20]byte)
	*r.last = weak.Make(b)
	return mem.BufferSlice{mem.SliceBuffer(b[:])}, nil
}

// TestIdleConnectionKeepsNothing checks that a connection keeps no reference to sent messages.
func TestIdleConnectionKeepsNothing(t *testing.T) {
	var last weak.Pointer[[1 << 20]byte]
	_, _, address := serve(t, Config{Codec: trackingCodec{defaultCodec(), &last}})
	_, _ = call(t.Context(), dial(t, address), nil) // The call fails, because the answer is not valid protobuf.
	require.Eventually(t, func() bool {
		runtime.GC()
		return last.Value() == nil
	}, 10*time.Second, pollInterval)
}
