package group

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

func fence(epoch uint64) []byte { return (&entry{kind: KindFence, epoch: epoch}).encode() }

// lastEpochAndNumber returns the epoch and the number of the last entry that took effect on a replica.
func (n *node) lastEpochAndNumber() [2]uint64 {
	at := n.store.Applied()
	return [2]uint64{at.Epoch, at.EntryNumber}
}

// TestFences: an old or repeated fence changes nothing and is not reported. A newer one ends the
// epoch.
func TestFences(t *testing.T) {
	c, a, b := newForwardingCluster(t)
	defer c.closeAll()
	epoch := a.seq.epoch
	p := a.propose(put("k", 1))
	c.settle()
	p.requireSuccess(t)
	told := len(a.seq.fences)
	for _, old := range []uint64{0, epoch - 1, epoch} {
		b.onLoop(func(g *Group) { require.NoError(t, g.rn.Propose(fence(old))) })
	}
	c.settle()
	for _, n := range c.nodes {
		require.Equal(t, [2]uint64{epoch, 1}, n.lastEpochAndNumber())
	}
	require.Len(t, a.seq.fences, told)
	p = a.propose(put("k", 2))
	c.settle()
	require.EqualValues(t, 3, p.requireSuccess(t).Revision)

	c.epoch += 10
	b.onLoop(func(g *Group) { require.NoError(t, g.rn.Propose(fence(c.epoch))) })
	c.runUntilIdle(c.nodes...)
	for _, n := range c.nodes {
		require.Equal(t, [2]uint64{c.epoch, 0}, n.lastEpochAndNumber())
		require.Equal(t, c.epoch, n.seq.fences[len(n.seq.fences)-1])
	}
	require.Zero(t, a.seq.epoch)
	require.Zero(t, a.line.Epoch())
	a.propose(put("k", 3)).requireFailure(t, ErrNotSequencer)
}

// TestOldEpochEntryAfterFenceIsDropped logs a new epoch's fence between two entries of the old epoch. The first entry
// takes effect. All replicas drop the second, and its caller gets ErrLeaderChanged.
func TestOldEpochEntryAfterFenceIsDropped(t *testing.T) {
	c, a, b := newForwardingCluster(t)
	defer c.closeAll()
	d := c.nodes[2]
	before := a.propose(put("before", 1))
	behind := a.propose(put("behind", 1))
	sent := c.interceptProposals(b.id)
	require.Len(t, sent, 2)
	a.group.queue = append(a.group.queue, &Proposal{ctx: t.Context(), Op: put("queued", 1), done: make(chan struct{})})
	queued := a.group.queue[0]
	a.group.inbox.queued.Add(1)
	a.group.seq.drain = true // Keep the request in the queue.

	c.makeSequencer(d)
	d.runOnce()
	fences := c.interceptProposals(b.id)
	require.NotEmpty(t, fences)
	c.net = append(c.net, sent[0])
	c.net = append(c.net, fences...)
	c.net = append(c.net, sent[1])
	c.runUntilIdle(c.nodes...)
	require.True(t, d.isSequencer())
	require.EqualValues(t, 2, before.requireSuccess(t).Revision)
	behind.requireFailure(t, ErrLeaderChanged)
	queued.requireFailure(t, ErrNotSequencer)
	require.Zero(t, a.group.Queued())
	for _, n := range c.nodes {
		require.Equal(t, "before=1@2 ", contents(t, n.store))
		require.Equal(t, [2]uint64{c.epoch, 0}, n.lastEpochAndNumber())
	}
	// No client saw the revision of the dropped entry, so the next put gets that revision again.
	p := d.propose(put("k", 1))
	c.settle()
	require.EqualValues(t, 3, p.requireSuccess(t).Revision)
	c.judge()
}

// TestStaleSequencerEntriesAreDropped replaces a sequencer without telling it. The old sequencer keeps proposing
// entries until it applies the new fence. All these entries must be dropped.
func TestStaleSequencerEntriesAreDropped(t *testing.T) {
	c, a, b := newForwardingCluster(t)
	defer c.closeAll()
	d := c.nodes[2]
	c.cut[21] = true // a can send but not receive
	c.makeSequencer(d)
	c.runUntilIdle(c.nodes...)
	require.True(t, d.isSequencer())
	p := a.propose(put("k", "old"))
	q := a.propose(put("k", "old"))
	r := d.propose(put("k", "new"))
	c.runUntilIdle(c.nodes...)
	require.EqualValues(t, 2, r.requireSuccess(t).Revision)
	require.False(t, p.Answered() || q.Answered())
	require.Equal(t, "k=new@2 ", contents(t, b.store))
	clear(c.cut)
	c.settle()
	p.requireFailure(t, ErrLeaderChanged)
	q.requireFailure(t, ErrLeaderChanged)
	c.judge()
}

