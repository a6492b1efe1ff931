package group

import (
	"path/filepath"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// truncate flushes a replica's state, and then truncates its log up to the applied index.
func (n *node) truncate() {
	require.NoError(n.c.t, n.files.state.Flush())
	durable, err := n.store.DurableApplied()
	require.NoError(n.c.t, err)
	require.NoError(n.c.t, n.log.Truncate(durable.Index))
}

// snapshot ticks the leader until it sends the lagging replica a snapshot, and returns that packet.
func (c *cluster) snapshot(leader, lags *node) packet {
	for range 100 {
		leader.tick()
		for len(c.net) > 0 {
			for i, p := range c.net {
				if p.rows != nil && p.to == lags.id {
					c.net = append(c.net[:i], c.net[i+1:]...)
					return p
				}
			}
			c.deliver(false)
			for _, n := range c.nodes {
				for n.hasInput() || len(n.writer.queue) > 0 {
					n.runOnce()
					if len(n.writer.queue) > 0 {
						n.write()
					}
				}
			}
		}
	}
	c.t.Fatal("no snapshot is sent")
	return packet{}
}

// newLaggingCluster returns a cluster of three whose third replica lacks entries that the others have truncated.
func newLaggingCluster(t *testing.T) (c *cluster, leader, lags *node) {
	t.Helper()
	c = newCluster(t, 1, 3, false)
	leader = c.elect(1)
	lags = c.nodes[2]
	c.cut[13] = true
	c.cut[23] = true
	for i := range 5 {
		p := leader.propose(put("k", i))
		c.runUntilIdle(c.nodes...)
		p.requireSuccess(t)
	}
	leader.truncate()
	clear(c.cut)
	return c, leader, lags
}

// TestAppendsWaitForASnapshot sends appends during a snapshot restore. They must not reach the log until the snapshot
// is in both the state and the log.
func TestAppendsWaitForASnapshot(t *testing.T) {
	c, leader, lags := newLaggingCluster(t)
	defer c.closeAll()
	p := c.snapshot(leader, lags)
	index := p.message.GetSnapshot().GetMetadata().GetIndex()
	require.Equal(t, leader.group.AppliedIndex(), index)
	lags.receiveSnapshot(p)
	lags.runOnce()
	require.Equal(t, 1, lags.group.restoring)
	require.Len(t, lags.group.applier.queue, 1)
	require.Empty(t, lags.writer.queue)

	// A candidate asks for a vote. The replica must make its vote durable before it answers.
	term := lags.group.rn.BasicStatus().GetTerm() + 1
	lags.group.Step(&raftpb.Message{
		Type: raftpb.MsgVote.Enum(), From: proto.Uint64(2), To: proto.Uint64(3), Term: &term,
		Index: proto.Uint64(index + 10), LogTerm: &term, Context: []byte("CampaignTransfer"),
	})
	c.net = nil
	lags.runOnce()
	require.Len(t, lags.group.deferredAppends, 1)
	require.Empty(t, lags.writer.queue)
	require.Empty(t, c.net)
	require.Less(t, lags.group.AppliedIndex(), index)

	lags.apply()
	require.Equal(t, index, lags.group.AppliedIndex())
	require.Equal(t, leader.store.Applied(), lags.store.Applied())
	require.Equal(t, contents(t, leader.store), contents(t, lags.store))
	require.Empty(t, lags.writer.queue)
	lags.runOnce()
	require.Zero(t, lags.group.restoring)
	require.Empty(t, lags.group.deferredAppends)
	require.Len(t, lags.writer.queue, 2)
	require.NotNil(t, lags.writer.queue[0].msg.Snapshot)
	require.Nil(t, lags.writer.queue[1].msg.Snapshot)
	require.Empty(t, c.net)
	for len(lags.writer.queue) > 0 {
		lags.write()
		lags.runOnce()
	}
	first, err := lags.log.FirstIndex()
	require.NoError(t, err)
	require.Equal(t, index+1, first)
	hard, _, err := lags.log.InitialState()
	require.NoError(t, err)
	require.Equal(t, []uint64{term, 2}, []uint64{hard.GetTerm(), hard.GetVote()})
	require.NotEmpty(t, c.net, "the vote is given")
	c.settle()
	c.judge()
}

// countingRows implements Rows, and counts the calls of Drop and Commit.
type countingRows struct{ dropped, committed int }

func (r *countingRows) Floor() int64  { return 0 }
func (r *countingRows) Commit() error { r.committed++; return nil }
func (r *countingRows) Drop()         { r.dropped++ }

// TestUnwantedSnapshots: a snapshot is dropped if it is older than the state, or if the replica has stopped.
func TestUnwantedSnapshots(t *testing.T) {
	c := newCluster(t, 1, 3, false)
	a := c.elect(1)
	p := a.propose(put("k", 1))
	c.settle()
	p.requireSuccess(t)
	b := c.nodes[1]
	at := b.store.Applied()
	old := func() *raftpb.Message {
		term := b.group.rn.BasicStatus().GetTerm()
		index := at.Index - 1
		return &raftpb.Message{
			Type: raftpb.MsgSnap.Enum(), From: proto.Uint64(1), To: proto.Uint64(2), Term: &term,
			Snapshot: &raftpb.Snapshot{Metadata: &raftpb.SnapshotMetadata{
				ConfState: &raftpb.ConfState{Voters: []uint64{1, 2, 3}}, Index: &index, Term: &at.Term,
			}},
		}
	}
	rows := &countingRows{}
	b.group.StepSnapshot(&Incoming{Message: old(), Rows: rows})
	b.runOnce()
	require.Equal(t, countingRows{dropped: 1}, *rows)
	require.Empty(t, b.group.incoming)
	require.Zero(t, b.group.restoring)
	c.settle()
	c.judge()
	c.closeAll()
	b.group.StepSnapshot(&Incoming{Message: old(), Rows: rows})
	require.Equal(t, countingRows{dropped: 2}, *rows)
}

// TestSnapshotAcknowledgesPendingWrites makes the sequencer lag so far that its own writes come back to it in a
// snapshot. It must answer the callers of those writes, and advance its closed revision.
func TestSnapshotAcknowledgesPendingWrites(t *testing.T) {
	c, a, b := newForwardingCluster(t)
	defer c.closeAll()
	// a can send but not receive
	c.cut[21] = true
	c.cut[31] = true
	p := a.propose(put("k", 1))
	q := a.propose(put("k", 2))
	c.runUntilIdle(c.nodes...)
	require.Equal(t, "k=2@3 ", contents(t, b.store))
	require.False(t, p.Answered() || q.Answered())
	require.Less(t, a.line.Closed(), int64(2))
	b.truncate()
	clear(c.cut)
	s := c.snapshot(b, a)
	a.receiveSnapshot(s)
	a.runOnce()
	a.apply()
	require.EqualValues(t, 2, p.requireSuccess(t).Revision)
	require.EqualValues(t, 3, q.requireSuccess(t).Revision)
	require.EqualValues(t, 2, a.group.counts.committed.Load())
	require.EqualValues(t, 3, a.line.Closed())
	require.EqualValues(t, 3, a.line.Current())
	r := a.propose(put("k", 3))
	require.Zero(t, a.group.eval.InFlight()-1, "the evaluator has seen that the entries are applied")
	c.settle()
	require.EqualValues(t, 4, r.requireSuccess(t).Revision)
	require.Equal(t, 1, c.tally.Snapshots)
	c.judge()
}

// TestSnapshotEndsAnEpoch deposes a sequencer, which learns of this only when it receives a snapshot. The
// sequencer must not mistake the snapshot's changes for changes that it evaluated itself.
func TestSnapshotEndsAnEpoch(t *testing.T) {
	c, a, b := newForwardingCluster(t)
	defer c.closeAll()
	c.cut[21] = true
	c.cut[31] = true
	c.makeSequencer(c.nodes[2])
	c.runUntilIdle(c.nodes...)
	p := a.propose(put("k", "old"))
	q := c.nodes[2].propose(put("k", "new"))
	c.runUntilIdle(c.nodes...)
	require.EqualValues(t, 2, q.requireSuccess(t).Revision)
	b.truncate()
	clear(c.cut)
	a.receiveSnapshot(c.snapshot(b, a))
	a.runOnce()
	a.apply()
	require.Zero(t, a.line.Epoch())
	require.False(t, p.Answered())
	require.EqualValues(t, 1, a.line.Current(), "the next sequencer's revisions are not exposed")
	c.settle()
	p.requireFailure(t, ErrLeaderChanged)
	c.judge()
}

// TestLogWriteDurationIsVisibleInProgress: the duration of a log write is visible while the write is in progress.
func TestLogWriteDurationIsVisibleInProgress(t *testing.T) {
	var blocking atomic.Bool
	entered := make(chan struct{})
	release := make(chan struct{})
	fs := engine.WrapFaulty(engine.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
		sync := op.Kind == errorfs.OpFileSync || op.Kind == errorfs.OpFileSyncData || op.Kind == errorfs.OpFileSyncTo
		if sync && filepath.Ext(op.Path) == ".log" && blocking.CompareAndSwap(true, false) {
			close(entered)
			<-release
		}
		return nil
	}))
	db := openLogFiles(t, fs, func(err error) { t.Error(err) })
	log, err := OpenLog(db, mvcc.CoreGroup)
	require.NoError(t, err)
	require.NoError(t, log.Bootstrap(1, 1))
	manual := clock.NewManual(time.Unix(0, 0))
	writer := NewLogWriter(db, nil, manual, nil)
	require.Zero(t, writer.CurrentWriteDuration())
	manual.Advance(time.Minute)
	require.Zero(t, writer.CurrentWriteDuration(), "nothing is written")

	blocking.Store(true)
	done := make(chan struct{})
	writer.submit(appendRequest{
		log: log, msg: appendMessage(0, 0, 0, logEntry(2, 2, 10)), done: func(*raftpb.Message) { close(done) },
	})
	<-entered
	require.Zero(t, writer.CurrentWriteDuration())
	manual.Advance(3 * time.Second)
	require.Equal(t, 3*time.Second, writer.CurrentWriteDuration())
	close(release)
	<-done
	require.Zero(t, writer.CurrentWriteDuration())
	writer.Close()
	require.NoError(t, db.Close())
}

