package connmux

import (
	"bufio"
	"io"
	"log/slog"
	"net"
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

// serve runs a gRPC server and an HTTP server behind a Mux, and returns their address.
func serve(t *testing.T) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	m := New(Config{MaxConnections: 100, MaxPending: 100, Logger: slog.New(slog.DiscardHandler), Clock: clock.Real{}})
	calls := grpc.NewServer(grpc.Creds(m))
	pages := &http.Server{Handler: http.NotFoundHandler()}
	go func() { _ = calls.Serve(m.Listener(l)) }()
	go func() { _ = pages.Serve(m.HTTPListener()) }()
	t.Cleanup(func() {
		m.Close()
		calls.Stop()
		_ = pages.Close()
	})
	return l.Addr().String()
}

// The protocol is detected even if the client sends one byte at a time.
func TestSniff(t *testing.T) {
	addr := serve(t)
	speak := func(text string) *bufio.Reader {
		c, err := net.Dial("tcp", addr)
		require.NoError(t, err)
		t.Cleanup(func() { _ = c.Close() })
		require.NoError(t, c.SetDeadline(time.Now().Add(20*time.Second))) //nolint:forbidigo // A socket's deadline.
		for i := range len(text) {
			_, err = c.Write([]byte{text[i]})
			require.NoError(t, err)
		}
		return bufio.NewReader(c)
	}
	for _, text := range []string{"GET /version HTTP/1.0\r\n\r\n", "PROPFIND / HTTP/1.0\r\n\r\n", "PRI * HTTP/1.0\r\n\r\n"} {
		line, err := speak(text).ReadString('\n')
		require.NoError(t, err, text)
		require.Contains(t, line, "HTTP/1.")
	}
	// gRPC's transport answers with a SETTINGS frame: three bytes of length and
	// a type of 4.
	frame := make([]byte, 4)
	_, err := io.ReadFull(speak(http2Preface+"\x00\x00\x00\x04\x00\x00\x00\x00\x00"), frame)
	require.NoError(t, err)
	require.EqualValues(t, 4, frame[3])
}
