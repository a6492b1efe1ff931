package serving

import (
	"context"
	"crypto/x509"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
)

// fakeDNS maps a name or an address to its answer. Other lookups hang.
type fakeDNS map[string]string

func (d fakeDNS) LookupHost(ctx context.Context, name string) ([]string, error) {
	if answer, ok := d[name]; ok {
		return []string{answer}, nil
	}
	<-ctx.Done()
	return nil, ctx.Err()
}

func (d fakeDNS) LookupAddr(ctx context.Context, address string) ([]string, error) {
	return d.LookupHost(ctx, address)
}

// One matching lookup admits a member, even if the lookup in the other direction hangs.
func TestAddressCheckWithHangingDNS(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		check := func(dns fakeDNS) error {
			return checkAddress(context.Background(), dns, &x509.Certificate{DNSNames: []string{"a.test"}}, "192.0.2.1:1")
		}
		require.NoError(t, check(fakeDNS{"192.0.2.1": "a.test."}))
		twoNames := &x509.Certificate{DNSNames: []string{"hangs.test", "a.test"}}
		require.NoError(t, checkAddress(context.Background(), fakeDNS{"a.test": "192.0.2.1"}, twoNames, "192.0.2.1:1"))
		require.NoError(t, check(fakeDNS{"a.test": "192.0.2.1"}))
		require.NoError(t, check(fakeDNS{"a.test": "192.0.2.1", "192.0.2.1": "b.test."}))
		require.NoError(t, check(fakeDNS{"a.test": "192.0.2.2", "192.0.2.1": "a.test."}))
		require.ErrorContains(t, check(fakeDNS{"a.test": "192.0.2.2", "192.0.2.1": "b.test."}), "comes from 192.0.2.1")
	})
}