// TestAppendsAmongSnapshots sends a replica new entries, a second snapshot and more entries while it is restoring a
// first snapshot. Everything must reach the log in order.
func TestAppendsAmongSnapshots(t *testing.T) {
	c, leader, lags := newLaggingCluster(t)
	defer c.closeAll()
	term := leader.group.rn.BasicStatus().GetTerm()
	propose := func() {
		p := leader.propose(put("k", "more"))
		c.runUntilIdle(c.nodes[0], c.nodes[1])
		p.requireSuccess(t)
	}
	// step sends the leader's entry index+1 to the lagging replica.
	step := func(index uint64) {
		before, err := leader.log.Term(index)
		require.NoError(t, err)
		entries, err := leader.log.Entries(index+1, index+2, maxMessageBytes)
		require.NoError(t, err)
		lags.group.Step(&raftpb.Message{
			Type: raftpb.MsgApp.Enum(), From: proto.Uint64(1), To: proto.Uint64(3), Term: &term,
			Index: &index, LogTerm: &before, Commit: &index, Entries: []*raftpb.Entry{proto.Clone(entries[0]).(*raftpb.Entry)},
		})
		lags.runOnce()
	}

	s := c.snapshot(leader, lags)
	first := s.message.GetSnapshot().GetMetadata().GetIndex()
	lags.receiveSnapshot(s)
	lags.runOnce()
	c.cut[13] = true
	c.cut[23] = true
	c.cut[31] = true
	c.cut[32] = true
	propose()
	propose()
	step(first)

	leader.truncate()
	c.net = nil
	leader.SendSnapshot(1, &raftpb.Message{Type: raftpb.MsgSnap.Enum(), From: proto.Uint64(1), To: proto.Uint64(3), Term: &term})
	require.Len(t, c.net, 1)
	s = c.net[0]
	c.net = nil
	second := s.message.GetSnapshot().GetMetadata().GetIndex()
	require.Greater(t, second, first+1)
	lags.receiveSnapshot(s)
	lags.runOnce()
	propose()
	step(second)
	require.Equal(t, 2, lags.group.restoring)
	require.Len(t, lags.group.deferredAppends, 3)

	var order []uint64
	for lags.group.restoring > 0 {
		lags.apply()
		lags.runOnce()
		for len(lags.writer.queue) > 0 {
			order = append(order, lags.writer.queue[0].msg.GetSnapshot().GetMetadata().GetIndex())
			lags.writer.write(lags.writer.queue[:1])
			lags.writer.queue = lags.writer.queue[1:]
		}
	}
	require.Equal(t, []uint64{first, 0, second, 0}, order)
	lags.runOnce()
	last, err := lags.log.LastIndex()
	require.NoError(t, err)
	require.Equal(t, second+1, last)
	clear(c.cut)
	propose()
	c.settle()
	c.judge()
}

