package transport

import (
	"bytes"
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/net/http2/hpack"
	"google.golang.org/grpc"
)

const (
	// testTimeout limits how long a test waits for a condition. pollInterval is how often the condition is checked.
	testTimeout  = time.Minute
	pollInterval = time.Millisecond
)

// FuzzConnection sends arbitrary bytes. The server must not panic, its output must parse, and the
// connection must leave nothing behind.
func FuzzConnection(f *testing.F) {
	r := newEncoder()
	whole, _ := r.call("hello")
	stream, id := r.request(pathStream, 0)
	stream = append(append(stream, data(id, 0, message("a"))...), data(id, flagEndStream, message("b"))...)
	settings := append(appendFrame(nil, 6, frameSettings, 0, 0), appendSetting(nil, settingInitialWindow, 3)...)
	page, _ := newEncoder().request("/page", flagEndStream, "content-type", "text/plain")
	f.Add(page)
	f.Add(whole)
	f.Add(append(settings, whole...))
	f.Add(append(whole, stream...))
	f.Add(appendReset(stream, id, codeCancel))
	f.Add(append(appendWindowUpdate(whole, 0, 100), appendWindowUpdate(nil, 1, 5)...))
	f.Add(appendPing(appendGoAway(nil, 0, codeNone, "bye"), 0, make([]byte, 8)))
	srv := New(Config{MaxMessageBytes: 1 << 16, HTTP: http.NotFoundHandler()})
	srv.RegisterService(&echoDesc, &echo{entered: make(chan struct{}, 1<<16), waitEnded: make(chan error, 1<<16)})
	f.Fuzz(func(t *testing.T, b []byte) {
		s := &scriptedConn{in: bytes.NewReader(append(appendFrame([]byte(preface), 0, frameSettings, 0, 0), b...))}
		c := srv.newConn(s, nil)
		c.serve(func() {})
		srv.handlers.Wait()
		c.mu.Lock()
		require.Empty(t, c.calls)
		require.Zero(t, c.queued)
		require.Zero(t, c.budget.bytes)
		require.Zero(t, c.incompleteBytes)
		require.Zero(t, c.orphans)
		require.Zero(t, c.uploads.active)
		require.Zero(t, c.uploads.bytes)
		require.Zero(t, c.uploads.waiting.Len())
		require.Zero(t, c.activeCalls.Len())
		c.mu.Unlock()
		s.check(t)
	})
}

// FuzzHeaderBlocks compares our HPACK decoder with that of x/net.
func FuzzHeaderBlocks(f *testing.F) {
	var b bytes.Buffer
	e := hpack.NewEncoder(&b)
	for _, field := range [][2]string{{":method", "POST"}, {"x", "y"}, {"x", "y"}, {"grpc-timeout", "10S"}, {"user-agent", "someone/1.0"}} {
		_ = e.WriteField(hpack.HeaderField{Name: field[0], Value: field[1]})
	}
	f.Add(b.Bytes(), uint16(4))
	f.Add([]byte{0x20, 0x3f, 0xe1, 0x1f, 0x82, 0x40, 1, 'a', 1, 'b', 0xbe}, uint16(5))
	f.Fuzz(func(t *testing.T, b []byte, cut uint16) {
		ours := decoder{maxSize: tableBytes}
		var got []hpack.HeaderField
		theirs := hpack.NewDecoder(tableBytes, func(f hpack.HeaderField) { got = append(got, f) })
		at := min(int(cut), len(b))
		for _, block := range [][]byte{b[:at], b[at:]} { // Decode two blocks, because the table carries over from one to the next.
			got = nil
			_, err := theirs.Write(block)
			if err == nil {
				err = theirs.Close()
			}
			mine := ours.decode(block, 1<<30)
			if mine != nil || err != nil {
				return // The results are not comparable: x/net accepts some input that the RFC forbids.
			}
			fields := ours.fields
			for _, want := range got {
				if want.Name == timeoutHeaderName && kindOf(want.Name, want.Value) == newField(want.Name, want.Value).kind {
					continue // The timeout is not in decoder.fields.
				}
				require.NotEmpty(t, fields)
				require.Equal(t, want.Name, fields[0].name)
				require.Equal(t, want.Value, fields[0].value)
				fields = fields[1:]
			}
			require.Empty(t, fields)
			size := 0
			for i := range ours.entries {
				size += ours.at(uint64(staticEntries + 1 + i)).size()
			}
			require.Equal(t, size, ours.size)
			require.LessOrEqual(t, ours.size, ours.maxSize)
		}
	})
}

// FuzzMessages splits the messages of a stream into frames of arbitrary size.
func FuzzMessages(f *testing.F) {
	f.Add([]byte("hello"), uint8(3), uint8(1))
	f.Fuzz(func(t *testing.T, value []byte, n, step uint8) {
		var all []byte
		for range n {
			all = append(all, message(string(value))...)
		}
		r := &raw{stream: 1}
		r.encoder = hpack.NewEncoder(&r.headers)
		b, id := r.request(pathStream, 0)
		for len(all) > 0 {
			k := min(len(all), int(step)+1)
			b = append(b, data(id, 0, all[:k])...)
			all = all[k:]
		}
		b = append(b, data(id, flagEndStream, nil)...)
		srv := New(Config{})
		got := 0
		desc := grpc.ServiceDesc{ServiceName: "test.Echo", HandlerType: (*echoServer)(nil), Streams: []grpc.StreamDesc{{
			StreamName: "Stream", ClientStreams: true, Handler: func(_ any, s grpc.ServerStream) error {
				in := s.(*serverStream).call.incoming
				for {
					_, m, err := in.next(1<<20, true)
					if err != nil {
						return nil //nolint:nilerr // The client has left.
					}
					require.Equal(t, message(string(value))[messagePrefix:], m)
					got++
				}
			},
		}}}
		srv.RegisterService(&desc, &echo{})
		s := &scriptedConn{in: bytes.NewReader(append(appendFrame([]byte(preface), 0, frameSettings, 0, 0), b...))}
		srv.newConn(s, nil).serve(func() {})
		srv.handlers.Wait()
		require.LessOrEqual(t, got, int(n)) // The connection may end before the handler has read everything.
	})
}
