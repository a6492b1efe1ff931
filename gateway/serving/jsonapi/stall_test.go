package jsonapi

import (
	"bytes"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"testing"
	"time"

	"github.com/gorilla/websocket"
	"github.com/stretchr/testify/require"
)

// A client that reads a long response gets all of it. A client that stops reading is disconnected.
func TestLongResponses(t *testing.T) {
	line := append(bytes.Repeat([]byte("x"), 64<<20), '\n') // too large for the socket buffers
	for name, get := range map[string]func(t *testing.T, addr string) io.Reader{
		"HTTP": func(t *testing.T, addr string) io.Reader {
			t.Helper()
			resp, err := http.Get("http://" + addr)
			require.NoError(t, err)
			t.Cleanup(func() { _ = resp.Body.Close() })
			return resp.Body
		},
		"WebSocket": func(t *testing.T, addr string) io.Reader {
			t.Helper()
			conn, _, err := websocket.DefaultDialer.DialContext(t.Context(), "ws://"+addr, nil)
			require.NoError(t, err)
			t.Cleanup(func() { _ = conn.Close() })
			_, message, err := conn.NextReader()
			require.NoError(t, err)
			return message
		},
	} {
		t.Run(name, func(t *testing.T) {
			written := make(chan error, 1)
			serve := func(timeout time.Duration) string {
				h := New(t.Context(), Config{StallTimeout: timeout, Logger: slog.New(slog.DiscardHandler)})
				server := httptest.NewServer(h.webSockets(100, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
					_, err := w.Write(line)
					written <- err
				})))
				t.Cleanup(server.Close)
				return server.Listener.Addr().String()
			}
			got, err := io.ReadAll(get(t, serve(time.Hour)))
			require.NoError(t, err)
			require.Len(t, bytes.TrimSpace(got), len(line)-1)
			require.NoError(t, <-written)

			get(t, serve(2*time.Second))
			require.True(t, os.IsTimeout(<-written))
		})
	}
}
