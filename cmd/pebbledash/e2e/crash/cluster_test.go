package crash_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/pebbledash/pebbledash/pkg/clock"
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

	retryPause = 100 * time.Millisecond
)

// cluster holds all members of a session except the one that the clients use.
type cluster struct {
	clk    clock.Clock
	cfg    server.Config
	others []*otherMember // in the order in which they were added
	joined int
	client pb.ClusterClient

	stats clusterStats
}

type clusterStats struct {
	outages, added, removed int
	earlyRestarts           int // members that restarted before the others
	lateRestarts            int // members that stayed down until the cluster worked again
	leaderTransfers         int // leader transfers under load
}

// otherMember is a member that the clients do not use.
type otherMember struct {
	*server.Server
	up bool
}

// TestKillCluster repeatedly kills all members of a cluster, and adds and removes members in between. Clients use one
// member, which must obey the same rules as a single server; see doc.go.
func TestKillCluster(t *testing.T) {
	outages := max(1, int(uintFromEnv(t, killsVariable, defaultKills))/killsPerOutage)
	seed := seeds.First()
	t.Logf("%s, %d outages, seed %d", target.Path, outages, seed)

	s := newClusterSession(t, seed)
	s.begin(t)
	s.cluster.client = pb.NewClusterClient(s.conn)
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
	s.cluster = &cluster{clk: s.clk, cfg: cfg, joined: initialMembers}
	for i, m := range server.RunCluster(t, cfg, initialMembers) {
		if i == 0 {
			s.server = m
		} else {
			s.cluster.others = append(s.cluster.others, &otherMember{m, true})
		}
	}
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
	if err := c.kill(early...); err != nil {
		t.Fatal(err)
	}
	s.load(t, func(ctx context.Context) {
		s.afterAcks(ctx, maxAcks/4)
		s.transferLeadership(ctx)
		s.afterAcks(ctx, maxAcks/4)
		s.ledger.expectErrors()
		if err := errors.Join(s.server.Kill(), c.kill(c.others...)); err != nil {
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
	starting := []<-chan error{c.start(ctx, early...)}
	select {
	case <-s.clk.After(minorityDuration):
	case <-ctx.Done():
	}
	enough := size / 2 // s.server needs this many other members for a majority.
	rest := slices.DeleteFunc(slices.Clone(c.others), func(o *otherMember) bool { return slices.Contains(early, o) })
	now := max(0, enough-len(early))
	starting = append(starting, c.start(ctx, rest[:now]...))
	if err := s.server.Restart(ctx); err != nil {
		s.Violation("the server did not start, although a majority (%d of %d) is up: %v", size/2+1, size, err)
		return
	}
	s.recordStart()
	s.writeMarker(t)
	// The cluster works again. Restart the remaining members.
	c.stats.lateRestarts += len(rest) - now
	starting = append(starting, c.start(ctx, rest[now:]...))
	for _, started := range starting {
		if err := <-started; err != nil {
			s.Violation("%v", err)
		}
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

// retry repeats a membership change until it succeeds. If doneSuffix is set, an error with that suffix means that an
// earlier attempt succeeded.
func (c *cluster) retry(ctx context.Context, doneSuffix string, change func(context.Context) error) error {
	for {
		once, cancel := context.WithTimeout(ctx, requestTimeout/5)
		err := change(once)
		cancel()
		if err == nil || doneSuffix != "" && strings.HasSuffix(err.Error(), doneSuffix) {
			return nil
		}
		select {
		case <-c.clk.After(retryPause):
		case <-ctx.Done():
			return errors.Join(ctx.Err(), err)
		}
	}
}

// idOf returns the ID of the member with the given peer URL, or 0 if there is none. It also returns the other members,
// in the format of --initial-cluster.
func (c *cluster) idOf(ctx context.Context, url string) (id uint64, initial []string, err error) {
	r, err := c.client.MemberList(ctx, &pb.MemberListRequest{Linearizable: true})
	if err != nil {
		return 0, nil, err
	}
	for _, m := range r.Members {
		if m.PeerURLs[0] == url {
			id = m.ID
			continue
		}
		initial = append(initial, m.Name+"="+m.PeerURLs[0])
	}
	return id, initial, nil
}

func (c *cluster) remove(ctx context.Context, o *otherMember) error {
	if err := c.retry(ctx, "", func(ctx context.Context) error {
		id, _, err := c.idOf(ctx, o.PeerURL())
		if err != nil || id == 0 {
			return err
		}
		_, err = c.client.MemberRemove(ctx, &pb.MemberRemoveRequest{ID: id})
		return err
	}); err != nil {
		return fmt.Errorf("remove: %w", err)
	}
	c.others = slices.DeleteFunc(c.others, func(a *otherMember) bool { return a == o })
	c.stats.removed++
	return errors.Join(o.Kill(), os.RemoveAll(o.DataDir()))
}

// add adds a voter or a learner.
func (c *cluster) add(ctx context.Context, t *testing.T, learner bool) error {
	t.Helper()
	urls, err := server.FreeURLs(2)
	if err != nil {
		return err
	}
	if err := c.retry(ctx, "already exists", func(ctx context.Context) error {
		_, err := c.client.MemberAdd(ctx, &pb.MemberAddRequest{PeerURLs: urls[:1], IsLearner: learner})
		return err
	}); err != nil {
		return fmt.Errorf("add: %w", err)
	}
	var id uint64
	var initial []string
	if err := c.retry(ctx, "", func(ctx context.Context) (err error) {
		id, initial, err = c.idOf(ctx, urls[0])
		return err
	}); err != nil {
		return err
	}
	cfg := c.cfg
	cfg.Name = server.MemberName(c.joined)
	c.joined++
	cfg.PeerURL, cfg.ClientURL = urls[0], urls[1]
	cfg.InitialCluster = strings.Join(append(initial, cfg.Name+"="+cfg.PeerURL), ",")
	cfg.Args = append(slices.Clone(cfg.Args), "--initial-cluster-state=existing")
	cfg.DataDir = filepath.Join(cfg.DataDir, cfg.Name)
	o := &otherMember{server.Run(t, cfg), true}
	if learner {
		if err := c.retry(ctx, "can only promote a learner member", func(ctx context.Context) error {
			_, err := c.client.MemberPromote(ctx, &pb.MemberPromoteRequest{ID: id})
			return err
		}); err != nil {
			return fmt.Errorf("promote: %w", err)
		}
	}
	c.others = append(c.others, o)
	c.stats.added++
	return nil
}

func (c *cluster) kill(others ...*otherMember) error {
	var errs []error
	for _, o := range others {
		o.up = false
		errs = append(errs, o.Kill())
	}
	return errors.Join(errs...)
}

// start starts members in the background. It cannot wait for each one in turn, because a member is not ready
// until a majority is running. The returned channel receives nil once all of them serve, or else an error.
func (c *cluster) start(ctx context.Context, others ...*otherMember) <-chan error {
	done := make(chan error, 1)
	errs := make(chan error, len(others))
	for _, o := range others {
		o.up = true
		go func() { errs <- o.Restart(ctx) }()
	}
	go func() {
		var err error
		for range others {
			err = errors.Join(err, <-errs)
		}
		done <- err
	}()
	return done
}

// transferLeadership transfers the leadership to the member that the clients use, or away from that member if it is the
// leader. It ignores failures.
func (s *session) transferLeadership(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout/5)
	defer cancel()
	own, err := pb.NewMaintenanceClient(s.conn).Status(ctx, &pb.StatusRequest{})
	if err != nil {
		return
	}
	for _, o := range s.cluster.others {
		if !o.up {
			continue
		}
		conn, err := dial(o.Endpoint())
		if err != nil {
			return
		}
		r, err := pb.NewMaintenanceClient(conn).Status(ctx, &pb.StatusRequest{})
		if err == nil && (own.Leader == own.Header.MemberId || own.Leader == r.Header.MemberId) {
			from, to := s.conn, r.Header.MemberId
			if own.Leader == r.Header.MemberId {
				from, to = conn, own.Header.MemberId
			}
			if _, err = pb.NewMaintenanceClient(from).MoveLeader(ctx, &pb.MoveLeaderRequest{TargetID: to}); err == nil {
				s.cluster.stats.leaderTransfers++
			}
			_ = conn.Close()
			return
		}
		_ = conn.Close()
	}
}
