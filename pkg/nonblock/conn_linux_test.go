package nonblock

import (
	"bytes"
	"io"
	"net"
	"slices"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/net/nettest"
)

func pipe() (c1, c2 net.Conn, stop func(), err error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, nil, nil, err
	}
	defer l.Close()
	if c1, err = net.Dial("tcp", l.Addr().String()); err != nil {
		return nil, nil, nil, err
	}
	if c2, err = l.Accept(); err != nil {
		return nil, nil, nil, err
	}
	return Wrap(c1), Wrap(c2), func() {
		_ = c1.Close()
		_ = c2.Close()
	}, nil
}

// TestConn runs the standard test suite for net.Conn implementations: deadlines, closing and concurrent calls.
func TestConn(t *testing.T) { nettest.TestConn(t, pipe) }

func TestErrors(t *testing.T) {
	c1, c2, stop, err := pipe()
	require.NoError(t, err)
	defer stop()
	require.NoError(t, c1.(*conn).SetLinger(0))
	require.NoError(t, c1.Close())

	_, err = c1.Write([]byte("x"))
	require.ErrorIs(t, err, net.ErrClosed)
	require.Regexp(t, `^write tcp \S+: use of closed network connection$`, err.Error())
	n, err := c2.Read(make([]byte, 1))
	require.Zero(t, n)
	require.ErrorIs(t, err, syscall.ECONNRESET)
	require.Regexp(t, `^read tcp \S+: read: connection reset by peer$`, err.Error())
}

func TestWritev(t *testing.T) {
	c1, c2, stop, err := pipe()
	require.NoError(t, err)
	defer stop()
	raw, err := c1.(*conn).SyscallConn()
	require.NoError(t, err)
	for _, times := range []int{1, maxRawParts} {
		parts := slices.Repeat([][]byte{[]byte("ab"), nil, []byte("c")}, times)
		want := bytes.Join(parts, nil)
		require.NoError(t, raw.Control(func(fd uintptr) {
			n, err := Writev(fd, parts)
			require.NoError(t, err)
			require.Len(t, want, n)
		}))
		got := make([]byte, len(want))
		_, err := io.ReadFull(c2, got)
		require.NoError(t, err)
		require.Equal(t, want, got)
	}
}
