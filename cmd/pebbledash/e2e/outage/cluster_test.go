package outage

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/pebbledash/pebbledash/pkg/clock"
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
	// maxResponseBytes is large enough for a read of all keys.
	maxResponseBytes = 1 << 30
)

// member holds a member's name and addresses, and its process once it has been started.
type member struct {
	name                  string
	client, peer, metrics string
	conn                  *grpc.ClientConn
	kv                    pb.KVClient
	// srv is nil if the member was never started. isDead is true from the time the member is killed until it is
	// started again.
	srv    *server.Server
	isDead bool
	id     uint64 // set only for added members
}

// isRunning reports whether a member was started and not killed.
func (m *member) isRunning() bool { return m.srv != nil && !m.isDead }

// cluster holds the members that one round of the test runs.
type cluster struct {
	t      *testing.T
	clk    clock.Clock
	folder string
	logs   string
	// program is the path of the members' program.
	program string
	members []*member // in order from m1: the initial members, then those added during the round
	// voters lists the possible sets of voting members. There is one set, or two if the outcome of a membership change
	// is unknown.
	voters [][]*member
}

func newCluster(t *testing.T, program string) *cluster {
	t.Helper()
	c := &cluster{t: t, clk: clock.Real{}, folder: t.TempDir(), logs: t.ArtifactDir(), program: program}
	urls, err := server.FreeURLs(3 * finalSize)
	require.NoError(t, err)
	for i := range finalSize {
		m := &member{name: server.MemberName(i), client: urls[3*i], peer: urls[3*i+1], metrics: urls[3*i+2]}
		m.conn, err = grpc.NewClient("passthrough:///"+strings.TrimPrefix(m.client, "http://"),
			grpc.WithTransportCredentials(insecure.NewCredentials()),
			grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(maxResponseBytes)),
			grpc.WithConnectParams(grpc.ConnectParams{
				Backoff:           backoff.Config{BaseDelay: pollInterval, Multiplier: 1.2, MaxDelay: 10 * pollInterval},
				MinConnectTimeout: time.Second,
			}))
		require.NoError(t, err)
		m.kv = pb.NewKVClient(m.conn)
		c.members = append(c.members, m)
	}
	t.Cleanup(func() {
		for _, m := range c.members {
			_ = m.conn.Close()
			server.End(t, m.srv)
		}
	})
	return c
}

// startAsync starts a member, and does not wait.
func (c *cluster) startAsync(m *member, initial []*member, state string) {
	c.t.Helper()
	var all []string
	for _, i := range initial {
		all = append(all, i.name+"="+i.peer)
	}
	srv, err := server.New(server.Config{
		Binary: c.program, Name: m.name, DataDir: filepath.Join(c.folder, m.name), LogPath: filepath.Join(c.logs, m.name+".log"),
		ClientURL: m.client, PeerURL: m.peer, InitialCluster: strings.Join(all, ","),
		Args: []string{
			"--initial-cluster-state=" + state, "--initial-cluster-token=" + filepath.Base(c.folder),
			"--strict-reconfig-check=false", "--max-learners=2", "--listen-metrics-urls=" + m.metrics,
			fmt.Sprint("--heartbeat-interval=", electionTimeout.Milliseconds()/10), fmt.Sprint("--election-timeout=", electionTimeout.Milliseconds()),
		},
	})
	require.NoError(c.t, err)
	require.NoError(c.t, srv.StartAsync())
	m.srv, m.isDead = srv, false
}

// awaitServing waits until the members serve clients.
func (c *cluster) awaitServing(members ...*member) {
	c.t.Helper()
	late := c.clk.After(testTimeout)
	for _, m := range members {
		select {
		case <-m.srv.Serving():
		case <-m.srv.Exited():
			c.t.Fatalf("%s has exited", m.name)
		case <-late:
			c.t.Fatalf("%s does not serve", m.name)
		}
	}
}

func (c *cluster) startInitialMembers() {
	c.t.Helper()
	first := c.members[:initialSize]
	for _, m := range first {
		c.startAsync(m, first, "new")
	}
	c.awaitServing(first...)
	c.voters = [][]*member{first}
}

