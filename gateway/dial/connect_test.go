package dial

import (
	"net/url"
	"testing"

	"github.com/stretchr/testify/require"
)

// gRPC parses its target as a URL. The zone of an IPv6 address must survive that. The test makes no call, so gRPC does
// not dial.
func TestIPv6Zone(t *testing.T) {
	for _, endpoint := range []string{"[::1%lo]:1", "[::1%25lo]:1", "http://[::1%lo]:1", "http://[::1%25lo]:1"} {
		conn, err := connect(Config{}, endpoint)
		require.NoError(t, err, endpoint)
		require.NoError(t, conn.Close())
		target, err := url.Parse(conn.Target())
		require.NoError(t, err, endpoint)
		require.Equal(t, "/[::1%lo]:1", target.Path, endpoint)
	}
}
