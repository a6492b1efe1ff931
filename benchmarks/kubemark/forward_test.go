//go:build linux

package main

import (
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/tcpproxy"
)

func anEcho(t *testing.T) *httptest.Server {
	t.Helper()
	server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { _, _ = io.WriteString(w, r.URL.Path) }))
	t.Cleanup(server.Close)
	return server
}

func TestForward(t *testing.T) {
	server := anEcho(t)
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer listener.Close()
	go tcpproxy.Serve(listener, func() string { return server.URL })
	resp, err := server.Client().Get("https://" + listener.Addr().String() + "/hello")
	require.NoError(t, err)
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	require.NoError(t, err)
	require.Equal(t, "/hello", string(body))
}

func TestConsoleProxy(t *testing.T) {
	server := anEcho(t)
	proxy := consoleProxy("127.0.0.1:9", server.Listener.Addr().String(), server.Client().Transport.(*http.Transport).TLSClientConfig)
	for url, want := range map[string]int{
		"http://127.0.0.1:9/console/keys":    http.StatusOK,
		"http://example.com:9/console/":      http.StatusForbidden,
		"http://127.0.0.1:9/console/../apis": http.StatusForbidden,
	} {
		answer := httptest.NewRecorder()
		proxy.ServeHTTP(answer, httptest.NewRequest(http.MethodGet, url, http.NoBody))
		require.Equal(t, want, answer.Code, url)
	}
}

func TestConsoleProxyWithoutMember(t *testing.T) {
	server := anEcho(t)
	server.Close()
	answer := httptest.NewRecorder()
	consoleProxy("127.0.0.1:9", server.Listener.Addr().String(), nil).
		ServeHTTP(answer, httptest.NewRequest(http.MethodGet, "http://127.0.0.1:9/console/", http.NoBody))
	require.Equal(t, http.StatusBadGateway, answer.Code)
	require.Contains(t, answer.Body.String(), "No member answers")
}