// applyAll applies a replica's queued tasks. It runs the replica's loop at the same time, because applying a
// configuration change blocks until the loop has handled it.
func (n *node) applyAll() {
	for len(n.group.applier.queue) > 0 {
		work := n.group.applier.queue[0]
		n.group.applier.queue = n.group.applier.queue[1:]
		done := make(chan error, 1)
		go func() { done <- n.group.applier.do(work) }()
		for applied := false; !applied; {
			select {
			case err := <-done:
				require.NoError(n.c.t, err)
				applied = true
			case <-n.group.inbox.wake:
				n.runOnce()
			}
		}
		n.runOnce()
	}
}

// runWithoutApplyOn runs the cluster for a while, but does not let the given node apply entries. It drops messages to
// replicas outside the cluster.
func (c *cluster) runWithoutApplyOn(but *node) {
	for range 300 {
		c.net = slices.DeleteFunc(c.net, func(p packet) bool { return p.to > uint64(len(c.nodes)) })
		if len(c.net) > 0 {
			c.deliver(false)
		}
		for _, n := range c.nodes {
			for n.hasInput() || len(n.writer.queue) > 0 {
				n.runOnce()
				if len(n.writer.queue) > 0 {
					n.write()
				}
			}
			if n != but {
				n.applyAll()
			}
		}
		if len(c.net) == 0 {
			c.nodes[0].tick()
		}
	}
}

