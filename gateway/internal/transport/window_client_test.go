package transport

import (
	"cmp"
	"context"
	"encoding/binary"
	"io"
	"strconv"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
	"google.golang.org/grpc"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

// zeroAnswer is a test answer that is filled with zeros. All such answers share the same memory.
type zeroAnswer struct{ size int }

type zeroAnswerCodec struct {
	encoding.CodecV2
	zeros []byte
}

func (c zeroAnswerCodec) Marshal(m any) (mem.BufferSlice, error) {
	return mem.BufferSlice{mem.SliceBuffer(c.zeros[:m.(zeroAnswer).size])}, nil
}

// The first byte of a test request selects the kind of answer. The next four bytes hold the size of the answer.
const (
	askRead  = 'r'
	askWrite = 'w'
	// askLong requests a LongMessage with two parts, each of the requested size.
	askLong = 'l'
	// askStream requests a stream of two messages, each of the requested size.
	askStream = 's'
)

const mib = 1 << 20

// zeroAnswerConfig returns the configuration of a server that answers with zero-filled messages. The server's clock is
// stopped. Each unary call first runs onCall.
func zeroAnswerConfig(onCall func()) Config {
	zeros := make([]byte, 8*mib)
	parse := func(r any) (byte, int) {
		v := r.(*wrapperspb.BytesValue).Value
		return v[0], int(binary.BigEndian.Uint32(v[1:]))
	}
	return Config{
		Clock: clock.NewManual(now()), Codec: zeroAnswerCodec{defaultCodec(), zeros},
		Unary: func(ctx context.Context, r any, _ *grpc.UnaryServerInfo, _ grpc.UnaryHandler) (any, error) {
			onCall()
			kind, size := parse(r)
			if kind != askLong {
				return zeroAnswer{size}, ctx.Err()
			}
			long, err := SendLong(ctx, 2*size)
			for i := 0; i < 2 && err == nil; i++ {
				long.Wait()
				err = long.Send(mem.SliceBuffer(zeros[:size]))
			}
			return nil, err
		},
		Stream: func(_ any, s grpc.ServerStream, _ *grpc.StreamServerInfo, _ grpc.StreamHandler) error {
			r := new(wrapperspb.BytesValue)
			err := s.RecvMsg(r)
			for i := 0; i < 2 && err == nil; i++ {
				_, size := parse(r)
				err = s.SendMsg(zeroAnswer{size: size})
			}
			return err
		},
	}
}

// zeroAnswerRequest returns a request for an answer of the given kind and size. The request is padded with padLen
// zeros.
func zeroAnswerRequest(kind byte, size, padLen int) []byte {
	return message(string(append(binary.BigEndian.AppendUint32([]byte{kind}, uint32(size)), make([]byte, padLen)...)))
}

// windowClient is a client that always reads its socket, but lets the test control each stream's flow control window.
type windowClient struct {
	*raw
	t    *testing.T
	conn *conn

	// mu guards streams.
	mu      sync.Mutex
	streams map[uint32]streamState
}

// streamState records what a windowClient has received on one stream.
type streamState struct {
	bytes, granted int
	// end is the stream's gRPC status code, or the name of the HTTP/2 error code if it was reset.
	end string
}

const endOK = "0"

func newWindowClient(t *testing.T, cfg Config) *windowClient {
	t.Helper()
	srv, _ := run(t, cfg)
	w := &windowClient{raw: dialRaw(t, srv, true), t: t, streams: map[uint32]streamState{}}
	w.conn = connsOf(srv)[0]
	go w.receive()
	w.send(appendWindowUpdate(nil, 0, maxWindow-defaultWindow))
	return w
}

func (w *windowClient) receive() {
	framer := http2.NewFramer(io.Discard, w.Conn)
	framer.ReadMetaHeaders = hpack.NewDecoder(tableBytes, nil)
	for {
		frame, err := framer.ReadFrame()
		if err != nil {
			return
		}
		w.mu.Lock()
		s := w.streams[frame.Header().StreamID]
		switch f := frame.(type) {
		case *http2.DataFrame:
			s.bytes += len(f.Data())
		case *http2.WindowUpdateFrame:
			s.granted += int(f.Increment)
		case *http2.RSTStreamFrame:
			s.end = cmp.Or(s.end, f.ErrCode.String())
		case *http2.MetaHeadersFrame:
			for _, field := range f.Fields {
				if field.Name == "grpc-status" {
					s.end = field.Value
				}
			}
		}
		w.streams[frame.Header().StreamID] = s
		w.mu.Unlock()
	}
}

// send writes frames, and returns when the server has processed them.
func (w *windowClient) send(frames ...[]byte) {
	w.t.Helper()
	_, err := w.write(frames...)
	require.NoError(w.t, err)
	_, err = w.write(appendFrame(nil, 0, frameSettings, flagAck, 0)) // This write returns once the server has processed the earlier frames.
	require.NoError(w.t, err)
}

// startCalls makes n calls at once.
func (w *windowClient) startCalls(n int, kind byte, size int) (ids []uint32) {
	path := pathUnary
	if kind == askStream {
		path = pathStream
	}
	var frames [][]byte
	for range n {
		h, id := w.request(path, 0)
		frames = append(frames, h, data(id, flagEndStream, zeroAnswerRequest(kind, size, 0)))
		ids = append(ids, id)
	}
	w.send(frames...)
	return ids
}

// upload begins a unary call with the first part of its message.
func (w *windowClient) upload(part []byte) uint32 {
	h, id := w.request(pathUnary, 0)
	w.send(h, dataFrames(id, 0, part))
	return id
}

// dataFrames splits b into DATA frames, and sets flags on the last frame.
func dataFrames(id uint32, flags byte, b []byte) (frames []byte) {
	for ; len(b) > minMaxFrame; b = b[minMaxFrame:] {
		frames = append(frames, data(id, 0, b[:minMaxFrame])...)
	}
	return append(frames, data(id, flags, b)...)
}

func (w *windowClient) setWindows(n uint32) {
	w.send(appendSetting(appendFrame(nil, 6, frameSettings, 0, 0), settingInitialWindow, n))
}

func (w *windowClient) stateOf(id uint32) streamState {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.streams[id]
}

// awaitEnds waits until the given streams have ended. It returns the number of streams for each outcome.
func (w *windowClient) awaitEnds(ids ...uint32) map[string]int {
	w.t.Helper()
	counts := map[string]int{}
	for _, id := range ids {
		w.waitFor("timed out waiting for the end of stream "+strconv.Itoa(int(id)), func() bool { return w.stateOf(id).end != "" })
		counts[w.stateOf(id).end]++
	}
	return counts
}

func (w *windowClient) requireOK(ids ...uint32) {
	w.t.Helper()
	require.Equal(w.t, map[string]int{endOK: len(ids)}, w.awaitEnds(ids...))
}

// waitFor waits for a condition, which is evaluated with the connection locked.
func (w *windowClient) waitFor(what string, cond func() bool) {
	w.t.Helper()
	require.Eventually(w.t, func() bool { return holdsUnderLock(w.conn, cond) }, testTimeout, pollInterval, what)
}

// settle waits until the server can make no more progress without the client.
func (w *windowClient) settle() {
	w.t.Helper()
	w.waitFor("the server did not become idle", func() bool {
		for _, s := range w.conn.calls {
			if s.running && s.readyLocked() {
				return false
			}
		}
		return !w.conn.writing && w.conn.out == nil && w.conn.orphans == 0
	})
}

// advanceSeconds simulates the given number of seconds, with one tick of the connection per second.
func (w *windowClient) advanceSeconds(seconds int) {
	w.t.Helper()
	for range seconds {
		w.settle()
		w.conn.tick(w.conn.server.ticks.Add(1))
	}
}

// expire makes the deadlines of the given calls expire now.
func (w *windowClient) expire(ids ...uint32) {
	w.conn.mu.Lock()
	for _, id := range ids {
		if s := w.conn.calls[id]; s != nil {
			s.deadline = now()
		}
	}
	w.conn.mu.Unlock()
	w.conn.expire()
}

func (w *windowClient) cancel(ids ...uint32) {
	for _, id := range ids {
		w.send(appendReset(nil, id, codeCancel))
	}
}

func holdsUnderLock(c *conn, cond func() bool) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return cond()
}

// timeoutContext returns a context with a timeout, so that a test that hangs fails.
func timeoutContext(t *testing.T) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	t.Cleanup(cancel)
	return ctx
}
