package watchsvc

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"net"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"

	"github.com/pebbledash/pebbledash/gateway/internal/memory"
)

// roomStreams is the number of streams that fit a sharesRig without pressure.
const roomStreams = 1024

type sharesRig struct {
	shares
	// ended counts the displaced streams of each address.
	ended map[client]int
}

func newSharesRig(p memory.Pressure) *sharesRig {
	r := &sharesRig{ended: map[client]int{}}
	r.budget = memory.NewBudget(roomStreams * grpcStreamBytes / 2)
	r.budget.SetPressure(p)
	r.onExcess = func() {}
	return r
}

func fromAddress(host byte, port int) context.Context {
	return peer.NewContext(context.Background(), &peer.Peer{Addr: &net.TCPAddr{IP: net.IPv4(10, 0, 0, host), Port: port}})
}

// openUpTo opens streams until one is refused.
func (r *sharesRig) openUpTo(ctx context.Context, n int) (opened []*share) {
	for len(opened) < n {
		s := r.open(ctx, grpcStreamBytes, func() { r.ended[clientOf(ctx)]++ })
		if s == nil {
			break
		}
		opened = append(opened, s)
	}
	return opened
}

func TestRoomFollowsThePressure(t *testing.T) {
	for p, want := range map[memory.Pressure]int{
		memory.PressureNone: roomStreams, memory.PressureSome: roomStreams / 2,
		memory.PressureHigh: roomStreams / 4, memory.PressureCritical: roomStreams / 8,
	} {
		r := newSharesRig(p)
		opened := r.openUpTo(fromAddress(1, 1), 2*roomStreams)
		require.Len(t, opened, want)
		require.False(t, opened[0].grow(watchBytes))
		opened[1].close()
		require.True(t, opened[0].grow(watchBytes))
		for _, s := range opened {
			s.close()
		}
		require.Empty(t, r.ended)
		require.Zero(t, r.all.bytes)
		require.Empty(t, r.all.byName)
	}
}

func TestOneClientCannotTakeAllWatches(t *testing.T) {
	hog := fromAddress(1, 1)
	for name, other := range map[string]context.Context{"another address": fromAddress(2, 1), "another connection": fromAddress(1, 2)} {
		t.Run(name, func(t *testing.T) {
			r := newSharesRig(memory.PressureNone)
			taken := r.openUpTo(hog, roomStreams)
			require.Empty(t, r.openUpTo(hog, 1))
			require.Len(t, r.openUpTo(other, roomStreams), roomStreams/3)
			require.Equal(t, map[client]int{clientOf(hog): roomStreams / 3}, r.ended)
			require.Empty(t, r.openUpTo(hog, 1), "the streams must not come back")
			require.False(t, taken[roomStreams-1].grow(watchBytes), "the newest stream has ended")
			require.EqualValues(t, roomStreams*grpcStreamBytes, r.all.bytes)
		})
	}
}

func TestMoreConnectionsGainNothing(t *testing.T) {
	r := newSharesRig(memory.PressureSome)
	apiserver := fromAddress(2, 1)
	require.Len(t, r.openUpTo(apiserver, 100), 100)
	for port := range 2 * roomStreams {
		r.openUpTo(fromAddress(1, port), 10)
	}
	require.EqualValues(t, roomStreams/2*grpcStreamBytes, r.all.bytes)
	require.Zero(t, r.ended[clientOf(apiserver)])
	require.Len(t, r.openUpTo(apiserver, 50), 50)
}

// Small clients are served even if nobody can be displaced. Critical pressure then takes from the largest.
func TestCriticalPressureEndsStreamsOfTheLargest(t *testing.T) {
	const few = littleBytes / grpcStreamBytes
	r := newSharesRig(memory.PressureHigh)
	bystander := fromAddress(255, 1)
	r.openUpTo(bystander, 1)
	for host := range byte(100) {
		require.Len(t, r.openUpTo(fromAddress(host, 1), few), few)
	}
	require.True(t, r.shed())
	require.Empty(t, r.ended)
	r.budget.SetPressure(memory.PressureCritical)
	require.True(t, r.shed(), "one step must not end all")
	for r.shed() {
	}
	require.EqualValues(t, roomStreams/8*grpcStreamBytes, r.all.bytes)
	require.Zero(t, r.ended[clientOf(bystander)])
}

func TestHighPressureEndsSomeIdleStreams(t *testing.T) {
	r := newSharesRig(memory.PressureNone)
	require.Len(t, r.openUpTo(fromAddress(1, 1), roomStreams), roomStreams)
	r.budget.SetPressure(memory.PressureHigh)
	for range 2 * shedShare {
		r.shed()
	}
	require.EqualValues(t, roomStreams/2*grpcStreamBytes, r.all.bytes)
}

func TestCertificateNamesTheClient(t *testing.T) {
	state := tls.ConnectionState{PeerCertificates: []*x509.Certificate{{Subject: pkix.Name{CommonName: "apiserver"}}}}
	ctx := peer.NewContext(t.Context(), &peer.Peer{Addr: &net.TCPAddr{IP: net.IPv6loopback, Port: 1}, AuthInfo: credentials.TLSInfo{State: state}})
	require.Equal(t, client{"apiserver", "[::1]:1"}, clientOf(ctx))
	require.Equal(t, client{"10.0.0.1", "10.0.0.1:2"}, clientOf(fromAddress(1, 2)))
}
