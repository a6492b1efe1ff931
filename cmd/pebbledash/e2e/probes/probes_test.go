package probes

import (
	"context"
	"encoding/json"
	"net/http"
	"os"
	"regexp"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

const (
	statusOK    = http.StatusOK
	unavailable = http.StatusServiceUnavailable
)

// A member passes its initial data check and serves requests, even if it never catches up with the leader.
func TestStartWhileLagging(t *testing.T) {
	c := newCluster(t, 3)
	if c.program.Target == server.Etcd {
		t.Skip("etcd receives entries over its own connections, which do not pass the link")
	}
	leader, m := c.leaderAndFollower()
	_, err := m.Stop()
	require.NoError(t, err)
	for range 32 {
		c.put(leader, 1)
	}
	m.link.throttled.Store(true)
	require.NoError(t, m.StartAsync())
	for range 8 {
		c.waitUntil(m, m.link.passChunk)
	}
	// The link passes only one chunk each time the test polls, so replicating these writes to m takes longer than the
	// request timeout.
	for range 24 {
		c.put(leader, 20)
		m.link.passChunk()
	}
	c.waitUntil(m, func() bool {
		if m.link.passChunk() {
			c.put(leader, 1)
		}
		return m.HasServed()
	})
	require.Less(t, c.localRevision(m), c.localRevision(leader))
	c.expect(m, statusOK, unavailable, unavailable)
}

// TestQuorumLost kills all members but one. The survivor knows that a revision exists, but has not received the
// changes of that revision.
func TestQuorumLost(t *testing.T) {
	c := newCluster(t, 3)
	leader, m := c.leaderAndFollower()
	ours := c.program.Target == server.Pebbledash
	m.link.throttled.Store(ours)
	written := c.put(leader, 4)
	c.waitUntil(m, func() bool {
		if m.link.passChunk() {
			c.put(leader, 4)
		}
		// A linearizable read makes m learn the leader's revision. The read may time out while m catches up.
		ctx, cancel := context.WithTimeout(c.ctx, 10*pollInterval)
		defer cancel()
		_, _ = m.client.Get(ctx, "key")
		heard := c.status(m).Header.Revision
		return heard >= written && heard == c.localRevision(leader)
	})
	for _, other := range c.members {
		if other != m {
			require.NoError(t, other.Kill())
		}
	}
	if ours {
		require.Less(t, c.localRevision(m), c.status(m).Header.Revision)
	}
	// Check that these requests are answered promptly. If each took a second, the loop would exceed the test's timeout.
	for range int(testTimeout.Seconds()) {
		c.localRevision(m)
		require.Equal(t, statusOK, m.probe(c.ctx, "/health?serializable=true"))
	}
	c.expect(m, statusOK, unavailable, unavailable)
}

func TestReadyOnlyAfterInitialCorruptCheck(t *testing.T) {
	c := newCluster(t, 1)
	m := c.members[0]
	for range 48 {
		c.put(m, 32)
	}
	require.NoError(t, m.Kill())
	require.NoError(t, os.Remove(m.ownLog))
	require.NoError(t, m.StartAsync())
	c.waitUntil(m, func() bool { return m.probe(c.ctx, "/readyz") == statusOK })
	readyAt := clock.Real{}.Now()
	var line []byte
	c.waitUntil(m, func() bool {
		log, err := os.ReadFile(m.ownLog)
		require.NoError(t, err)
		line = regexp.MustCompile(`.*(compared this member's data|initial corruption checking passed).*\n`).Find(log)
		return line != nil
	})
	var checked struct {
		At time.Time `json:"ts"`
	}
	require.NoError(t, json.Unmarshal(line, &checked))
	require.NotZero(t, checked.At)
	require.Less(t, checked.At, readyAt)
	c.localRevision(m)
	require.Equal(t, statusOK, m.probe(c.ctx, "/livez"))
	require.Equal(t, statusOK, m.probe(c.ctx, "/health"))
}

func TestStartWithoutQuorum(t *testing.T) {
	c := newCluster(t, 3)
	for _, m := range c.members {
		require.NoError(t, m.Kill())
	}
	m := c.members[0]
	require.NoError(t, m.StartAsync())
	c.expect(m, statusOK, unavailable, unavailable)
	require.Equal(t, statusOK, m.probe(c.ctx, "/health?serializable=true"))
	require.NoError(t, c.members[1].StartAsync())
	c.waitUntil(m, func() bool { return m.probe(c.ctx, "/readyz") == statusOK })
}

func TestStartWhileCatchingUp(t *testing.T) {
	c := newCluster(t, 3, server.LogArgs(server.Etcd, true)...) // etcd's flags, which Pebbledash also accepts
	leader, m := c.leaderAndFollower()
	require.NoError(t, m.Kill())
	for range 100 {
		c.put(leader, 2)
	}
	m.link.throttled.Store(true)
	require.NoError(t, m.StartAsync())
	c.waitUntil(m, m.link.passChunk)
	c.expect(m, statusOK, unavailable, unavailable)
	m.link.throttled.Store(false)
	c.waitUntil(m, func() bool { return !m.link.passChunk() && m.HasServed() && m.probe(c.ctx, "/readyz") == statusOK })
}

func TestLearnerIsNotReady(t *testing.T) {
	c := newCluster(t, 1)
	_, err := c.members[0].client.MemberAddAsLearner(c.ctx, []string{c.servers[1].PeerURL()})
	require.NoError(t, err)
	m := c.startMember("--initial-cluster-state=existing")
	c.waitUntil(m, m.HasServed)
	c.expect(m, statusOK, unavailable, statusOK)
	c.localRevision(m)
}

func TestProbesWithAlarms(t *testing.T) {
	c := newCluster(t, 1)
	m := c.members[0]
	raise := func(alarm pb.AlarmType) {
		_, err := pb.NewMaintenanceClient(m.client.ActiveConnection()).Alarm(c.ctx,
			&pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, MemberID: c.status(m).Header.MemberId, Alarm: alarm})
		require.NoError(t, err)
	}
	c.localRevision(m) // Make sure that the client is connected.
	raise(pb.AlarmType_NOSPACE)
	c.expect(m, statusOK, statusOK, unavailable)
	raise(pb.AlarmType_CORRUPT)
	c.expect(m, statusOK, unavailable, unavailable)
}