// TestDeposedSequencerAppliesSuccessorEntries lets a deposed sequencer apply its successor's fence and entries. These
// entries reuse revisions that the old sequencer had assigned. The old sequencer must not mistake the entries for its
// own, or expose their revisions.
func TestDeposedSequencerAppliesSuccessorEntries(t *testing.T) {
	c, a, _ := newForwardingCluster(t)
	defer c.closeAll()
	d := c.nodes[2]
	c.cut[21] = true // Replica a can send but not receive.
	c.makeSequencer(d)
	c.runUntilIdle(c.nodes...)
	p := a.propose(put("k", "old"))
	q := a.propose(put("k", "old"))
	d.propose(put("k", "new"))
	c.runUntilIdle(c.nodes...)
	clear(c.cut)
	c.settle()
	p.requireFailure(t, ErrLeaderChanged)
	q.requireFailure(t, ErrLeaderChanged)
	require.Equal(t, "k=new@2 ", contents(t, a.store))
	require.EqualValues(t, 1, a.line.Current(), "nobody has told it of 2")
}

// TestFenceIsRepeated: a fence that is lost is proposed again.
func TestFenceIsRepeated(t *testing.T) {
	c, a, b := newForwardingCluster(t)
	defer c.closeAll()
	c.makeSequencer(a)
	a.runOnce()
	require.NotEmpty(t, c.interceptProposals(b.id))
	p := a.propose(put("k", 1))
	require.Len(t, a.group.queue, 1, "it waits for the fence")
	a.tick()
	require.NotEmpty(t, c.net)
	c.runUntilIdle(c.nodes...)
	require.True(t, a.isSequencer())
	p.requireSuccess(t)
	sent := len(c.net)
	a.tick()
	require.Len(t, c.net, sent, "an applied fence is not proposed again")
}

// TestBegin checks that Begin does nothing unless the group's current fence belongs to the given epoch.
func TestBegin(t *testing.T) {
	c, a, _ := newForwardingCluster(t)
	defer c.closeAll()
	c.makeSequencer(a)
	a.runOnce()
	for _, epoch := range []uint64{c.epoch - 1, c.epoch, c.epoch + 1} {
		a.group.Begin(epoch)
		a.runOnce()
		require.False(t, a.isSequencer())
	}
	// An older epoch does not replace the current one.
	a.group.Fence(c.epoch - 1)
	a.runOnce()
	require.Equal(t, c.epoch, a.group.seq.epoch)
	c.settle()
	require.True(t, a.isSequencer())
	a.group.End()
	a.group.End()
	a.runOnce()
	require.False(t, a.isSequencer())
}

// hold calls Hold on a replica. The result counts how often Hold's callback has run.
func (n *node) hold(epoch uint64) *int {
	held := new(int)
	n.group.Hold(epoch, func() { *held++ })
	n.runOnce()
	return held
}

// TestHold checks that Hold waits for the entries in flight, and pauses evaluation until Release. During the pause,
// Submit can add ready-made entries. Later requests must see their effects.
func TestHold(t *testing.T) {
	c, a, _ := newForwardingCluster(t)
	defer c.closeAll()
	epoch := a.seq.epoch
	p := a.propose(put("k", 1))
	require.Zero(t, *a.hold(epoch - 1), "of another epoch")
	held := a.hold(epoch)
	waits := a.propose(put("k", 3))
	require.Zero(t, *held)
	c.runUntilIdle(c.nodes...)
	p.requireSuccess(t)
	require.Equal(t, 1, *held)
	require.False(t, waits.Answered())
	require.Len(t, a.group.queue, 1)

	// Change the group as a multi-group transaction would.
	a.line.SetMultiGroupScope(0b10)
	rev := a.line.NextMultiGroup()
	require.EqualValues(t, 3, rev)
	e := mvcc.NewEffects(nil)
	e.Revision(rev)
	e.Put(0, []byte("k"), mvcc.Head{Create: 2, Version: 2}, 0, []byte("2"))
	var index uint64
	a.group.Submit(epoch, KindEffects, 0, e.Bytes(), nil, func(i uint64) { index = i })
	a.group.Submit(epoch-1, KindEffects, 0, e.Bytes(), nil, func(uint64) { t.Error("of another epoch") })
	a.runOnce()
	require.Equal(t, 1, a.inFlight())
	c.runUntilIdle(c.nodes...)
	require.Equal(t, a.group.AppliedIndex(), index)
	require.Equal(t, "k=2@3 ", contents(t, a.store))
	require.Equal(t, 1, *held, "told once")
	require.False(t, waits.Answered())
	require.EqualValues(t, 2, a.line.Closed(), "the other groups might not have it")
	a.line.SettleMultiGroup()
	require.EqualValues(t, 3, a.line.Closed())

	a.group.Release(epoch - 1)
	a.runOnce()
	require.False(t, waits.Answered())
	a.group.Release(epoch)
	a.runOnce()
	c.settle()
	require.EqualValues(t, 4, waits.requireSuccess(t).Revision)
	kv, err := a.store.Latest([]byte("k"))
	require.NoError(t, err)
	require.EqualValues(t, 3, kv.Version, "evaluated on what was submitted")
	require.Equal(t, [2]uint64{epoch, 3}, a.lastEpochAndNumber())
	c.judge()
}

