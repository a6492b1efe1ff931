package outage

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/testing/etcdclient"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

const (
	// initialSize is the initial number of members.
	initialSize = 3
	// finalSize is the number of members after the cluster has grown.
	finalSize = 5
	// testTimeout is the timeout of every wait.
	testTimeout  = time.Minute
	pollInterval = 20 * time.Millisecond
	// electionTimeout is the members' --election-timeout.
	electionTimeout = time.Second
)

// cluster holds the members that one round of the test runs.
type cluster struct {
	t   *testing.T
	clk clock.Clock
	// members has the initial members, and then those added during the round. conns and metricsURLs have the same order.
	members     server.Cluster
	conns       etcdclient.Admin
	metricsURLs []string
	// voters lists the possible sets of voting members. There is one set, or two if the outcome of a membership change
	// is unknown.
	voters []server.Cluster
}

// newCluster starts the initial members.
func newCluster(t *testing.T, program string) *cluster {
	t.Helper()
	members := server.PrepareCluster(t, server.Config{Binary: program, Args: []string{
		"--strict-reconfig-check=false", "--max-learners=2",
		fmt.Sprint("--heartbeat-interval=", electionTimeout.Milliseconds()/10), fmt.Sprint("--election-timeout=", electionTimeout.Milliseconds()),
	}}, finalSize)
	urls, err := server.FreeURLs(finalSize)
	require.NoError(t, err)
	for i, m := range members {
		m.AddArgs("--listen-metrics-urls=" + urls[i])
	}
	first := members[:initialSize]
	first.SetInitialCluster()
	require.NoError(t, first.Start(t.Context()))
	for _, m := range members {
		m.AddArgs("--initial-cluster-state=existing")
	}
	return &cluster{t, clock.Real{}, members, etcdclient.Connect(t, nil, members.Endpoints()...), urls, []server.Cluster{first}}
}

// isMajority reports whether the given members can certainly elect a leader.
func (c *cluster) isMajority(some server.Cluster) bool {
	return !slices.ContainsFunc(c.voters, func(v server.Cluster) bool { return !server.IsMajority(some, v) })
}

// isMinority reports whether the given members are certain to be too few to elect a leader.
func (c *cluster) isMinority(some server.Cluster) bool {
	return !slices.ContainsFunc(c.voters, func(v server.Cluster) bool { return server.IsMajority(some, v) })
}

// hasLeaderMetric is the metric that reports whether a member knows a leader.
const hasLeaderMetric = "etcd_server_has_leader"

// metricIsOne reports whether a member's metric has the value 1. ok is false if the member does not serve its metrics.
func (c *cluster) metricIsOne(ctx context.Context, m *server.Server, metric string) (is, ok bool) {
	page, err := server.Fetch(ctx, nil, c.metricsURLs[slices.Index(c.members, m)]+"/metrics")
	return strings.Contains(page, "\n"+metric+" 1\n"), err == nil
}

// An error page must not count as the metrics of a member that has no leader.
func TestErrorPageIsNotMetrics(t *testing.T) {
	pages := httptest.NewServer(http.NotFoundHandler())
	defer pages.Close()
	_, ok := (&cluster{members: server.Cluster{nil}, metricsURLs: []string{pages.URL}}).metricIsOne(t.Context(), nil, hasLeaderMetric)
	require.False(t, ok)
}

// read reads all keys linearizably from m, and returns the revision of each key.
func (c *cluster) read(ctx context.Context, m *server.Server) (map[string]int64, error) {
	r, err := pb.NewKVClient(c.conns[slices.Index(c.members, m)]).Range(ctx, &pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}}, grpc.WaitForReady(true))
	if err != nil {
		return nil, err
	}
	there := map[string]int64{}
	for _, kv := range r.Kvs {
		if string(kv.Value) == string(kv.Key) {
			there[string(kv.Key)] = kv.ModRevision
		}
	}
	return there, nil
}