// TestWritesAtPausedLeader pauses the leader until another member is elected, and sends writes to the paused member.
// When it resumes, it must forward the writes to its successor.
func TestWritesAtPausedLeader(t *testing.T) {
	c := newCluster(t, 3)
	if c.program.Target == server.Etcd {
		t.Skip("etcd loses the writes that it accepts before it learns of the new leader")
	}
	leader, other := c.leaderAndFollower()
	c.localRevision(leader) // Make sure that the client is connected.
	require.NoError(t, leader.Signal(syscall.SIGSTOP))
	c.put(other, 0)
	term := c.status(other).RaftTerm
	var calls []grpc.ClientStream
	for range 50 {
		call, err := leader.client.ActiveConnection().NewStream(c.ctx, &grpc.StreamDesc{}, pb.KV_Put_FullMethodName)
		require.NoError(t, err)
		require.NoError(t, call.SendMsg(&pb.PutRequest{Key: []byte("key")}))
		calls = append(calls, call)
	}
	require.NoError(t, leader.Signal(syscall.SIGCONT))
	for _, call := range calls {
		// Check the error only if the term is unchanged: a busy machine may cause another election.
		if err := call.RecvMsg(new(pb.PutResponse)); c.status(other).RaftTerm == term {
			require.NotErrorIs(t, rpctypes.Error(err), rpctypes.ErrTimeoutDueToLeaderFail)
		}
	}
}