// kill sends SIGKILL to the members concurrently.
func (c *cluster) kill(members []*member) {
	c.t.Helper()
	errs := make([]error, len(members))
	var all sync.WaitGroup
	for i, m := range members {
		m.isDead = true
		all.Go(func() { errs[i] = m.srv.Kill() })
	}
	all.Wait()
	require.NoError(c.t, errors.Join(errs...))
}

func (c *cluster) running() []*member {
	return slices.DeleteFunc(slices.Clone(c.members), func(m *member) bool { return !m.isRunning() })
}

// countVoters returns how many of the given members are voters.
func countVoters(voters, members []*member) (n int) {
	for _, m := range members {
		if slices.Contains(voters, m) {
			n++
		}
	}
	return n
}

// isMajority reports whether the given members can certainly elect a leader.
func (c *cluster) isMajority(some []*member) bool {
	return !slices.ContainsFunc(c.voters, func(v []*member) bool { return countVoters(v, some) <= len(v)/2 })
}

// isMinority reports whether the given members are certain to be too few to elect a leader.
func (c *cluster) isMinority(some []*member) bool {
	return !slices.ContainsFunc(c.voters, func(v []*member) bool { return countVoters(v, some) > len(v)/2 })
}

// changeMembership makes a membership change. It tries the given members in turn, until an attempt succeeds or ctx
// ends.
func (c *cluster) changeMembership(ctx context.Context, by []*member, alreadyDoneText string, do func(context.Context, pb.ClusterClient) error) error {
	for i := 0; ; i++ {
		bounded, cancel := context.WithTimeout(ctx, testTimeout/4)
		err := do(bounded, pb.NewClusterClient(by[i%len(by)].conn))
		cancel()
		// An error with alreadyDoneText means that an earlier attempt has succeeded.
		if err == nil || strings.Contains(err.Error(), alreadyDoneText) {
			return nil
		}
		select {
		case <-c.clk.After(pollInterval):
		case <-ctx.Done():
			return fmt.Errorf("%w: %w", ctx.Err(), err)
		}
	}
}

// add adds m to the cluster through the MemberAdd RPC, and sets m.id.
func (c *cluster) add(ctx context.Context, by []*member, m *member, learner bool) error {
	err := c.changeMembership(ctx, by, "Peer URLs already exists", func(ctx context.Context, api pb.ClusterClient) error {
		_, err := api.MemberAdd(ctx, &pb.MemberAddRequest{PeerURLs: []string{m.peer}, IsLearner: learner})
		return err
	})
	if err != nil {
		return err
	}
	return c.changeMembership(ctx, by, "\x00", func(ctx context.Context, api pb.ClusterClient) error {
		r, err := api.MemberList(ctx, &pb.MemberListRequest{Linearizable: true})
		if err != nil {
			return err
		}
		for _, i := range r.Members {
			if slices.Contains(i.PeerURLs, m.peer) {
				m.id = i.ID
				return nil
			}
		}
		return fmt.Errorf("%s was added, but is not in the member list", m.name)
	})
}

// promote makes a learner a voter.
func (c *cluster) promote(ctx context.Context, by []*member, m *member) error {
	return c.changeMembership(ctx, by, "can only promote a learner member", func(ctx context.Context, api pb.ClusterClient) error {
		_, err := api.MemberPromote(ctx, &pb.MemberPromoteRequest{ID: m.id})
		return err
	})
}

// hasLeaderMetric is the metric that reports whether a member knows a leader.
const hasLeaderMetric = "etcd_server_has_leader"

// metricIsOne reports whether a member's metric has the value 1. ok is false if the member does not serve its metrics.
func (c *cluster) metricIsOne(ctx context.Context, m *member, metric string) (is, ok bool) {
	page, err := server.Fetch(ctx, nil, m.metrics+"/metrics")
	return strings.Contains(page, "\n"+metric+" 1\n"), err == nil
}

// An error page must not count as the metrics of a member that has no leader.
func TestErrorPageIsNotMetrics(t *testing.T) {
	pages := httptest.NewServer(http.NotFoundHandler())
	defer pages.Close()
	_, ok := (&cluster{t: t}).metricIsOne(t.Context(), &member{metrics: pages.URL}, hasLeaderMetric)
	require.False(t, ok)
}

// read reads all keys linearizably from m, and returns the revision of each key.
func (m *member) read(ctx context.Context) (map[string]int64, error) {
	r, err := m.kv.Range(ctx, &pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}}, grpc.WaitForReady(true))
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