// TestConfChangeSupersededBySnapshot adds a learner and removes it again. A lagging replica learns of the removal from
// a snapshot, before it has applied the addition. Applying the addition late must not bring the learner back.
func TestConfChangeSupersededBySnapshot(t *testing.T) {
	c := newCluster(t, 1, 3, false)
	defer c.closeAll()
	leader := c.elect(1)
	lags := c.nodes[2]
	change := func(kind ConfChange, id uint64) {
		leader.group.ProposeConfChange(leader.group.Replicas(), kind, id, []byte("row"))
		leader.runOnce()
		c.runWithoutApplyOn(lags)
	}
	lags.applyAll()
	three := leader.group.Replicas()
	change(AddLearner, 4)
	four := leader.group.Replicas()
	require.Equal(t, []uint64{4}, four.Learners)
	waiting := 0
	for _, w := range lags.group.applier.queue {
		for _, e := range w.m.GetEntries() {
			if e.GetType() == raftpb.EntryConfChange {
				waiting++
			}
		}
	}
	require.Equal(t, 1, waiting)

	c.cut[13] = true
	c.cut[23] = true
	change(RemoveReplica, 4)
	require.Equal(t, three, leader.group.Replicas())
	for i := range 5 {
		p := leader.propose(put("k", i))
		c.runWithoutApplyOn(lags)
		p.requireSuccess(t)
	}
	leader.truncate()
	clear(c.cut)
	lags.receiveSnapshot(c.snapshot(leader, lags))
	lags.runOnce()
	require.Equal(t, 1, lags.group.restoring)
	// Apply the configuration change but hold back the snapshot, to see what a crash between the two would leave.
	tasks := lags.group.applier.queue
	last := len(tasks) - 1
	require.NotNil(t, tasks[last].snapshot)
	lags.group.applier.queue = tasks[:last:last]
	lags.applyAll()
	require.Equal(t, four, lags.configuration())
	require.Equal(t, three, lags.group.Replicas(), "raft has the snapshot's configuration")
	lags.group.applier.queue = tasks[last:]
	lags.applyAll()
	c.runWithoutApplyOn(nil)
	require.Equal(t, three, lags.configuration())
	require.Equal(t, three, lags.group.Replicas())

	change(AddLearner, 5)
	c.runWithoutApplyOn(nil)
	require.Equal(t, []uint64{5}, leader.group.Replicas().Learners)
	require.Equal(t, leader.group.Replicas(), lags.group.Replicas())
	require.Equal(t, leader.configuration(), lags.configuration())
}

// configuration returns the configuration in the state.
func (n *node) configuration() Replicas {
	row, err := n.store.ConfState()
	require.NoError(n.c.t, err)
	r, err := DecodeReplicas(row)
	require.NoError(n.c.t, err)
	return r
}
