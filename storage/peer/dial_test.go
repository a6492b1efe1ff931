package peer

import (
	"crypto/tls"
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/bufferpool"
	"github.com/pebbledash/pebbledash/pkg/testing/ports"
)

// The dialer must accept an IPv6 address with a zone, such as ::1%lo. The TLS server name must omit the zone.
func TestURLWithZone(t *testing.T) {
	config := &tls.Config{}
	d := dialer{buffers: new(bufferpool.Pool), cfg: DialConfig{TLS: func() *tls.Config { return config }}}
	l, err := d.open("https://[::1%25lo]:2380")
	require.NoError(t, err)
	l.close()
	require.Equal(t, "::1", config.ServerName)
}

// A member with an IPv6 source address must still be able to dial an IPv4 URL.
func TestSourceOfOtherIPVersion(t *testing.T) {
	closed, err := ports.Free(1)
	require.NoError(t, err)
	_, err = Ask(t.Context(), []string{"http://" + closed[0]}, DialConfig{Addr: netip.IPv6Loopback(), Timeout: time.Minute}, 0, nil)
	require.ErrorContains(t, err, "connection refused")
}
