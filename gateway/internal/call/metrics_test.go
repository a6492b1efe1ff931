package call

import (
	"fmt"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/tap"

	"github.com/pebbledash/pebbledash/gateway/internal/service"
	"github.com/pebbledash/pebbledash/storage/route"
)

func TestBadClientVersion(t *testing.T) {
	reg := prometheus.NewRegistry()
	in := NewInterceptor(new(service.Base), Config{Registerer: reg, Routes: route.CoreOnly()})
	in.AddMethods(map[string]grpc.ServiceInfo{pb.KV_ServiceDesc.ServiceName: {Methods: []grpc.MethodInfo{{Name: "Put"}}}})
	tapWith := func(version string) error {
		header := metadata.Pairs(rpctypes.MetadataClientAPIVersionKey, version)
		_, err := in.Tap(t.Context(), &tap.Info{FullMethodName: pb.KV_Put_FullMethodName, Header: header})
		return err
	}
	// Call Tap directly, because gRPC's client refuses to send a version that is not valid UTF-8.
	require.Equal(t, rpctypes.ErrGRPCInvalidClientAPIVersion, tapWith("\xff"))
	require.NoError(t, tapWith("3.7.0"))
	require.NoError(t, tapWith(strings.Repeat("x", 100_000)))
	for i := range 2 * maxClientVersions {
		require.NoError(t, tapWith(fmt.Sprint("made up ", i)))
	}
	families, err := reg.Gather()
	require.NoError(t, err)
	for _, f := range families {
		if f.GetName() == "etcd_server_client_requests_total" {
			require.LessOrEqual(t, len(f.Metric), 2*(maxClientVersions+1))
			require.GreaterOrEqual(t, len(f.Metric), 2*maxClientVersions)
			for _, m := range f.Metric {
				for _, l := range m.Label {
					require.LessOrEqual(t, len(l.GetValue()), maxClientVersionLen)
				}
			}
			return
		}
	}
	t.Fatal("etcd_server_client_requests_total is missing")
}

// Two overlapping calls with the same new version count as one version toward maxClientVersions.
func TestClientVersionIsCountedOnce(t *testing.T) {
	var m metrics
	overlapped := false
	// Prometheus calls this while the first call creates its counters, before that call has stored them.
	secondCall := func(version string) string {
		if !overlapped {
			overlapped = true
			m.countVersion(version, false)
		}
		return version
	}
	m.clientRequests = prometheus.V2.NewCounterVec(prometheus.CounterVecOpts{ //nolint:promlinter // It lacks the V2 API.
		CounterOpts:    prometheus.CounterOpts{Name: "requests_total"},
		VariableLabels: prometheus.ConstrainedLabels{{Name: "type"}, {Name: "version", Constraint: secondCall}},
	})
	m.countVersion("3.7.0", false)
	require.True(t, overlapped)
	require.EqualValues(t, 1, m.versionCount.Load())
}
