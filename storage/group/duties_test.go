package group

import (
	"bytes"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// These tests check the requirements that raft's documentation places on its user. doc.go lists them all.

// crash cuts a replica's power, which loses all unsynced data, and restarts it.
func (n *node) crash() {
	left := n.fs.CrashClone(engine.CrashCloneCfg{})
	n.close()
	n.fs = left
	n.open()
}

// writeAll writes all queued appends, and notifies raft.
func (n *node) writeAll() {
	for len(n.writer.queue) > 0 {
		n.write()
	}
	n.runOnce()
}

// TestTermIsKept: a replica knows its term after a crash, even if that is still the group's initial term.
func TestTermIsKept(t *testing.T) {
	c := newCluster(t, 1, 3, false)
	defer c.closeAll()
	term := uint64(1)
	for _, n := range c.nodes {
		require.Equal(t, term, n.group.rn.BasicStatus().GetTerm())
	}
	n := c.nodes[2]
	n.group.Step(&raftpb.Message{
		Type: raftpb.MsgApp.Enum(), From: proto.Uint64(1), To: &n.id, Term: &term, Index: &term, LogTerm: &term, Commit: &term,
		Entries: []*raftpb.Entry{logEntry(2, term, 0)},
	})
	n.runOnce()
	n.writeAll()
	c.net = nil
	n.crash()
	// Make the replica reject a pre-vote. This proves that the term survived, because raft panics on sending a
	// rejection with term 0.
	n.group.Step(&raftpb.Message{
		Type: raftpb.MsgPreVote.Enum(), From: proto.Uint64(2), To: &n.id, Term: &term, Index: &term, LogTerm: &term,
	})
	n.runOnce()
	n.writeAll()
	require.Len(t, c.net, 1)
	require.True(t, c.net[0].message.GetReject())
	c.nodes[1].crash()
	for _, n := range c.nodes {
		require.Equal(t, term, n.group.rn.BasicStatus().GetTerm())
	}
}

// TestVoteIsStoredFirst: a vote is sent only after it is durable. So after a power loss, a replica remembers any vote
// that it has sent.
func TestVoteIsStoredFirst(t *testing.T) {
	c := newCluster(t, 1, 3, false)
	defer c.closeAll()
	n := c.nodes[2]
	ask := func(from, index uint64) {
		c.net = nil
		n.group.Step(&raftpb.Message{
			Type: raftpb.MsgVote.Enum(), From: &from, To: &n.id, Term: proto.Uint64(5), Index: &index, LogTerm: &index,
		})
		n.runOnce()
	}
	refuses := func() bool {
		n.writeAll()
		require.Len(t, c.net, 1)
		return c.net[0].message.GetReject()
	}
	ask(1, 0)
	require.True(t, refuses(), "the candidate lacks entries")
	// The replica stored the term when it refused the first request, so only its vote is new. It must still store
	// that vote before it answers the second request.
	ask(1, 4)
	require.Empty(t, c.net)
	n.crash()
	ask(2, 4)
	require.Empty(t, c.net)
	require.False(t, refuses())
	n.crash()
	ask(1, 4)
	require.True(t, refuses())
	ask(2, 4)
	require.False(t, refuses())
}

// TestTermIsDurableBeforeLeading checks that a candidate becomes leader only after its term is on disk. Otherwise it
// could crash, forget the term, and win the same term again. Two different entries could then have the same index and
// term.
func TestTermIsDurableBeforeLeading(t *testing.T) {
	c := newCluster(t, 1, 3, true)
	defer c.closeAll()
	candidate := c.nodes[0]
	follower := c.nodes[1]
	voter := c.nodes[2]
	fence := func(epoch uint64) {
		_ = candidate.group.rn.Propose((&entry{kind: KindFence, epoch: epoch}).encode()) // Only a leader accepts it.
	}
	// exchange delivers messages while the candidate's disk is stalled. The voter receives no entries.
	exchange := func() {
		for candidate.runOnce(); len(c.net) > 0; candidate.runOnce() {
			c.net = slices.DeleteFunc(c.net, func(p packet) bool { return p.to == voter.id && p.message.GetType() == raftpb.MsgApp })
			c.runUntilIdle(follower, voter)
		}
	}
	require.NoError(t, candidate.group.rn.Campaign())
	exchange()
	require.NotEmpty(t, candidate.writer.queue, "the candidate has not begun a new term")
	fence(1)
	exchange()

	candidate.crash()
	c.isolate(follower)
	require.NoError(t, candidate.group.rn.Campaign())
	candidate.runOnce()
	c.runUntilIdle(candidate, voter)
	require.NotZero(t, candidate.leaderTerm)
	fence(2)
	clear(c.cut)
	c.runWithoutApplyOn(nil)
	require.EqualValues(t, 2, candidate.store.Applied().Epoch)
	require.Equal(t, candidate.store.Applied(), follower.store.Applied())
}

// auditor is a Transport that inspects the sender's disk. A vote must be durable before it is sent or requested.
// Entries must be durable before they are acknowledged. The auditor checks only every tenth acknowledgement.
type auditor struct {
	*node
	votes, acks *int
}

// Send implements Transport.
func (a *auditor) Send(id mvcc.GroupID, ms []*raftpb.Message) {
	for _, m := range ms {
		switch {
		case m.GetReject():
		case m.GetType() == raftpb.MsgVote:
			a.audit(m, func(l *Log) { require.Equal(a.c.t, m.GetFrom(), l.hard.GetVote()) })
		case m.GetType() == raftpb.MsgVoteResp:
			*a.votes++
			a.audit(m, func(l *Log) { require.Equal(a.c.t, m.GetTo(), l.hard.GetVote()) })
		case m.GetType() == raftpb.MsgAppResp:
			if *a.acks++; *a.acks%10 == 0 {
				a.audit(m, func(l *Log) { require.GreaterOrEqual(a.c.t, l.last, m.GetIndex()) })
			}
		}
	}
	a.node.Send(id, ms)
}

func (a *auditor) audit(m *raftpb.Message, check func(*Log)) {
	l := openLogs(a.c.t, a.fs.CrashClone(engine.CrashCloneCfg{}))
	defer l.close(a.c.t)
	require.GreaterOrEqual(a.c.t, l.log.hard.GetTerm(), m.GetTerm())
	if l.log.hard.GetTerm() == m.GetTerm() { // In a later term, the vote and the entries may have been replaced.
		check(l.log)
	}
}

// TestVotesAndAcksAreDurableBeforeSend checks that a replica sends a vote or an acknowledgement only after the
// corresponding write is durable. The test injects all kinds of faults.
func TestVotesAndAcksAreDurableBeforeSend(t *testing.T) {
	votes := 0
	acks := 0
	for seed := range uint64(3) {
		c := newCluster(t, seed, 3, false)
		for range 10_000 {
			for _, n := range c.nodes {
				if n.group.cfg.Transport == n { // The replica has just started.
					n.group.cfg.Transport = &auditor{n, &votes, &acks}
				}
			}
			c.step(true)
			if c.rng.IntN(25) == 0 {
				c.request()
			}
			if c.rng.IntN(300) == 0 {
				c.fault()
			}
		}
		c.closeAll()
	}
	require.Greater(t, votes, 10)
	require.Greater(t, acks, 1000)
}

// TestEntriesResultIsNotAliased checks that raft owns the slice that Log.Entries returns. Appending to the slice does
// not affect the log, and later changes to the log do not affect the returned entries.
func TestEntriesResultIsNotAliased(t *testing.T) {
	l := openLogs(t, engine.NewMem())
	defer l.close(t)
	require.NoError(t, l.log.Bootstrap(1, 1))
	l.write(appendMessage(2, 1, 1, logEntry(2, 2, 0), logEntry(3, 2, 0), logEntry(4, 2, 0), logEntry(5, 2, 0)))
	got, err := l.log.Entries(2, 5, 1<<62)
	require.NoError(t, err)
	var want []*raftpb.Entry
	for _, e := range got {
		want = append(want, proto.Clone(e).(*raftpb.Entry))
	}
	_ = append(got, logEntry(5, 9, 0))
	require.Equal(t, "(1.1 2.2 3.2 4.2 5.2]", render(t, l.log))
	l.write(appendMessage(3, 1, 2, logEntry(3, 3, 0), logEntry(4, 3, 0)))
	require.NoError(t, l.log.Truncate(3))
	require.Equal(t, "(3.3 4.3]", render(t, l.log))
	for i := range got {
		require.True(t, proto.Equal(want[i], got[i]))
	}
}

// recorder is a Transport that keeps each message, together with a copy made when the message was sent.
type recorder struct {
	Transport
	sent, copies []*raftpb.Message
}

// Send implements Transport.
func (r *recorder) Send(id mvcc.GroupID, ms []*raftpb.Message) {
	for _, m := range ms {
		r.sent = append(r.sent, m)
		r.copies = append(r.copies, proto.Clone(m).(*raftpb.Message))
	}
	r.Transport.Send(id, ms)
}

// TestSentMessagesAreImmutable checks that a message does not change once raft has handed it out. This property makes
// it safe to encode a message while the log is being written.
func TestSentMessagesAreImmutable(t *testing.T) {
	c := newCluster(t, 1, 3, false)
	defer c.closeAll()
	a := c.elect(1)
	r := &recorder{Transport: a}
	a.group.cfg.Transport = r
	for i := range 10 {
		a.propose(put("k", bytes.Repeat([]byte{byte(i)}, i<<10)))
		if i == 5 {
			c.isolateAndElect(a)
			clear(c.cut)
			c.elect(1)
		}
		if i%2 == 0 {
			c.settle()
		}
	}
	c.settle()
	entries := 0
	for i, m := range r.sent {
		require.True(t, proto.Equal(r.copies[i], m))
		entries += len(m.GetEntries())
	}
	require.Greater(t, entries, 20)
}

// TestAppliedInOrder: committed entries are applied in their order. If one is missing, the replica stops.
func TestAppliedInOrder(t *testing.T) {
	c := newCluster(t, 1, 1, false)
	defer c.closeAll()
	n := c.elect(1)
	at := n.store.Applied()
	apply := func(index uint64) error {
		return n.group.applier.do(task{m: &raftpb.Message{
			Entries: []*raftpb.Entry{{Index: &index, Term: &at.Term}}, Responses: []*raftpb.Message{{}},
		}})
	}
	require.ErrorContains(t, apply(at.Index+2), "the last applied entry is")
	require.ErrorContains(t, apply(at.Index), "the last applied entry is")
	require.Equal(t, at, n.store.Applied())
	require.NoError(t, apply(at.Index+1))
}

// TestSnapshotIsReported has a leader send a snapshot to a lagging replica. Until raft is told the outcome of
// the transfer, the leader must send nothing more to the replica.
func TestSnapshotIsReported(t *testing.T) {
	c, leader, lags := newLaggingCluster(t)
	defer c.closeAll()
	c.snapshot(leader, lags) // This snapshot is never delivered.
	wait := func() {
		for range 5 {
			leader.tick()
			c.runUntilIdle(c.nodes...)
		}
	}
	wait()
	require.Zero(t, c.tally.Snapshots)
	leader.group.SnapshotSent(lags.id, false)
	wait()
	require.Equal(t, 1, c.tally.Snapshots)
	require.Equal(t, leader.store.Applied(), lags.store.Applied())
}

// TestSnapshotMetadataMismatch sends a valid snapshot in a raft message with the wrong metadata. The receiver installs
// the snapshot first, and must then fail on the mismatch. After a restart, it must continue from the installed
// snapshot.
func TestSnapshotMetadataMismatch(t *testing.T) {
	for name, change := range map[string]func(*raftpb.SnapshotMetadata){
		"another entry":         func(m *raftpb.SnapshotMetadata) { *m.Index++ },
		"another term":          func(m *raftpb.SnapshotMetadata) { *m.Term-- },
		"another configuration": func(m *raftpb.SnapshotMetadata) { m.ConfState.Learners = []uint64{4} },
	} {
		t.Run(name, func(t *testing.T) {
			c, leader, lags := newLaggingCluster(t)
			defer c.closeAll()
			s := c.snapshot(leader, lags)
			change(s.message.GetSnapshot().GetMetadata())
			lags.receiveSnapshot(s)
			lags.runOnce()
			require.Len(t, lags.group.applier.queue, 1)
			require.ErrorContains(t, lags.group.applier.do(lags.group.applier.queue[0]), "does not match the snapshot's metadata")
			lags.close()
			lags.open()
			require.Equal(t, leader.store.Applied(), lags.store.Applied())
			require.Equal(t, leader.group.Replicas(), lags.group.Replicas())
		})
	}
}

// TestUnreachableMemberPausesReplication checks that raft is told when a member is gone. Otherwise the leader would
// keep sending every new entry to that member, as if the earlier ones had arrived.
func TestUnreachableMemberPausesReplication(t *testing.T) {
	c := newCluster(t, 1, 3, false)
	defer c.closeAll()
	a := c.elect(1)
	gone := c.nodes[1]
	r := &recorder{Transport: a}
	a.group.cfg.Transport = r
	a.group.ReportMemberDown(gone.id, false)
	for i := range 10 {
		p := a.propose(put("k", i))
		c.runUntilIdle(a, c.nodes[2])
		p.requireSuccess(t)
	}
	sent := 0
	for _, m := range r.sent {
		if m.GetTo() == gone.id {
			sent++
		}
	}
	require.Equal(t, 1, sent)
	c.settle()
	c.judge()
}

// TestInFlightIsBounded checks that the unacknowledged entries sent to a member stay near maxInflightBytes. The entries
// must fit in the send queue of storage/peer.
func TestInFlightIsBounded(t *testing.T) {
	const entries = maxInflightBytes/maxMessageBytes + 8
	c := newCluster(t, 1, 3, false)
	defer c.closeAll()
	a := c.elect(1)
	a.onLoop(func(g *Group) {
		for range entries {
			require.NoError(t, g.rn.Propose(make([]byte, maxMessageBytes)))
		}
	})
	sent := 0
	for _, p := range c.net {
		if p.to == 2 {
			sent += proto.Size(p.message)
		}
	}
	require.Greater(t, sent, maxInflightBytes/2)
	require.Less(t, sent, maxInflightBytes+2*maxMessageBytes)
}

// TestConfChangeReplayIsDeterministic makes a replica replay a valid and a stale configuration change after a crash. It
// must reach the same configuration as the other replicas.
func TestConfChangeReplayIsDeterministic(t *testing.T) {
	c := newCluster(t, 1, 3, false)
	defer c.closeAll()
	leader := c.elect(1)
	late := c.nodes[2]
	three := leader.group.Replicas()
	for _, id := range []uint64{4, 5} {
		leader.group.ProposeConfChange(three, AddLearner, id, []byte("row")) // The second change is stale.
		leader.runOnce()
		c.runWithoutApplyOn(nil)
	}
	want := Replicas{three.Voters, []uint64{4}}
	before := late.store.Applied()
	late.crash()
	require.Less(t, late.store.Applied().Index, before.Index)
	c.runWithoutApplyOn(nil)
	for _, n := range c.nodes {
		require.Equal(t, want, n.group.Replicas())
		require.Equal(t, want, n.configuration())
		require.Equal(t, before, n.store.Applied())
	}
}

// TestLastVoterCannotBeRemoved: a configuration change that would remove the last voter has no effect. Raft would panic
// on such a change, and would panic again after every restart.
func TestLastVoterCannotBeRemoved(t *testing.T) {
	r := startReplica(t, engine.NewMem())
	defer r.stop(t)
	alone := r.Replicas()
	r.change(t, alone, UpdateMember, 1, "one")
	r.change(t, alone, RemoveReplica, 1, "")
	r.change(t, alone, AddLearner, 1, "learner")
	require.Equal(t, alone.Voters, r.Replicas().Voters)
	require.Equal(t, alone.Voters, r.conf(t).Voters)
	require.Equal(t, map[uint64]string{1: "one"}, r.members(t))
	r.do(t, put("k", 1))
}

// TestRemovedLeaderStepsDown: a leader that was removed from the group can no longer confirm its leadership.
func TestRemovedLeaderStepsDown(t *testing.T) {
	c := newCluster(t, 1, 3, false)
	defer c.closeAll()
	a := c.elect(1)
	a.group.ProposeConfChange(a.group.Replicas(), RemoveReplica, a.id, nil)
	a.runOnce()
	c.runWithoutApplyOn(nil)
	require.Equal(t, []uint64{2, 3}, a.group.Replicas().Voters)
	require.Equal(t, raft.StateFollower, a.group.role)
	require.Zero(t, a.leaderTerm)
	answer := make(chan error, 1)
	a.group.ConfirmLeadership(func(err error) { answer <- err })
	a.runOnce()
	require.ErrorIs(t, <-answer, ErrNotSequencer)
}

// TestIsolatedReplicas cuts replicas off from the majority. An isolated leader must step down, and a reconnecting
// replica must not disturb the others.
func TestIsolatedReplicas(t *testing.T) {
	c := newCluster(t, 1, 3, false)
	defer c.closeAll()
	a := c.elect(1)
	b := c.nodes[1]
	term := a.group.rn.BasicStatus().GetTerm()
	away := func(n *node) {
		c.isolate(n)
		for range 5 * a.group.cfg.ElectionTicks {
			n.tick()
			c.runUntilIdle(n)
		}
		clear(c.cut)
	}
	away(b)
	require.Equal(t, term, b.group.rn.BasicStatus().GetTerm())
	c.settle()
	require.Equal(t, term, a.leaderTerm)
	away(a)
	require.Zero(t, a.leaderTerm)
	require.Equal(t, term, a.group.rn.BasicStatus().GetTerm())
	c.settle()
}
