package group

import (
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/raft/v3/raftpb"
)

// However many heartbeats a follower answers, it is sent a large entry once. If that is lost, it is sent again.
func TestProbeIsNotRepeatedInFull(t *testing.T) {
	c := newCluster(t, 1, 3, false)
	defer c.closeAll()
	a := c.elect(1)
	status := a.group.Status()
	answer := func(kind raftpb.MessageType) {
		a.onLoop(func(g *Group) {
			g.step(&raftpb.Message{Type: &kind, From: new(uint64(2)), To: new(uint64(1)), Term: &status.Term, Index: &status.Commit})
		})
	}
	requireSent := func(wantAppends, wantEntries int) {
		appends := 0
		entries := 0
		for _, p := range c.net {
			if p.to == 2 {
				appends++
				entries += len(p.message.GetEntries())
			}
		}
		require.Equal(t, []int{wantAppends, wantEntries}, []int{appends, entries})
		c.net = nil
	}
	a.onLoop(func(g *Group) {
		g.rn.ReportUnreachable(2)
		require.NoError(t, g.rn.Propose(make([]byte, minProbeBytes)))
	})
	for range 5 {
		answer(raftpb.MsgHeartbeatResp)
	}
	requireSent(6, 1)
	answer(raftpb.MsgAppResp)
	requireSent(1, 1)
}
