package dial

import (
	"context"
	"errors"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"

	"github.com/pebbledash/pebbledash/pkg/lookup"
)

// fakeDNS fails each lookup, once its channel is closed.
type fakeDNS struct {
	lookup.DNS
	gaveUp chan struct{}
}

func (d fakeDNS) LookupIPAddr(context.Context, string) ([]net.IPAddr, error) {
	<-d.gaveUp
	return nil, errors.New("i/o timeout")
}

// A timeout names the lookup that has failed or still runs. It waits for that lookup only if it does not cover it.
func TestTimeoutWithDeadNameServers(t *testing.T) {
	// Nothing accepts this listener's connections, so gRPC times out whatever its own lookup of localhost finds.
	l, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer l.Close()
	_, port, err := net.SplitHostPort(l.Addr().String())
	require.NoError(t, err)
	dns := fakeDNS{gaveUp: make(chan struct{})}
	connect := func(host string, coversLookup bool) error {
		cfg := Config{Endpoints: []string{host + ":" + port}, DialTimeout: 10 * time.Millisecond, TimeoutCoversLookup: coversLookup}
		_, err := firstWith(t.Context(), cfg, lookup.New(lookup.Config{DNS: dns}), func(context.Context, *grpc.ClientConn) error { return nil })
		return err
	}

	require.ErrorContains(t, connect("localhost", true), "the DNS lookup has failed: the name servers have not answered for localhost")
	require.NotContains(t, connect("127.0.0.1", true).Error(), "DNS")
	close(dns.gaveUp)
	require.ErrorContains(t, connect("localhost", false), "the DNS lookup has failed: i/o timeout")
}
