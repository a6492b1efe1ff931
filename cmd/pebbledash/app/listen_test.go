package app

import (
	"net"
	"net/url"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/ports"
)

func TestListenUnix(t *testing.T) {
	path := filepath.Join(t.TempDir(), "socket")
	u, err := url.Parse("unix://" + path)
	require.NoError(t, err)

	first, err := listen([]url.URL{*u}, nil)
	require.NoError(t, err)
	_, err = listen([]url.URL{*u}, nil)
	require.ErrorContains(t, err, "is in use")
	conn, err := net.Dial("unix", path)
	require.NoError(t, err, "the socket in use must stay open")
	conn.Close()

	// Simulate a killed process, which leaves its socket file behind.
	require.NoError(t, closeAll(first))
	killed, err := net.ListenUnix("unix", &net.UnixAddr{Name: path, Net: "unix"})
	require.NoError(t, err)
	killed.SetUnlinkOnClose(false)
	require.NoError(t, killed.Close())
	require.FileExists(t, path)
	second, err := listen([]url.URL{*u}, nil)
	require.NoError(t, err)
	require.NoError(t, closeAll(second))
	require.NoError(t, closeAll(second), "closing again is no error")
	require.NoFileExists(t, path)

	// A datagram socket of another program must not be mistaken for a stale socket and replaced.
	other, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: path, Net: "unixgram"})
	require.NoError(t, err)
	_, err = listen([]url.URL{*u}, nil)
	require.ErrorContains(t, err, "may be in use")
	require.NoError(t, other.Close())
	require.NoError(t, os.Remove(path))

	require.NoError(t, os.WriteFile(path, []byte("precious"), 0o600))
	_, err = listen([]url.URL{*u}, nil)
	require.ErrorContains(t, err, "is not a socket")
	require.FileExists(t, path)
}

// If one listener cannot be opened, the earlier ones are closed.
func TestListenAllOrNothing(t *testing.T) {
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer taken.Close()
	free, err := ports.Listen()
	require.NoError(t, err)
	require.NoError(t, free.Close())

	_, err = listen([]url.URL{
		{Scheme: "http", Host: free.Addr().String()},
		{Scheme: "http", Host: taken.Addr().String()},
	}, nil)
	require.Error(t, err)
	again, err := net.Listen("tcp", free.Addr().String())
	require.NoError(t, err)
	again.Close()
}
