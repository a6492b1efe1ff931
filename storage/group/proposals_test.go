package group

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/pebbledash/pebbledash/storage/evaluate"
)

// newForwardingCluster returns a cluster of three in which replica 2 is the raft leader and replica 1 is the sequencer.
// The sequencer's proposals are therefore forwarded.
func newForwardingCluster(t *testing.T) (c *cluster, sequencer, leader *node) {
	t.Helper()
	c = newCluster(t, 1, 3, true)
	leader = c.elect(2)
	sequencer = c.nodes[0]
	c.makeSequencer(sequencer)
	c.settle()
	require.True(t, sequencer.isSequencer())
	return c, sequencer, leader
}

// interceptProposals takes the proposals for the given replica out of the network, and returns them.
func (c *cluster) interceptProposals(to uint64) (ps []packet) {
	var rest []packet
	for _, p := range c.net {
		if p.to == to && p.message.GetType() == raftpb.MsgProp {
			ps = append(ps, p)
		} else {
			rest = append(rest, p)
		}
	}
	c.net = rest
	return ps
}

// TestForwarded runs the sequencer on a raft follower, which forwards its proposals to the leader. The sequencer keeps
// evaluating while entries are in flight, up to a limit.
func TestForwarded(t *testing.T) {
	c, a, b := newForwardingCluster(t)
	defer c.closeAll()
	var ps []*Proposal
	for i := range maxForwarded + 2 {
		ps = append(ps, a.propose(put("k", i)))
	}
	require.Equal(t, maxForwarded, a.inFlight())
	require.Len(t, a.group.queue, 2)
	require.Zero(t, b.inFlight())
	c.settle()
	for i, p := range ps {
		require.EqualValues(t, 2+i, p.requireSuccess(t).Revision)
	}
	require.EqualValues(t, maxForwarded+1, a.store.Applied().EntryNumber, "the last two in one entry")
	c.judge()
}

// TestForwardedIsLost: a lost entry is proposed again after a few ticks.
func TestForwardedIsLost(t *testing.T) {
	c, a, b := newForwardingCluster(t)
	defer c.closeAll()
	before := b.group.rn.BasicStatus().GetCommit()
	p := a.propose(put("k", 1))
	require.Len(t, c.interceptProposals(b.id), 1)
	for range reproposeTicks {
		a.tick()
		require.Empty(t, c.interceptProposals(b.id))
	}
	a.tick()
	require.Len(t, c.net, 1)
	c.settle()
	require.EqualValues(t, 2, p.requireSuccess(t).Revision)
	require.Equal(t, before+1, b.group.AppliedIndex())
	c.judge()
}

// TestForwardedTwice: an entry that reaches the leader twice takes effect once.
func TestForwardedTwice(t *testing.T) {
	c, a, b := newForwardingCluster(t)
	defer c.closeAll()
	before := b.group.rn.BasicStatus().GetCommit()
	p := a.propose(put("k", 1))
	for range reproposeTicks + 1 {
		a.tick()
	}
	require.Len(t, c.net, 2)
	q := a.propose(put("k", 2))
	c.settle()
	require.EqualValues(t, 2, p.requireSuccess(t).Revision)
	require.EqualValues(t, 3, q.requireSuccess(t).Revision)
	require.Equal(t, before+3, b.group.AppliedIndex())
	require.EqualValues(t, 2, a.store.Applied().EntryNumber)
	for _, n := range c.nodes {
		require.Len(t, n.seq.events, 2)
	}
	c.judge()
}

// TestForwardedOutOfOrder: entries take effect in their original order, even if the network reorders them. Entries that
// arrive too early are dropped and proposed again.
func TestForwardedOutOfOrder(t *testing.T) {
	c, a, b := newForwardingCluster(t)
	defer c.closeAll()
	before := b.group.rn.BasicStatus().GetCommit()
	var ps []*Proposal
	for i := range 3 {
		ps = append(ps, a.propose(&evaluate.Put{Key: []byte("k"), Value: fmt.Append(nil, i), PrevKV: true}))
	}
	sent := c.interceptProposals(b.id)
	require.Len(t, sent, 3)
	for _, i := range []int{2, 0, 1} {
		c.net = append(c.net, sent[i])
		c.runUntilIdle(c.nodes...)
	}
	require.Equal(t, before+3, b.group.AppliedIndex())
	ps[0].requireSuccess(t)
	ps[1].requireSuccess(t)
	require.False(t, ps[2].Answered(), "the last entry arrived first, and was dropped")
	require.Equal(t, 1, a.inFlight())
	for range reproposeTicks + 1 {
		a.tick()
	}
	require.Len(t, c.net, 1, "applied entries are not proposed again")
	c.settle()
	require.Equal(t, before+4, b.group.AppliedIndex())
	for i, p := range ps {
		require.EqualValues(t, 2+i, p.requireSuccess(t).Revision)
		if i > 0 {
			require.Equal(t, fmt.Sprint(i-1), string(p.res.PrevKVs[0].Value))
		}
	}
	// No request was evaluated twice, so no revision was skipped.
	next := a.propose(put("k", "next"))
	c.settle()
	require.EqualValues(t, 5, next.requireSuccess(t).Revision)
	c.judge()
}

