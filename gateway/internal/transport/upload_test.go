package transport

import (
	"encoding/binary"
	"io"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

// TestCanceledUploadsDoNotLeak checks that nothing leaks when calls are cancelled while they wait for their turn to
// upload a large message.
func TestCanceledUploadsDoNotLeak(t *testing.T) {
	srv, _ := run(t, Config{})
	r := dialRaw(t, srv, false)
	begin := func() uint32 {
		b, id := r.request(pathUnary, 0)
		_, err := r.write(b, data(id, 0, binary.BigEndian.AppendUint32([]byte{0}, 2*streamWindow)), dataFrames(id, 0, make([]byte, headWindow/2)))
		require.NoError(t, err)
		return id
	}
	for range maxUploads {
		begin()
	}
	c := connsOf(srv)[0]
	for range 100 {
		_, err := r.write(appendReset(nil, begin(), codeCancel))
		require.NoError(t, err)
	}
	requireServed(t, srv)
	c.mu.Lock()
	defer c.mu.Unlock()
	require.LessOrEqual(t, c.uploads.waiting.Len(), 1)
}

// TestUploadBeyondWindowIsReset checks that a stream is reset if it sends more of a large message than its window
// allows.
func TestUploadBeyondWindowIsReset(t *testing.T) {
	srv, _ := run(t, Config{})
	r := dialRaw(t, srv, true)
	_ = r.SetDeadline(now().Add(10 * time.Second))
	large := binary.BigEndian.AppendUint32([]byte{0}, 4*streamWindow)
	for range maxUploads {
		b, id := r.request(pathUnary, 0)
		_, err := r.write(b, data(id, 0, large))
		require.NoError(t, err)
		kind, _, _ := r.next()
		require.Equal(t, frameWindowUpdate, kind)
	}
	b, id := r.request(pathUnary, 0)
	_, err := r.write(b, data(id, 0, large))
	require.NoError(t, err)
	for range headWindow/minMaxFrame + 1 {
		_, err := r.write(data(id, 0, make([]byte, minMaxFrame)))
		require.NoError(t, err)
	}
	kind, stream, code := r.next()
	for stream == 0 {
		kind, stream, code = r.next()
	}
	require.Equal(t, frameReset, kind)
	require.Equal(t, id, stream)
	require.Equal(t, codeFlowControl, errorCode(binary.BigEndian.Uint32(code)))
}

// TestPaddedUploads checks that a padded large message can be sent completely.
func TestPaddedUploads(t *testing.T) {
	srv, _ := run(t, Config{})
	r := dialRaw(t, srv, true)
	_ = r.SetDeadline(now().Add(10 * time.Second))
	const size = 2 * streamWindow
	prefix := binary.BigEndian.AppendUint32([]byte{0}, size)
	var first uint32
	for i := range maxUploads {
		b, id := r.request(pathUnary, 0)
		_, err := r.write(b, data(id, 0, prefix))
		require.NoError(t, err)
		if i == 0 {
			first = id
		}
		kind, stream, _ := r.next()
		require.Equal(t, frameWindowUpdate, kind)
		require.Equal(t, id, stream)
	}
	b, id := r.request(pathUnary, 0)
	_, err := r.write(b, data(id, 0, prefix))
	require.NoError(t, err)
	sent := len(prefix)
	padding := 0
	for range 40 { // Use over half of the window, so that the call starts to wait for a larger window.
		p := make([]byte, 1+1000+200)
		p[0] = 200
		_, err = r.write(append(appendFrame(nil, len(p), frameData, flagPadded, id), p...))
		require.NoError(t, err)
		sent += 1000
		padding += 201
	}
	_, err = r.write(appendReset(nil, first, codeCancel))
	require.NoError(t, err)
	window := headWindow - sent - padding
	for need := size + messagePrefix - sent; window < need; {
		kind, stream, b := r.next()
		require.Equal(t, frameWindowUpdate, kind, "%d bytes are missing", need-window)
		require.Equal(t, id, stream)
		n := int(binary.BigEndian.Uint32(b))
		require.Positive(t, n)
		window += n
	}
}

// TestLongStreamMessage checks that the cost of receiving a message is linear in its length.
func TestLongStreamMessage(t *testing.T) {
	in := &incoming{call: &Call{conn: &conn{server: New(Config{})}}, err: io.EOF}
	part := make([]byte, minMaxFrame)
	moved := 0
	for range 64 << 20 / len(part) {
		before := in.current
		in.arrived = append(in.arrived, part...)
		require.NoError(t, in.fill(true))
		if len(before) > 0 && &before[0] != &in.current[0] {
			moved += len(before)
		}
		require.Less(t, moved, 8*len(in.current))
	}
	require.Len(t, in.current, 64<<20)
}

// TestLargeUploadsWaitForMemory sends more large requests at once than fit into a connection's memory for incomplete
// messages. They must wait, not fail.
func TestLargeUploadsWaitForMemory(t *testing.T) {
	const size = maxIncompleteBytes / 4
	_, _, address := serve(t, Config{MaxMessageBytes: size + 1<<10, Clock: clock.NewManual(now())}) // With a stopped clock, no upload times out.
	c := dial(t, address)
	request := make([]byte, size)
	var calls errgroup.Group
	for range 8 {
		calls.Go(func() error {
			_, err := call(t.Context(), c, request, grpc.MaxCallRecvMsgSize(2*size))
			return err
		})
	}
	require.NoError(t, calls.Wait())
}
