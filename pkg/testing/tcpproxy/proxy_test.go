package tcpproxy

import (
	"net"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/ports"
)

// newServer starts a server that answers each byte with its own letter, and returns its URL.
func newServer(t *testing.T, letter byte) string {
	t.Helper()
	l, err := ports.Listen()
	require.NoError(t, err)
	t.Cleanup(func() { _ = l.Close() })
	go func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			go func() {
				defer c.Close()
				for _, err := c.Read([]byte{0}); err == nil; _, err = c.Read([]byte{0}) {
					_, _ = c.Write([]byte{letter})
				}
			}()
		}
	}()
	return "http://" + l.Addr().String()
}

func dial(t *testing.T, p *Proxy) net.Conn {
	t.Helper()
	c, err := net.Dial("tcp", addressOf(p.URL()))
	require.NoError(t, err)
	t.Cleanup(func() { _ = c.Close() })
	return c
}

// ask returns the letter of the server, or "" if the connection has ended.
func ask(c net.Conn) string {
	b := []byte{0}
	_, _ = c.Write(b) // The read notices a failure.
	n, _ := c.Read(b)
	return string(b[:n])
}

func TestTargetCutAndRefusal(t *testing.T) {
	p := New(t, Config{Target: newServer(t, 'a')})
	old := dial(t, p)
	require.Equal(t, "a", ask(old))
	p.SetTarget(newServer(t, 'b'))
	require.Equal(t, "b", ask(dial(t, p)))

	p.Refuse(true)
	require.Empty(t, ask(dial(t, p)))
	require.Equal(t, "a", ask(old))
	p.Cut()
	require.Empty(t, ask(old))
	p.Refuse(false)
	require.Equal(t, "b", ask(dial(t, p)))
	require.Equal(t, []int{4, 1}, []int{p.NumAccepted(), p.NumRefused()})
}

func TestOnPieceEndsConnection(t *testing.T) {
	p := New(t, Config{Target: newServer(t, 'a'), OnPiece: func(piece Piece) bool { return !piece.IsReply || piece.TotalBytes <= 2 }})
	c := dial(t, p)
	require.Equal(t, []string{"a", "a", ""}, []string{ask(c), ask(c), ask(c)})
}

// A silent connection still reads, even after a cut, but the server gets nothing.
func TestSilence(t *testing.T) {
	pieces := make(chan Piece, 100)
	p := New(t, Config{Target: newServer(t, 'a'), OnPiece: func(piece Piece) bool {
		pieces <- piece
		return true
	}})
	c := dial(t, p)
	require.Equal(t, "a", ask(c))
	require.Equal(t, []Piece{{Bytes: 1, TotalBytes: 1}, {IsReply: true, Bytes: 1, TotalBytes: 1}}, []Piece{<-pieces, <-pieces})
	p.Silence()
	p.Cut()
	for total := int64(2); total < 50; total++ {
		_, err := c.Write([]byte{0})
		require.NoError(t, err)
		require.Equal(t, Piece{Bytes: 1, TotalBytes: total}, <-pieces)
	}
}
