package peer

import (
	"crypto/tls"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/bufferpool"
)

// The zone of an IPv6 address must not break gRPC's target, and is not part of the name in a certificate.
func TestURLWithZone(t *testing.T) {
	config := &tls.Config{}
	d := dialer{buffers: new(bufferpool.Pool), origin: DialConfig{TLS: func() *tls.Config { return config }}}
	l, err := d.open("https://[::1%25lo]:2380")
	require.NoError(t, err)
	l.close()
	require.Equal(t, "::1", config.ServerName)
}
