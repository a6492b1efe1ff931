package crash_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/pebbledash/pebbledash/pkg/testing/etcdclient"
	"github.com/pebbledash/pebbledash/pkg/testing/seeds"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

const (
	// A cluster grows and shrinks between these sizes.
	initialMembers, maxMembers = 3, 5

	// TestKillCluster divides $PEBBLEDASH_KILLS by killsPerOutage to get its number of cluster outages.
	killsPerOutage = 3

	// minorityDuration is how long a minority runs alone after an outage. It is long enough for an election.
	minorityDuration = 3 * time.Second
)

// cluster holds all members of a session except the one that the clients use.
type cluster struct {
	cfg    server.Config
	others server.Cluster // in the order in which they were added
	joined int
	admin  etcdclient.Admin

	stats clusterStats
}

type clusterStats struct {
	outages, added, removed int
	earlyRestarts           int // members that restarted before the others
	lateRestarts            int // members that stayed down until the cluster worked again
	leaderTransfers         int // leader transfers under load
}

// TestKillCluster repeatedly kills all members of a cluster, and adds and removes members in between. Clients use one
// member, which must obey the same rules as a single server; see doc.go.
func TestKillCluster(t *testing.T) {
	outages := max(1, int(uintFromEnv(t, killsVariable, defaultKills))/killsPerOutage)
	seed := seeds.First()
	t.Logf("%s, %d outages, seed %d", target.Path, outages, seed)

	s := newClusterSession(t, seed)
	s.begin(t)
	s.cluster.admin = etcdclient.Admin{s.conn}
	for range outages {
		if s.hasViolation() {
			break
		}
		s.clusterRound(t)
	}
	s.report(t.Output(), seed)
	t.Logf("%+v", s.cluster.stats)
	if n, lines := s.Violations(); n > 0 {
		for _, line := range lines {
			t.Error(line)
		}
		t.Errorf("%d violations. To repeat the load, though not its timing, run\n"+
			"%s=%s %s=%d %s=%d go test ./cmd/pebbledash/e2e/crash -run TestKillCluster -count=1 -v",
			n, server.TargetVariable, target.Target, seedVariable, seed, killsVariable, outages*killsPerOutage)
	}
}

func newClusterSession(t *testing.T, seed uint64) *session {
	t.Helper()
	s := newIdleSession(seed)
	s.ledger.clustered = true
	cfg := serverConfig(t)
	// Disable the strict check to allow membership changes in quick succession. The high snapshot count delays flushes,
	// so a kill loses recently applied state.
	cfg.Args = append(cfg.Args, "--strict-reconfig-check=false", "--snapshot-count=100000")
	members := server.RunCluster(t, cfg, initialMembers)
	s.server, s.cluster = members[0], &cluster{cfg: cfg, others: members[1:], joined: initialMembers}
	s.recordStart()
	return s
}

// clusterRound changes the membership, kills all members under load, and restarts them in stages.
func (s *session) clusterRound(t *testing.T) {
	t.Helper()
	c := s.cluster
	ctx, cancel := context.WithTimeout(t.Context(), 4*requestTimeout)
	defer cancel()
	if err := s.changeMembers(ctx, t); err != nil {
		s.Violation("cannot change the membership: %v", err)
		return
	}
	size := len(c.others) + 1
	// Kill a minority before the load begins, so that it falls behind.
	early := slices.Clone(c.others[:(size-1)/2])
	if err := early.Kill(); err != nil {
		t.Fatal(err)
	}
	s.load(t, func(ctx context.Context) {
		s.afterAcks(ctx, maxAcks/4)
		s.transferLeadership(ctx, t)
		s.afterAcks(ctx, maxAcks/4)
		s.ledger.expectErrors()
		if err := errors.Join(s.server.Kill(), c.others.Kill()); err != nil {
			t.Fatal(err)
		}
		s.stats.kills++
	})
	if s.hasViolation() {
		return
	}
	c.stats.outages++
	c.stats.earlyRestarts += len(early)
	// First restart the minority that fell behind. Then restart just enough members to form a majority.
	require.NoError(t, early.StartAsync())
	select {
	case <-s.clk.After(minorityDuration):
	case <-ctx.Done():
	}
	enough := size / 2 // s.server needs this many other members for a majority.
	rest := c.others.Without(early...)
	now := max(0, enough-len(early))
	require.NoError(t, rest[:now].StartAsync())
	if err := s.server.Restart(ctx); err != nil {
		s.Violation("the server did not start, although a majority (%d of %d) is up: %v", size/2+1, size, err)
		return
	}
	s.recordStart()
	s.writeMarker(t)
	// The cluster works again. Restart the remaining members.
	c.stats.lateRestarts += len(rest) - now
	require.NoError(t, rest[now:].StartAsync())
	if err := c.others.AwaitServing(ctx); err != nil {
		s.Violation("%v", err)
	}
	s.verify(t)
}