// TestLeaderOfTheGroupLost deposes a leader that has the only logged copy of a forwarded entry. The sequencer must
// propose the entry to the next leader at once.
func TestLeaderOfTheGroupLost(t *testing.T) {
	c, a, b := newForwardingCluster(t)
	defer c.closeAll()
	c.cut[21] = true
	c.cut[23] = true
	p := a.propose(put("k", 1))
	q := a.propose(put("k", 2))
	c.runUntilIdle(c.nodes...)
	last, err := b.log.LastIndex()
	require.NoError(t, err)
	require.Equal(t, b.group.AppliedIndex()+2, last, "the leader has both")
	require.Equal(t, 2, a.inFlight())
	d := c.isolateAndElect(b)
	require.EqualValues(t, 2, p.requireSuccess(t).Revision)
	require.EqualValues(t, 3, q.requireSuccess(t).Revision)
	require.NotEqual(t, b.id, d.id)

	// The entries of the deposed leader are overwritten, and not applied.
	clear(c.cut)
	c.settle()
	require.EqualValues(t, 2, b.store.Applied().EntryNumber)
	for _, n := range c.nodes {
		require.Len(t, n.seq.events, 2)
	}
	c.judge()
}

// TestSequencerUnderAnotherLeader moves the leadership of a non-core group away from the sequencer. The sequencer must
// keep its role, and propose its unreplicated entry to the group's new leader.
func TestSequencerUnderAnotherLeader(t *testing.T) {
	c := newCluster(t, 1, 3, true)
	defer c.closeAll()
	a := c.elect(1)
	c.makeSequencer(a)
	c.settle()
	epoch := a.seq.epoch
	p := a.propose(put("k", 1))
	a.write()
	a.runOnce()
	b := c.isolateAndElect(a)
	require.False(t, p.Answered())
	clear(c.cut)
	c.settle()
	require.Zero(t, a.leaderTerm)
	require.NotZero(t, b.leaderTerm)
	require.Equal(t, epoch, a.seq.epoch)
	require.EqualValues(t, 2, p.requireSuccess(t).Revision)
	require.EqualValues(t, 1, a.store.Applied().EntryNumber)
	c.judge()
}

// TestNoLeaderToProposeTo: while the group has no leader, the sequencer keeps evaluating up to its limits. It proposes
// the entries once there is a leader.
func TestNoLeaderToProposeTo(t *testing.T) {
	c, a, _ := newForwardingCluster(t)
	defer c.closeAll()
	a.onLoop(func(g *Group) { require.NoError(t, g.rn.ForgetLeader()) })
	p := a.propose(put("k", 1))
	require.EqualValues(t, 1, a.group.Refused())
	q := a.propose(put("k", 2))
	require.EqualValues(t, 1, a.group.Refused(), "nothing is proposed until the dropped entry is proposed again")
	for range reproposeTicks + 1 {
		a.tick()
	}
	require.Equal(t, 2, a.inFlight())
	require.Empty(t, c.interceptProposals(2))
	// The sequencer proposes the entries as soon as it gets the leader's next heartbeat. It needs no tick of its
	// own.
	c.nodes[1].tick()
	c.runUntilIdle(c.nodes...)
	require.EqualValues(t, 2, p.requireSuccess(t).Revision)
	require.EqualValues(t, 3, q.requireSuccess(t).Revision)
	c.judge()
}

// TestInFlightEntryBytesAreBounded checks the limit on the total size of the entries in flight.
func TestInFlightEntryBytesAreBounded(t *testing.T) {
	c, a, _ := newForwardingCluster(t)
	defer c.closeAll()
	require.True(t, a.group.canEvaluate())
	a.group.applier.inflight.add(inflightEntry{data: make([]byte, maxUnappliedBytes)})
	require.False(t, a.group.canEvaluate())
	a.group.applier.inflight.fail(ErrStopped)
	require.True(t, a.group.canEvaluate())
	_, bytes := a.group.applier.inflight.size()
	require.Zero(t, bytes)
}
