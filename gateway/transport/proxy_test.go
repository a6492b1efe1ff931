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

// zeroAnswer is a test answer that is filled with zeros. All blanks share the same memory.
type zeroAnswer struct {
	size       int
	repeatable bool
}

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

// blankConfig returns the configuration of a server that answers with zero-filled messages. The server's clock is
// stopped. Each unary call first runs onCall.
func blankConfig(onCall func()) Config {
	zeros := make([]byte, 8*mib)
	parse := func(r any) (byte, int) {
		v := r.(*wrapperspb.BytesValue).Value
		return v[0], int(binary.BigEndian.Uint32(v[1:]))
	}
	return Config{
		Clock: clock.NewManual(now()), Codec: zeroAnswerCodec{defaultCodec(), zeros},
		Repeatable: func(answer any) bool { return answer.(zeroAnswer).repeatable },
		Unary: func(ctx context.Context, r any, _ *grpc.UnaryServerInfo, _ grpc.UnaryHandler) (any, error) {
			onCall()
			kind, size := parse(r)
			if kind != askLong {
				return zeroAnswer{size, kind == askRead}, ctx.Err()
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

// zeroAnswerRequest returns a request for an answer of the given kind and size. The request is padded with padLen zeros.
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

// streamState records what a proxy has received on one stream.
type streamState struct {
	bytes, granted int
	// end is the stream's gRPC status code, or the name of the HTTP/2 error code if it was reset.
	end string
}

const endOK = "0"

func newWindowClient(t *testing.T, cfg Config) *windowClient {
	t.Helper()
	srv, _ := run(t, cfg)
	p := &windowClient{raw: dialRaw(t, srv, true), t: t, streams: map[uint32]streamState{}}
	p.conn = connsOf(srv)[0]
	go p.receive()
	p.send(appendWindowUpdate(nil, 0, maxWindow-defaultWindow))
	return p
}

func (p *windowClient) receive() {
	framer := http2.NewFramer(io.Discard, p.Conn)
	framer.ReadMetaHeaders = hpack.NewDecoder(tableBytes, nil)
	for {
		frame, err := framer.ReadFrame()
		if err != nil {
			return
		}
		p.mu.Lock()
		s := p.streams[frame.Header().StreamID]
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
		p.streams[frame.Header().StreamID] = s
		p.mu.Unlock()
	}
}

// send writes frames, and returns when the server has processed them.
func (p *windowClient) send(frames ...[]byte) {
	p.t.Helper()
	_, err := p.write(frames...)
	require.NoError(p.t, err)
	_, err = p.write(appendFrame(nil, 0, frameSettings, flagAck, 0)) // This write returns once the server has processed the earlier frames.
	require.NoError(p.t, err)
}

// startCalls makes n calls at once.
func (p *windowClient) startCalls(n int, kind byte, size int) (ids []uint32) {
	path := pathUnary
	if kind == askStream {
		path = pathStream
	}
	var frames [][]byte
	for range n {
		h, id := p.request(path, 0)
		frames, ids = append(frames, h, data(id, flagEndStream, zeroAnswerRequest(kind, size, 0))), append(ids, id)
	}
	p.send(frames...)
	return ids
}

// upload begins a unary call with the first part of its message.
func (p *windowClient) upload(part []byte) uint32 {
	h, id := p.request(pathUnary, 0)
	p.send(h, dataFrames(id, 0, part))
	return id
}

// dataFrames splits b into DATA frames, and sets flags on the last frame.
func dataFrames(id uint32, flags byte, b []byte) (frames []byte) {
	for ; len(b) > minMaxFrame; b = b[minMaxFrame:] {
		frames = append(frames, data(id, 0, b[:minMaxFrame])...)
	}
	return append(frames, data(id, flags, b)...)
}

func (p *windowClient) setWindows(n uint32) {
	p.send(appendSetting(appendFrame(nil, 6, frameSettings, 0, 0), settingInitialWindow, n))
}

func (p *windowClient) stateOf(id uint32) streamState {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.streams[id]
}

// awaitEnds waits until the given streams have ended. It returns the number of streams for each outcome.
func (p *windowClient) awaitEnds(ids ...uint32) map[string]int {
	p.t.Helper()
	counts := map[string]int{}
	for _, id := range ids {
		p.waitFor("timed out waiting for the end of stream "+strconv.Itoa(int(id)), func() bool { return p.stateOf(id).end != "" })
		counts[p.stateOf(id).end]++
	}
	return counts
}

func (p *windowClient) requireOK(ids ...uint32) {
	p.t.Helper()
	require.Equal(p.t, map[string]int{endOK: len(ids)}, p.awaitEnds(ids...))
}

// waitFor waits for a condition, which is evaluated with the connection locked.
func (p *windowClient) waitFor(what string, cond func() bool) {
	p.t.Helper()
	require.Eventually(p.t, func() bool { return holdsUnderLock(p.conn, cond) }, testTimeout, pollInterval, what)
}

// settle waits until the server can make no more progress without the client.
func (p *windowClient) settle() {
	p.t.Helper()
	p.waitFor("the server did not become idle", func() bool {
		for _, s := range p.conn.calls {
			if s.running && s.readyLocked() {
				return false
			}
		}
		return !p.conn.writing && p.conn.out == nil && p.conn.orphans == 0
	})
}

// advanceSeconds simulates the given number of seconds, with one tick of the connection per second.
func (p *windowClient) advanceSeconds(seconds int) {
	p.t.Helper()
	for range seconds {
		p.settle()
		p.conn.tick(p.conn.server.ticks.Add(1))
	}
}

// expire makes the deadlines of the given calls expire now.
func (p *windowClient) expire(ids ...uint32) {
	p.conn.mu.Lock()
	for _, id := range ids {
		if s := p.conn.calls[id]; s != nil {
			s.deadline = now()
		}
	}
	p.conn.mu.Unlock()
	p.conn.expire()
}

func (p *windowClient) cancel(ids ...uint32) {
	for _, id := range ids {
		p.send(appendReset(nil, id, codeCancel))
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
