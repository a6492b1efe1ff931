package crash_test

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/pebbledash/pebbledash/pkg/testing/etcdclient"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// electionTimeout is the default of the members' --election-timeout.
const electionTimeout = time.Second

// cluster holds the members of one round of TestOutages.
type cluster struct {
	t *testing.T
	// cfg is the configuration that all members share.
	cfg server.Config
	// members are those that have been started and not removed, oldest first. The first takes the load, and stays.
	members server.Cluster
	// voters are the voters according to the acknowledged changes, oldest first.
	voters server.Cluster
	// otherVoters are the voters that a member might assume instead: those before the last change, or those after a
	// change that was not answered. Without such a doubt, otherVoters equals voters.
	otherVoters server.Cluster

	conns       map[*server.Server]*grpc.ClientConn
	metricsURLs map[*server.Server]string
}

// startCluster starts the initial members.
func startCluster(t *testing.T, program string, size int, shortLogs bool) *cluster {
	t.Helper()
	c := &cluster{t: t, cfg: serverConfig(t), conns: map[*server.Server]*grpc.ClientConn{}, metricsURLs: map[*server.Server]string{}}
	c.cfg.Binary = program
	// Allow membership changes in quick succession.
	c.cfg.Args = append(c.cfg.Args, "--strict-reconfig-check=false")
	if !shortLogs {
		// Write the state to disk rarely, so that a killed member's state lacks some applied entries.
		c.cfg.Args = append(c.cfg.Args, "--snapshot-count=100000")
	}
	for range size {
		c.members = append(c.members, c.newMember())
	}
	c.members.SetInitialCluster()
	require.NoError(t, c.members.Start(t.Context()))
	c.voters = slices.Clone(c.members)
	c.otherVoters = c.voters
	return c
}

// newMember configures a member without starting it.
func (c *cluster) newMember() *server.Server {
	// A member without a leader does not serve its client URL, so its metrics need their own.
	urls, err := server.FreeURLs(1)
	require.NoError(c.t, err)
	cfg := c.cfg
	cfg.Name = server.MemberName(len(c.conns))
	cfg.DataDir = filepath.Join(cfg.DataDir, cfg.Name)
	cfg.Args = append(slices.Clone(cfg.Args), "--listen-metrics-urls="+urls[0])
	m, err := server.New(cfg)
	require.NoError(c.t, err)
	c.t.Cleanup(func() { server.End(c.t, m) })
	c.conns[m] = etcdclient.Connect(c.t, nil, m.Endpoint())[0]
	c.metricsURLs[m] = urls[0]
	return m
}

// setProgram sets the program of all later starts.
func (c *cluster) setProgram(program string) {
	c.cfg.Binary = program
	for m := range c.conns {
		m.Config().Binary = program
	}
}

// isMajority reports whether the given members can certainly elect a leader.
func (c *cluster) isMajority(some server.Cluster) bool {
	return server.IsMajority(some, c.voters) && server.IsMajority(some, c.otherVoters)
}

// isMinority reports whether the given members are certainly too few to elect a leader.
func (c *cluster) isMinority(some server.Cluster) bool {
	return !server.IsMajority(some, c.voters) && !server.IsMajority(some, c.otherVoters)
}

// admin returns the connections to the given members.
func (c *cluster) admin(some server.Cluster) (admin etcdclient.Admin) {
	for _, m := range some {
		admin = append(admin, c.conns[m])
	}
	return admin
}

// leader waits until there is a leader, and returns it.
func (c *cluster) leader(ctx context.Context) (*server.Server, error) {
	running := c.members.Running()
	i, _, err := c.admin(running).Leader(ctx)
	if err != nil {
		return nil, err
	}
	return running[i], nil
}

// tryMakeLeader asks the leader to hand over to the given member, and reports whether it did.
func (c *cluster) tryMakeLeader(ctx context.Context, to *server.Server) bool {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout/5)
	defer cancel()
	from, err := c.leader(ctx)
	if err != nil || from == to {
		return false
	}
	next, err := c.admin(server.Cluster{to}).Status(ctx, 0)
	if err != nil {
		return false
	}
	_, err = pb.NewMaintenanceClient(c.conns[from]).MoveLeader(ctx, &pb.MoveLeaderRequest{TargetID: next.Header.MemberId})
	return err == nil
}

// checkVoters checks that the cluster lists the expected voters.
func (c *cluster) checkVoters(ctx context.Context) error {
	listed, err := c.admin(c.voters).Members(ctx)
	if err != nil {
		return err
	}
	var want, got []string
	for _, m := range c.voters {
		want = append(want, m.PeerURL())
	}
	for _, m := range listed {
		if !m.IsLearner {
			got = append(got, m.PeerURLs...)
		}
	}
	slices.Sort(want)
	slices.Sort(got)
	if !slices.Equal(want, got) {
		return fmt.Errorf("the voters are %v, want %v", got, want)
	}
	return nil
}

// checkRunning returns an error if one of the given members has exited.
func checkRunning(some server.Cluster) error {
	if exited := some.Without(some.Running()...); len(exited) > 0 {
		return fmt.Errorf("%s exited unexpectedly", exited)
	}
	return nil
}

// The metrics that the test reads.
const (
	hasLeaderMetric   = "etcd_server_has_leader"
	coreAppliedMetric = `pebbledash_group_applied_index{group="core"}`
)

// metric returns the value of one of a member's metrics.
func (c *cluster) metric(ctx context.Context, m *server.Server, name string) (float64, error) {
	page, err := server.Fetch(ctx, nil, c.metricsURLs[m]+"/metrics")
	if err != nil {
		return 0, err
	}
	for line := range strings.Lines(page) {
		if value, ok := strings.CutPrefix(line, name+" "); ok {
			return strconv.ParseFloat(strings.TrimSpace(value), 64)
		}
	}
	return 0, fmt.Errorf("%s has no metric %s", m.Name(), name)
}

// An error page must not count as the metrics of a member that has no leader.
func TestErrorPageIsNotMetrics(t *testing.T) {
	pages := httptest.NewServer(http.NotFoundHandler())
	defer pages.Close()
	m := &server.Server{}
	c := &cluster{metricsURLs: map[*server.Server]string{m: pages.URL}}
	_, err := c.metric(t.Context(), m, hasLeaderMetric)
	require.Error(t, err)
}

// isStale reads a killed member's files. It reports whether core's log goes beyond an index, and its state does not.
func isStale(ctx context.Context, m *server.Server, index uint64) (bool, error) {
	out, err := exec.CommandContext(ctx, m.Config().Binary, "groups", "-w", "json", m.DataDir()).Output()
	if err != nil {
		return false, fmt.Errorf("groups of %s: %w", m.Name(), err)
	}
	var files struct {
		Groups []struct {
			Name    string
			Applied uint64 `json:"applied_index"`
			Last    uint64 `json:"last_index"`
		}
	}
	if err := json.Unmarshal(out, &files); err != nil {
		return false, err
	}
	for _, g := range files.Groups {
		if g.Name == "core" {
			return g.Applied <= index && g.Last > index, nil
		}
	}
	return false, fmt.Errorf("%s has no group core", m.Name())
}
