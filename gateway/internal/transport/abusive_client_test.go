package transport

import (
	"context"
	"encoding/binary"
	"flag"
	"net"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
)

// The -peers flag runs TestAbusiveClientMemory against a grpc-go server, for comparison. The test then checks no
// limits.
var useGRPCGo = flag.Bool("peers", false, "run TestAbusiveClientMemory against a grpc-go server, without checking limits")

// abusiveClient describes a kind of abusive client, and the most memory that it may cost the server.
type abusiveClient struct {
	name string
	// conns is the number of concurrent connections.
	conns int
	// maxKiB is the memory limit per connection, including the client's memory.
	maxKiB     int
	neverReads bool
	next       func(r *raw, i int) []byte
}

func abusiveClients() []abusiveClient {
	ping := appendPing(nil, 0, make([]byte, 8))
	large := message(strings.Repeat("v", 15_000))
	ask := func(r *raw, settings []byte) []byte {
		b, id := r.request(pathUnary, 0)
		return append(append(settings, b...), data(id, flagEndStream, large)...)
	}
	window := func(n uint32) []byte {
		return append(appendFrame(nil, 6, frameSettings, 0, 0), appendSetting(nil, settingInitialWindow, n)...)
	}
	return []abusiveClient{
		{"silence", 1000, 32, false, func(*raw, int) []byte { return nil }},
		{"pings", 20, 256, false, func(*raw, int) []byte { return ping }},
		{"pings, nothing is read", 20, 2 << 10, true, func(*raw, int) []byte { return ping }},
		{"settings", 20, 256, false, func(*raw, int) []byte { return window(7) }},
		{"rapid reset", 20, 1 << 10, false, func(r *raw, _ int) []byte {
			b, id := r.call("x")
			return appendReset(b, id, codeCancel)
		}},
		{"rapid reset of calls that wait", 5, 8 << 10, false, func(r *raw, _ int) []byte {
			b, id := r.call(askWait)
			return appendReset(b, id, codeCancel)
		}},
		{"continuation", 20, 256, false, func(_ *raw, i int) []byte {
			if i == 0 {
				return appendFrame(nil, 0, frameHeaders, 0, 1)
			}
			return append(appendFrame(nil, 1000, frameContinuation, 0, 1), make([]byte, 1000)...)
		}},
		{"large answers, a window of 0", 4, 2 * maxUnreadBytes >> 10, false, func(r *raw, i int) []byte {
			if i == 0 {
				return ask(r, window(0))
			}
			return ask(r, nil)
		}},
		{"large answers, nothing is read", 4, 2 * maxUnreadBytes >> 10, true, func(r *raw, i int) []byte {
			if i == 0 {
				return ask(r, appendWindowUpdate(window(maxWindow), 0, maxWindow-defaultWindow))
			}
			return ask(r, nil)
		}},
		{"streams, nothing is read", 4, 64 << 10, true, func(r *raw, i int) []byte {
			if i < 100 {
				b, id := r.request(pathStream, 0)
				return append(b, data(id, 0, large)...)
			}
			return data(uint32(i%100)*2+1, 0, large)
		}},
		{"messages that do not end", 4, 2 * maxIncompleteBytes >> 10, false, func(r *raw, _ int) []byte {
			b, id := r.request(pathUnary, 0)
			return append(b, data(id, 0, append(binary.BigEndian.AppendUint32([]byte{0}, 1<<20), large...))...)
		}},
	}
}

// TestAbusiveClientMemory checks that an abusive client's connections stay within their memory limits, and that other
// clients are still answered in time.
func TestAbusiveClientMemory(t *testing.T) {
	if testing.Short() {
		t.Skip("not in -short")
	}
	for _, c := range abusiveClients() {
		t.Run(c.name, func(t *testing.T) {
			address := serveForMemoryTest(t)
			other := dial(t, address)
			_, err := call(t.Context(), other, []byte("x"))
			require.NoError(t, err)
			before := memoryInUse()
			ctx, cancel := context.WithCancel(t.Context())
			var flood, polite sync.WaitGroup
			var times []time.Duration
			polite.Go(func() {
				for ctx.Err() == nil || len(times) == 0 {
					began := now()
					if _, err := call(context.Background(), other, []byte("x")); err != nil {
						t.Error(err)
						return
					}
					times = append(times, time.Since(began))
				}
			})
			for range c.conns {
				conn, err := net.Dial("tcp", address)
				require.NoError(t, err)
				defer func() { _ = conn.Close() }()
				r := newRaw(t, conn, c.neverReads)
				flood.Go(func() {
					for i, until := 0, now().Add(300*time.Millisecond); now().Before(until); i++ {
						b := c.next(r, i)
						_ = r.SetWriteDeadline(until)
						if _, err := r.Write(b); err != nil || len(b) == 0 {
							return // The server has closed the connection or stopped reading.
						}
					}
				})
			}
			flood.Wait()
			cancel()
			polite.Wait()
			each := max(0, memoryInUse()-before) / c.conns >> 10
			slices.Sort(times)
			p99 := times[len(times)*99/100]
			t.Logf("%-32s %7d KiB a connection, others' p99 %v", c.name, each, p99.Round(10*time.Microsecond))
			if !*useGRPCGo {
				require.LessOrEqual(t, each, c.maxKiB)
				require.Less(t, p99, 5*time.Second) // The bound is generous, because the machine may be busy.
			}
		})
	}
}

// memoryInUse returns the memory in use, in bytes.
func memoryInUse() int {
	runtime.GC()
	runtime.GC() // A sync.Pool is emptied only by the second collection.
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int(m.HeapAlloc + m.StackInuse)
}

func serveForMemoryTest(t *testing.T) (address string) {
	t.Helper()
	e := &echo{entered: make(chan struct{}, 1<<24), waitEnded: make(chan error, 1<<24)}
	var srv interface {
		grpc.ServiceRegistrar
		Serve(l net.Listener) error
		Stop()
	} = New(Config{})
	if *useGRPCGo {
		srv = grpc.NewServer(grpc.InitialConnWindowSize(connWindow)) // newRaw expects an initial WINDOW_UPDATE.
	}
	srv.RegisterService(&echoDesc, e)
	l := listen(t)
	serveOn(t, srv, l)
	return l.Addr().String()
}
