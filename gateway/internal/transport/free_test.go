package transport

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/mem"
)

// markerCodec appends an empty marker buffer to each answer. Releasing the marker runs a callback.
type markerCodec struct {
	encoding.CodecV2
	freed func()
}

func (m markerCodec) Marshal(v any) (mem.BufferSlice, error) {
	b, err := m.CodecV2.Marshal(v)
	mark := make([]byte, 0, 4<<10)
	return append(b, mem.NewBuffer(&mark, m)), err
}

func (markerCodec) Get(n int) *[]byte { b := make([]byte, n); return &b }

func (m markerCodec) Put(*[]byte) { m.freed() }

// TestAnswersAreFreedOutsideLock checks that unsent answers are freed outside the connection's lock. Freeing an answer
// runs a callback, and the callback may need that lock.
func TestAnswersAreFreedOutsideLock(t *testing.T) {
	for name, end := range map[string]func(t *testing.T, e *echo, c *conn, r *raw){
		"given up before": func(t *testing.T, e *echo, _ *conn, r *raw) {
			t.Helper()
			b, id := r.call(askWait)
			_, err := r.write(b)
			require.NoError(t, err)
			<-e.entered
			_, err = r.write(appendReset(nil, id, codeCancel))
			require.NoError(t, err)
		},
		"given up while it waits for a window": func(t *testing.T, _ *echo, c *conn, r *raw) {
			t.Helper()
			none := appendSetting(nil, settingInitialWindow, 0)
			b, id := r.call("hello")
			_, err := r.write(appendFrame(nil, len(none), frameSettings, 0, 0), none, b)
			require.NoError(t, err)
			require.Eventually(t, func() bool { return c.queuedNow() > 0 }, testTimeout, pollInterval)
			_, err = r.write(appendReset(nil, id, codeCancel))
			require.NoError(t, err)
		},
		"not written before the connection ends": func(t *testing.T, _ *echo, c *conn, r *raw) {
			t.Helper()
			_, err := r.write(appendFrame(nil, 0, frameSettings, 0, 0))
			require.NoError(t, err)
			// Read only one byte of the SETTINGS ack, so that the server's later output stays pending.
			_, err = r.Read(make([]byte, 1))
			require.NoError(t, err)
			b, _ := r.call("hello")
			_, err = r.write(b)
			require.NoError(t, err)
			require.Eventually(t, func() bool {
				c.mu.Lock()
				defer c.mu.Unlock()
				return c.out != nil && len(c.out.references) == 1
			}, testTimeout, pollInterval)
			require.NoError(t, r.Close())
		},
	} {
		t.Run(name, func(t *testing.T) {
			var srv *Server
			freed := make(chan struct{}, 10)
			srv, e := run(t, Config{
				Codec: markerCodec{defaultCodec(), func() {
					for _, c := range connsOf(srv) {
						c.callsNow()
					}
					freed <- struct{}{}
				}},
				Unary: func(ctx context.Context, r any, _ *grpc.UnaryServerInfo, h grpc.UnaryHandler) (any, error) {
					_, _ = h(ctx, r)
					return r, nil
				},
			})
			r := dialRaw(t, srv, true)
			end(t, e, connsOf(srv)[0], r)
			require.Eventually(t, func() bool { return len(freed) > 0 }, testTimeout, pollInterval, "the answer was not freed; the connection may be locked")
		})
	}
}
