package connmux

import (
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/entrance"
)

// corkSpy records whether its socket was corked during the last write.
type corkSpy struct {
	entrance.Wrapper
	t         *testing.T
	wasCorked bool
}

func (s *corkSpy) isCorked() bool {
	socket, err := s.SyscallConn()
	require.NoError(s.t, err)
	var value int
	require.NoError(s.t, socket.Control(func(fd uintptr) { value, err = syscall.GetsockoptInt(int(fd), syscall.IPPROTO_TCP, syscall.TCP_CORK) }))
	require.NoError(s.t, err)
	return value != 0
}

func (s *corkSpy) Write(b []byte) (int, error) {
	s.wasCorked = s.isCorked()
	return s.Conn.Write(b)
}

// A cork that stayed would delay every later answer by 200 ms.
func TestOnlyLongWritesAreCorked(t *testing.T) {
	sink := httptest.NewTLSServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { _, _ = io.Copy(io.Discard, r.Body) }))
	defer sink.Close()
	raw, err := net.Dial("tcp", sink.Listener.Addr().String())
	require.NoError(t, err)
	defer raw.Close()
	spy := &corkSpy{Wrapper: entrance.Wrapper{Conn: raw}, t: t}
	c := &conn{Wrapper: entrance.Wrapper{Conn: tls.Client(spy, &tls.Config{InsecureSkipVerify: true})}}
	for _, b := range [][]byte{[]byte("PUT / HTTP/1.0\r\nContent-Length: 9999999\r\n\r\n"), make([]byte, minCorkBytes), {0}} {
		_, err := c.Write(b)
		require.NoError(t, err)
		require.Equal(t, len(b) >= minCorkBytes, spy.wasCorked)
		require.False(t, spy.isCorked())
	}
}
