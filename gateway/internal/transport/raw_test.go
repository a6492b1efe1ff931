package transport

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
)

// raw is a client that writes raw frames. Over an unbuffered pipe, a write returns only when the server has
// read it.
type raw struct {
	net.Conn
	headers bytes.Buffer
	encoder *hpack.Encoder
	stream  uint32
}

// dialRaw connects a raw client to a running server. The server's output is discarded unless keepOutput is set.
func dialRaw(t *testing.T, srv *Server, keepOutput bool) *raw {
	t.Helper()
	client, server := net.Pipe()
	t.Cleanup(func() { _ = client.Close() })
	srv.accepting.Add(1)
	go srv.serveConn(server)
	return newRaw(t, client, keepOutput)
}

// newEncoder returns a raw client that is not connected and only encodes.
func newEncoder() *raw {
	r := &raw{stream: 1}
	r.encoder = hpack.NewEncoder(&r.headers)
	return r
}

// newRaw starts HTTP/2 on a connection. The server's output after the handshake is discarded unless keepOutput is set.
func newRaw(t *testing.T, client net.Conn, keepOutput bool) *raw {
	t.Helper()
	r := newEncoder()
	r.Conn = client
	greeted := make(chan struct{})
	go func() {
		defer close(greeted)
		// Read the server's SETTINGS, its WINDOW_UPDATE and its SETTINGS ack.
		for range 3 {
			h := make([]byte, frameHeaderLen)
			if _, err := io.ReadFull(client, h); err == nil {
				_, _ = io.CopyN(io.Discard, client, int64(h[2]))
			}
		}
		if !keepOutput {
			go func() { _, _ = io.Copy(io.Discard, client) }()
		}
	}()
	_, err := r.write([]byte(preface), appendFrame(nil, 0, frameSettings, 0, 0))
	require.NoError(t, err)
	<-greeted
	return r
}

func (r *raw) write(frames ...[]byte) (n int, err error) { return r.Write(bytes.Join(frames, nil)) }

// request returns the HEADERS frame of a new call, and its stream ID.
func (r *raw) request(path string, flags byte, more ...string) ([]byte, uint32) {
	r.headers.Reset()
	fields := append([]string{
		":method", "POST", ":scheme", "http", ":path", path, ":authority", "x", "content-type", baseContentType, "te", "trailers",
	}, more...)
	for i := 0; i < len(fields); i += 2 {
		_ = r.encoder.WriteField(hpack.HeaderField{Name: fields[i], Value: fields[i+1]}) // Writes to a buffer cannot fail.
	}
	id := r.stream
	r.stream += 2
	b := appendFrame(nil, r.headers.Len(), frameHeaders, flags|flagEndHeaders, id)
	return append(b, r.headers.Bytes()...), id
}

// call returns the frames of a complete Unary call, and its stream ID.
func (r *raw) call(value string) ([]byte, uint32) {
	h, id := r.request(pathUnary, 0)
	return append(h, data(id, flagEndStream, message(value))...), id
}

// message returns an encoded BytesValue with its gRPC prefix.
func message(value string) []byte {
	b := binary.AppendUvarint([]byte{1<<3 | 2}, uint64(len(value)))
	b = append(b, value...)
	return append(binary.BigEndian.AppendUint32([]byte{0}, uint32(len(b))), b...)
}

func data(id uint32, flags byte, b []byte) []byte {
	return append(appendFrame(nil, len(b), frameData, flags, id), b...)
}

// blockedTimeout is how long a write must block before a test assumes that the server has stopped reading. A busy
// machine can also block a write this long, and tests must tolerate that.
const blockedTimeout = 500 * time.Millisecond

// push writes generate(0), generate(1) and so on, until maxBytes are written. It stops early if a write times out or
// fails.
func (r *raw) push(timeout time.Duration, maxBytes int, generate func(i int) []byte) (taken int, err error) {
	for i := 0; taken < maxBytes; i++ {
		_ = r.SetWriteDeadline(now().Add(timeout))
		n, err := r.Write(generate(i))
		taken += n
		if err != nil {
			return taken, err
		}
	}
	return taken, nil
}

// awaitWritten waits until c has written all its output. Call it before advancing the clock, or a pending write will
// look stalled.
func awaitWritten(t *testing.T, c *conn) {
	t.Helper()
	written := func() bool { return !c.writing && c.out == nil }
	require.Eventually(t, func() bool { return holdsUnderLock(c, written) }, testTimeout, pollInterval)
}

func isBlocked(err error) bool { return errors.Is(err, os.ErrDeadlineExceeded) }

// run starts a server with the echo service, for clients that connect with dialRaw.
func run(t *testing.T, cfg Config) (*Server, *echo) {
	t.Helper()
	srv, e, _ := serve(t, cfg)
	return srv, e
}

// scriptedConn is a connection whose client sends fixed bytes and disconnects. It records the server's output.
type scriptedConn struct {
	net.Conn
	in *bytes.Reader
	// mu guards out.
	mu  sync.Mutex
	out bytes.Buffer
}

func (s *scriptedConn) Read(b []byte) (int, error) { return s.in.Read(b) }

func (s *scriptedConn) Write(b []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.out.Write(b)
}

func (*scriptedConn) Close() error                     { return nil }
func (*scriptedConn) SetDeadline(time.Time) error      { return nil }
func (*scriptedConn) SetReadDeadline(time.Time) error  { return nil }
func (*scriptedConn) SetWriteDeadline(time.Time) error { return nil }
func (*scriptedConn) RemoteAddr() net.Addr             { return &net.TCPAddr{} }
func (*scriptedConn) LocalAddr() net.Addr              { return &net.TCPAddr{} }

// check parses the server's output with x/net's HTTP/2 framer.
func (s *scriptedConn) check(t *testing.T) (frames []http2.Frame) {
	t.Helper()
	s.mu.Lock()
	defer s.mu.Unlock()
	f := http2.NewFramer(io.Discard, &s.out)
	f.ReadMetaHeaders = hpack.NewDecoder(tableBytes, nil)
	f.SetMaxReadFrameSize(largestFrame)
	f.SetReuseFrames()
	for {
		frame, err := f.ReadFrame()
		if errors.Is(err, io.EOF) {
			return frames
		}
		require.NoError(t, err, "the server sent an invalid frame")
		frames = append(frames, frame)
	}
}

// next reads a frame.
func (r *raw) next() (kind byte, stream uint32, payload []byte) {
	h := make([]byte, frameHeaderLen)
	if _, err := io.ReadFull(r, h); err != nil {
		return 0xff, 0, nil
	}
	payload = make([]byte, int(h[0])<<16|int(h[1])<<8|int(h[2]))
	_, _ = io.ReadFull(r, payload)
	return h[3], binary.BigEndian.Uint32(h[5:]), payload
}

// unaryCall returns all frames of a unary call that sends value, and the ID of its stream.
func (r *raw) unaryCall(value string) (frames []byte, id uint32) {
	frames, id = r.request(pathUnary, 0)
	m := message(value)
	for ; len(m) > minMaxFrame; m = m[minMaxFrame:] {
		frames = append(frames, data(id, 0, m[:minMaxFrame])...)
	}
	return append(frames, data(id, flagEndStream, m)...), id
}