// changeMembers shrinks the cluster to initialMembers by removing the oldest members. It then grows the cluster to
// maxMembers, but sometimes skips this step at random.
func (s *session) changeMembers(ctx context.Context, t *testing.T) error {
	t.Helper()
	c := s.cluster
	shrunk := len(c.others)+1 == maxMembers
	for len(c.others)+1 > initialMembers {
		if err := c.remove(ctx, c.others[0]); err != nil {
			return err
		}
	}
	if shrunk && s.random.IntN(3) == 0 {
		return nil
	}
	for len(c.others)+1 < maxMembers {
		if err := c.add(ctx, t, s.random.IntN(2) == 0); err != nil {
			return err
		}
	}
	return nil
}

func (c *cluster) remove(ctx context.Context, o *server.Server) error {
	if err := c.admin.Remove(ctx, o.PeerURL()); err != nil {
		return fmt.Errorf("remove: %w", err)
	}
	c.others = c.others.Without(o)
	c.stats.removed++
	return errors.Join(o.Kill(), os.RemoveAll(o.DataDir()))
}

// add adds a voter or a learner.
func (c *cluster) add(ctx context.Context, t *testing.T, learner bool) error {
	t.Helper()
	urls, err := server.FreeURLs(1)
	require.NoError(t, err)
	cfg := c.cfg
	cfg.Name, cfg.PeerURL = server.MemberName(c.joined), urls[0]
	c.joined++
	if err := c.admin.Add(ctx, cfg.PeerURL, learner); err != nil {
		return fmt.Errorf("add: %w", err)
	}
	var id uint64
	if id, cfg.InitialCluster, err = c.admin.Find(ctx, cfg.Name, cfg.PeerURL); err != nil {
		return err
	}
	cfg.Args = append(slices.Clone(cfg.Args), "--initial-cluster-state=existing")
	cfg.DataDir = filepath.Join(cfg.DataDir, cfg.Name)
	c.others = append(c.others, server.Run(t, cfg))
	c.stats.added++
	if learner {
		return c.admin.Promote(ctx, id)
	}
	return nil
}

// transferLeadership transfers the leadership to the member that the clients use, or away from that member if it is the
// leader. It ignores failures.
func (s *session) transferLeadership(ctx context.Context, t *testing.T) {
	t.Helper()
	ctx, cancel := context.WithTimeout(ctx, requestTimeout/5)
	defer cancel()
	conns := etcdclient.Connect(t, nil, append(server.Cluster{s.server}, s.cluster.others.Running()...).Endpoints()...)
	defer func() { _ = server.Each(conns, (*grpc.ClientConn).Close) }()
	from, _, err := conns.Leader(ctx)
	if err != nil {
		return
	}
	to := 0
	if from == 0 {
		to = len(conns) - 1
	}
	next, err := conns.Status(ctx, to)
	if err != nil {
		return
	}
	if _, err := pb.NewMaintenanceClient(conns[from]).MoveLeader(ctx, &pb.MoveLeaderRequest{TargetID: next.Header.MemberId}); err == nil {
		s.cluster.stats.leaderTransfers++
	}
}
