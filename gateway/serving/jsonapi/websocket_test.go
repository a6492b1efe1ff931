package jsonapi

import (
	"bufio"
	"bytes"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/gorilla/websocket"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

// open opens a WebSocket to handler, with a limit of 100 bytes for each message.
func open(t *testing.T, header http.Header, handler http.HandlerFunc) *websocket.Conn {
	t.Helper()
	server := httptest.NewServer(New(t.Context(), Config{Logger: slog.New(slog.DiscardHandler)}).webSockets(100, handler))
	t.Cleanup(server.Close)
	conn, _, err := websocket.DefaultDialer.DialContext(t.Context(), "ws://"+server.Listener.Addr().String()+Path+"watch", header)
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	require.NoError(t, conn.SetReadDeadline(clock.Real{}.Now().Add(20*time.Second)))
	return conn
}

func TestWebSocketMessagesAreBounded(t *testing.T) {
	got := make(chan string, 2)
	conn := open(t, nil, func(_ http.ResponseWriter, r *http.Request) {
		for lines := bufio.NewScanner(r.Body); lines.Scan(); {
			got <- lines.Text()
		}
		close(got)
	})
	for _, n := range []int{100, 101} {
		require.NoError(t, conn.WriteMessage(websocket.TextMessage, bytes.Repeat([]byte("x"), n)))
	}
	_, _, err := conn.ReadMessage()
	require.True(t, websocket.IsCloseError(err, websocket.CloseMessageTooBig), "%v", err)
	require.Len(t, <-got, 100)
	require.Empty(t, <-got)
}

// Browsers send their token in a cookie or in the Sec-WebSocket-Protocol header. Other clients may use Authorization.
func TestWebSocketTokens(t *testing.T) {
	for _, header := range []http.Header{
		{"Sec-Websocket-Protocol": {"Bearer, secret"}},
		{"Sec-Websocket-Protocol": {"Bearer,secret"}},
		{"Cookie": {"token=secret"}},
		{"Authorization": {"Bearer secret"}},
	} {
		got := make(chan string, 1)
		conn := open(t, header, func(_ http.ResponseWriter, r *http.Request) {
			got <- r.Header.Get("Authorization")
		})
		require.Equal(t, "Bearer secret", <-got)
		_, _, err := conn.ReadMessage()
		require.True(t, websocket.IsCloseError(err, websocket.CloseNormalClosure), "%v", err)
	}
}