// TestHoldOfAnIdleGroup checks that Group.Hold pauses evaluation at once if nothing is in flight. The pause must end
// with the epoch.
func TestHoldOfAnIdleGroup(t *testing.T) {
	c, a, _ := newForwardingCluster(t)
	defer c.closeAll()
	epoch := a.seq.epoch
	require.Equal(t, 1, *a.hold(epoch))
	waits := a.propose(put("k", 1))
	a.group.Submit(epoch, KindEffects, 0, mvccPut("lost", 50), nil, func(uint64) { t.Error("the epoch has ended") })
	a.runOnce()
	c.net = nil
	c.makeSequencer(a)
	a.runOnce()
	waits.requireFailure(t, ErrNotSequencer)
	require.Zero(t, a.inFlight())
	c.settle()
	p := a.propose(put("k", 1))
	c.settle()
	require.EqualValues(t, 2, p.requireSuccess(t).Revision, "the group is no longer held")

	// If the epoch ends while Group.Hold waits for an entry in flight, Hold's callback never runs.
	p = a.propose(put("k", 2))
	held := a.hold(c.epoch)
	c.makeSequencer(a)
	c.settle()
	p.requireFailure(t, ErrLeaderChanged)
	require.Zero(t, *held)
}

// TestDecisionsAndCompletions checks that a decision's ID is the index of its log entry. It also checks that a repeated
// completion changes no keys.
func TestDecisionsAndCompletions(t *testing.T) {
	c, a, _ := newForwardingCluster(t)
	defer c.closeAll()
	epoch := a.seq.epoch
	a.hold(epoch)
	a.line.SetMultiGroupScope(0b10)
	submit := func(kind Kind, id uint64, effects, others string) (index uint64) {
		a.group.Submit(epoch, kind, id, []byte(effects), []byte(others), func(i uint64) { index = i })
		a.runOnce()
		c.runUntilIdle(c.nodes...)
		require.NotZero(t, index)
		return index
	}
	id := submit(KindDecision, 0, string(mvccPut("own", a.line.NextMultiGroup())), "effects on others")
	for _, n := range c.nodes {
		gotID, others, err := n.store.Decision()
		require.NoError(t, err)
		require.Equal(t, id, gotID)
		require.Equal(t, "effects on others", string(others))
		require.Equal(t, "own=@2 ", contents(t, n.store))
	}
	submit(KindCompletion, 7, string(mvccPut("seven", a.line.NextMultiGroup())), "")
	for _, old := range []uint64{6, 7} {
		submit(KindCompletion, old, string(mvccPut("old", a.line.NextMultiGroup())), "")
	}
	submit(KindCompletion, 8, "", "")
	for _, n := range c.nodes {
		require.Equal(t, "own=@2 seven=@3 ", contents(t, n.store))
		require.EqualValues(t, 8, n.store.Applied().Completed)
		require.Equal(t, [2]uint64{epoch, 5}, n.lastEpochAndNumber())
	}
	// The ID of the last completed decision survives a fence.
	c.makeSequencer(a)
	c.settle()
	require.EqualValues(t, 8, a.store.Applied().Completed)
}

// TestEvaluationAfterEpochEndIsDropped checks that an entry evaluated by a deposed sequencer is dropped. The deposed
// member has already applied entries of the new epoch in the background. But its raft loop has not noticed yet, and
// evaluates one more request.
func TestEvaluationAfterEpochEndIsDropped(t *testing.T) {
	c, a, b := newForwardingCluster(t)
	defer c.closeAll()
	d := c.nodes[2]
	epoch := a.seq.epoch
	a.hold(epoch)
	c.cut[21] = true
	c.cut[31] = true
	c.makeSequencer(d)
	c.runUntilIdle(c.nodes...)
	p := d.propose(put("k", 1))
	q := d.propose(put("k", 2))
	c.runUntilIdle(c.nodes...)
	p.requireSuccess(t)
	q.requireSuccess(t)
	clear(c.cut)
	b.tick()
	for len(a.group.applier.queue) == 0 {
		for len(c.net) > 0 {
			c.deliver(false)
		}
		for _, n := range c.nodes {
			if n.hasInput() {
				n.runOnce()
			}
			if len(n.writer.queue) > 0 {
				n.write()
			}
		}
	}
	for len(a.group.applier.queue) > 0 {
		a.apply()
	}
	require.EqualValues(t, 3, a.store.Revision())
	require.Equal(t, epoch, a.group.seq.epoch, "its loop knows nothing of it")
	a.group.Release(epoch)
	late := a.propose(put("late", 1))
	c.settle()
	late.requireFailure(t, ErrLeaderChanged)
	require.Equal(t, "k=2@3 ", contents(t, a.store))
	c.judge()
}
