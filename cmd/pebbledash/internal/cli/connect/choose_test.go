package connect

import (
	"net"
	"net/url"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/app/options"
	"github.com/pebbledash/pebbledash/pkg/testing/ports"
)

func memberAt(address string, standing standing) *Member {
	o := options.New()
	o.Client.ListenURLs = []url.URL{{Scheme: "http", Host: address}}
	o.Client.AdvertiseURLs = o.Client.ListenURLs
	return &Member{Kind: KindMember, Options: o, standing: standing}
}

func TestDefaultEndpointDecidesAmongEquals(t *testing.T) {
	f := ClientFlags{Endpoints: []string{"127.0.0.1:2379"}}
	first := memberAt("127.0.0.2:2379", inUse)
	second := memberAt("127.0.0.3:2379", inUse)
	atDefault := memberAt("127.0.0.1:2379", inUse)
	require.Equal(t, []*Member{atDefault}, f.preferDefault([]*Member{first, atDefault}))
	require.Len(t, f.preferDefault([]*Member{first, second}), 2)
	require.Len(t, f.preferDefault([]*Member{first, memberAt("127.0.0.1:2379", unused)}), 2)
}

func TestOnlyRefusalProvesDefaultEndpointFree(t *testing.T) {
	free, err := ports.Free(1)
	require.NoError(t, err)
	address := free[0]
	f := ClientFlags{Endpoints: []string{address}}
	found := memberAt("127.0.0.2:2379", inUse)
	require.False(t, f.hasOtherDefault(t.Context(), found, []*Member{found}))

	listener, err := new(net.ListenConfig).Listen(t.Context(), "tcp", address)
	require.NoError(t, err)
	defer listener.Close()
	require.True(t, f.hasOtherDefault(t.Context(), found, []*Member{found}))
	f.dialTimeout = -1 // The attempt times out.
	require.True(t, f.hasOtherDefault(t.Context(), found, []*Member{found}))
}
