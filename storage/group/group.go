package group

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/tracing"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/revline"
)

var (
	// ErrStopped means that the member is stopping or has failed. The request's outcome is unknown.
	ErrStopped = errors.New("group: stopped")
	// ErrLeaderChanged means that the epoch ended while the request was in flight. The request's outcome is unknown.
	ErrLeaderChanged = errors.New("group: leader changed")
	// ErrNotSequencer means that this member is not the sequencer. The request had no effect.
	ErrNotSequencer = errors.New("group: this member is not the sequencer")
	// ErrNoLeader means that no leader is known. The request had no effect.
	ErrNoLeader = errors.New("group: no leader")
	// ErrTimeout means that a request or a leadership transfer took too long. A write may still take effect.
	ErrTimeout = errors.New("group: request timed out")
	// ErrTooManyRequests means that the group's queue is full. The request had no effect.
	ErrTooManyRequests = errors.New("group: too many requests")
)

// Limits per group.
const (
	// maxQueued limits the number of requests that wait for evaluation. It refuses whichever request comes next, so it
	// is more than the gateways of seven members let in. They choose fairly.
	maxQueued = 30_000
	// MaxPendingReads limits the number of reads that wait for the confirmation of leadership.
	MaxPendingReads = 5000
	// maxEntryRequests and maxEntryBytes limit the size of one entry. A request that exceeds maxEntryBytes is still
	// accepted.
	maxEntryRequests = 2048
	maxEntryBytes    = 1 << 20
	// maxMessageBytes limits the total size of the entries in one raft message.
	maxMessageBytes = 1 << 20
	// maxInflightMessages bounds raft's unacknowledged messages to a peer.
	maxInflightMessages = 256
	// maxInflightBytes is the default of Config.MaxInflightBytes. It keeps one group from overflowing the send queue,
	// which all groups share.
	maxInflightBytes = 16 << 20
)

// Observer receives the events of a group. Its methods must not block.
type Observer interface {
	// Applied is called for each batch of applied entries, in order, with the index of the batch's last entry. The
	// batch is readable by then, but its requests are not answered yet.
	Applied(index uint64, out *mvcc.Outcome)
	// Compacted is called for each compaction in a batch, after Line.Applied and before the requests are answered.
	Compacted(rev int64)
	// Restoring is called before a received snapshot becomes readable. From then on, the observer must refuse reads
	// below floorRev.
	Restoring(floorRev int64)
	// Restored is called instead of Applied after the replica has installed a raft snapshot.
	Restored(applied mvcc.Applied)
	// LeadershipChanged is called on the loop once this replica leads and has applied all entries of earlier terms. It
	// is called with term 0 when the replica stops leading.
	LeadershipChanged(term uint64)
	// Fenced is called on the group's loop after the fence of a new epoch is applied. lastCompleted identifies the last
	// decision for which this group has applied a completion.
	Fenced(epoch, lastCompleted uint64)
	// Changed is called on the group's loop when the leader or the term in Status changes.
	Changed()
	// Configured is called when a configuration change has finished, and raft can accept the next one. The call follows
	// the call of Applied or Restored for that change.
	Configured()
}

// Transport carries raft messages to other members. It must not block.
type Transport interface {
	Send(group mvcc.GroupID, messages []*raftpb.Message)
	// SendSnapshot sends the MsgSnap m together with a copy of the group's state. It updates m's metadata to describe
	// that copy. It must report success or failure through Group.SnapshotSent, because raft pauses replication to the
	// receiver until then.
	SendSnapshot(group mvcc.GroupID, m *raftpb.Message)
}

// Core lets a group confirm that this member is still the sequencer. It is implemented by the core group's *Group.
type Core interface {
	// ConfirmLeadership asks a quorum to confirm that this member is still the sequencer. It calls the callback with
	// nil on success, or with an error on failure. It always uses a fresh round of heartbeats, never a round that is
	// already under way.
	ConfirmLeadership(answer func(error))
	// IsSoleVoter reports whether this member is the sequencer and the only voter. If so, no other member can have
	// replaced it.
	IsSoleVoter() bool
}

// Config configures a Group. All fields are required unless noted.
type Config struct {
	ID      mvcc.GroupID
	Replica uint64
	Log     *Log
	Writer  *LogWriter
	Store   *mvcc.Store
	// Pacer, if set, limits the bytes in flight. All groups of a member share it.
	Pacer *Pacer
	// MaxRunning, if not 0, limits the requests that are evaluated but not yet applied.
	MaxRunning int
	// MaxInflightBytes bounds the entries in memory at each stage: not applied by the sequencer, not acknowledged by a
	// follower, cached by the log, and waiting for the applier. The default is 16 MiB.
	MaxInflightBytes int
	// OnHeld, if set, is called a few times a second while the Pacer leaves requests waiting. It gets a request of the
	// flow with the longest backlog, the length of the queue, and the time since the last call. It must not block.
	OnHeld func(op evaluate.Op, numWaiting int, d time.Duration)
	// HasSlowLookups, if set, reports whether lookups of keys wait for the disk. They then run outside the loop.
	HasSlowLookups func() bool
	// Line hands out revisions, and tracks the closed revision.
	Line *revline.Line
	// Evaluation configures the evaluator. The group itself sets Evaluation.Next and Evaluation.OnYield.
	Evaluation evaluate.Config
	Observer   Observer
	// PieceBytes is the uncompressed size of a piece. The default is 1 MiB.
	PieceBytes int
	// Core is this member's replica of the core group. It is nil in the Config of core itself.
	Core Core
	// Transport may be nil if the group has only one replica.
	Transport Transport
	Clock     clock.Clock
	// Tick is the time between two ticks of raft. If it is 0, the caller calls [Group.Tick].
	Tick time.Duration
	// ElectionTicks is the number of ticks without a leader before an election.
	ElectionTicks int
	Logger        *slog.Logger
	// ApplySeconds, if set, observes the duration of each commit to the state.
	ApplySeconds prometheus.Observer
	// Traced is set if the contexts of requests may carry a tracing.Request.
	Traced bool
	// beforeSplit is set by the simulation. It runs before an entry is split into pieces.
	beforeSplit func()
	// Behind, if set, reports whether this member lags in another group. While the member lags, this replica delays
	// campaigning.
	Behind func() bool
	// OnApplied, if set, is called after each batch of applied entries, when its requests have been answered.
	OnApplied func()
	// Fatal is called on an unrecoverable error.
	Fatal func(error)
}

// Group is this member's replica of one raft group. Methods may be called
// concurrently.
type Group struct {
	cfg  Config
	rn   *raft.RawNode
	eval *evaluate.Evaluator

	inbox      inbox
	applier    applier
	prefetches prefetches
	stop       chan struct{}
	stopped    chan struct{}
	once       sync.Once

	// ticks holds a tick that has not been handled yet.
	ticks chan time.Time
	// allowanceTimer wakes the loop when the allowance has room for a waiting flow.
	allowanceTimer clock.Timer
	// turn holds a value while a goroutine runs the loop's code (see visit.go).
	turn chan struct{}

	// The fields from here through Group.unlogged are accessed only by the goroutine that has the turn.

	// isSteady is set if other goroutines may take the loop's turn.
	isSteady bool
	// visitBox is scratch space for Group.visit.
	visitBox inputs
	// appending counts the unfinished log appends that carry entries.
	appending int
	// lastAppended is the index of the last entry that raft has asked to append.
	lastAppended uint64
	// writing counts all unfinished log appends, with or without entries.
	writing int
	// deferredHardState is a hard state that will be written with the next append of entries (see Group.log).
	deferredHardState *raftpb.HardState
	// lastBatchLen is the number of requests in the most recently evaluated batch.
	lastBatchLen int
	compressor   compressor
	// compression is the factor by which the last large entry has shrunk.
	compression float64
	role        raft.StateType
	election    electionTimer
	nomination  nomination
	probes      probes
	flights     flights
	fair        fairOrder
	// heldSince is when requests began to be left waiting, or when Config.OnHeld was last called. It is zero if none wait.
	heldSince time.Time
	// lastCall is set while the log writer waits for this group's entries (see gather.go).
	lastCall chan<- struct{}
	// leaderlessTicks counts the ticks for which no leader has been known.
	leaderlessTicks int
	// yieldBox is scratch space for Group.yieldToRaft.
	yieldBox inputs
	// leaderTerm is the term last passed to Observer.LeadershipChanged.
	leaderTerm uint64
	seq        seqState
	reads      readQueue
	queue      []*Proposal
	// splitProposals holds the requests of the entry that Group.split is splitting, so that failAll can find them.
	splitProposals []*Proposal
	// lenAfterScan is the queue's length after the last scan for cancelled requests. The next scan waits until the
	// length has doubled, or until a tick resets this field.
	lenAfterScan int
	// unconfirmed holds the requests that changed nothing and are waiting for Core.ConfirmLeadership. If the loop ends
	// first, Group.failAll fails them.
	unconfirmed map[*unconfirmed]struct{}
	conf        *raftpb.ConfState
	// incoming holds the received snapshots that raft has not accepted yet.
	incoming []*Incoming
	// restoring counts the snapshots that are being restored.
	restoring int
	// deferredAppends queues the log writes that must wait until a snapshot is restored: entries, votes and later
	// snapshots.
	deferredAppends []*raftpb.Message
	// unlogged holds the traces of requests whose entries are not synced yet.
	unlogged []*tracing.Request

	// status is the value that Group.Status returns. The loop updates it.
	status atomic.Pointer[Status]
	// sole is set if this member is the sequencer and the only voter.
	sole atomic.Bool
	// replicas is a copy of the raft configuration (Group.conf) that any goroutine may read.
	replicas atomic.Pointer[Replicas]
	counts   counts
	// ready is closed as soon as this replica can evaluate requests.
	ready     chan struct{}
	readyOnce sync.Once
}

// Status is a replica's raft status.
type Status struct {
	// Leader is the ID of the leader, or 0 if no leader is known.
	Leader uint64
	Term   uint64
	// Commit is the index of the last committed entry.
	Commit uint64
}

// Open opens the replica. Nothing runs before Start.
func Open(cfg Config) (*Group, error) {
	cfg.PieceBytes = cmp.Or(cfg.PieceBytes, defaultPieceBytes)
	cfg.MaxInflightBytes = cmp.Or(cfg.MaxInflightBytes, maxInflightBytes)
	g := &Group{
		cfg: cfg, stop: make(chan struct{}), stopped: make(chan struct{}), ready: make(chan struct{}),
		unconfirmed: map[*unconfirmed]struct{}{}, probes: probes{},
		ticks: make(chan time.Time, 1), turn: make(chan struct{}, 1),
	}
	if cfg.Core == nil {
		g.cfg.Core = g
	}
	g.allowanceTimer = cmp.Or[clock.Clock](cfg.Clock, clock.Real{}).NewTimer(time.Hour)
	g.allowanceTimer.Stop()
	g.inbox.wake = make(chan struct{}, 1)
	g.prefetches.slots = make(chan struct{}, maxPrefetches)
	g.status.Store(&Status{})
	row, err := cfg.Store.ConfState()
	if err != nil {
		return nil, err
	}
	conf := &raftpb.ConfState{}
	if err := proto.Unmarshal(row, conf); err != nil {
		return nil, fmt.Errorf("group: cannot decode the stored raft configuration: %w", err)
	}
	g.setConf(conf)
	applied := cfg.Store.Applied()
	if err := cfg.Log.finishRestore(cfg.Store); err != nil {
		return nil, err
	}
	if err := cfg.Log.start(applied.Index, conf); err != nil {
		return nil, err
	}
	// Store the hard state with the next log append. Opening the log may have corrected the term or the commit index in
	// memory, and raft assumes that both are on disk already.
	g.deferredHardState = cfg.Log.hard
	cfg.Log.setSnapshotSource(g.snapshotSource)
	cfg.Log.onReadError = g.handleReadError
	cfg.Log.setRaftApplied(applied.Index)
	cfg.Log.limitTail(cfg.MaxInflightBytes + tailBytes)
	g.rn, err = raft.NewRawNode(&raft.Config{
		ID:                       cfg.Replica,
		ElectionTick:             cfg.ElectionTicks,
		HeartbeatTick:            1,
		Storage:                  cfg.Log,
		Applied:                  applied.Index,
		AsyncStorageWrites:       true,
		MaxSizePerMsg:            maxMessageBytes,
		MaxCommittedSizePerReady: uint64(cfg.MaxInflightBytes),
		MaxInflightMsgs:          maxInflightMessages,
		MaxInflightBytes:         uint64(cfg.MaxInflightBytes),
		CheckQuorum:              true,
		PreVote:                  true,
		// A removed leader must step down, or it could serve stale reads.
		StepDownOnRemoval: true,
		Logger:            raftLogger{cfg.Logger},
	})
	if err != nil {
		return nil, fmt.Errorf("group: cannot start raft: %w", err)
	}
	evaluation := cfg.Evaluation
	evaluation.Next = func() int64 { return cfg.Line.Next(cfg.ID) }
	evaluation.OnYield = g.yieldToRaft
	g.eval = evaluate.New(cfg.Store, cfg.ID, evaluation)
	// Number the ReadIndex requests from a random start, so that a late answer from before a restart matches no new
	// request.
	g.reads.number = rand.Uint64()
	g.applier.init(g)
	return g, nil
}

// Start runs the replica.
func (g *Group) Start() {
	g.cfg.Writer.addGroup(g)
	go g.applier.run()
	go g.run()
}

// IsLearner reports whether this replica is a learner.
func (g *Group) IsLearner() bool { return slices.Contains(g.replicas.Load().Learners, g.cfg.Replica) }

// ID returns the group's id.
func (g *Group) ID() mvcc.GroupID { return g.cfg.ID }

// Ready returns a channel that is closed as soon as this replica can evaluate requests. The channel stays closed.
func (g *Group) Ready() <-chan struct{} { return g.ready }

// IsSoleVoter reports whether this member is both the sequencer and the only voter.
func (g *Group) IsSoleVoter() bool { return g.sole.Load() }

// Queued returns the number of requests that wait for evaluation.
func (g *Group) Queued() int64 { return g.inbox.queued.Load() }

// AppliedIndex returns the index of the last applied entry.
func (g *Group) AppliedIndex() uint64 { return g.applier.index.Load() }

// Status returns the group's newest status.
func (g *Group) Status() Status { return *g.status.Load() }

// Stop stops the replica and waits for its goroutines. Pending requests fail with ErrStopped.
func (g *Group) Stop() {
	g.once.Do(func() { close(g.stop) })
	<-g.stopped
	g.prefetches.running.Wait()
	g.applier.close()
}

func (g *Group) run() {
	defer close(g.stopped)
	// The loop keeps the turn when it ends.
	g.turn <- struct{}{}
	defer g.failAll()
	if g.cfg.Tick > 0 {
		go g.runTicker(g.cfg.Clock.NewTicker(g.cfg.Tick))
	}
	if g.isAlone() {
		g.campaignAlone()
	} else {
		// Hasten the first election, like etcd's --initial-election-tick-advance. Raft's pre-vote keeps the early
		// campaign from disrupting an existing leader.
		for range g.cfg.ElectionTicks - 1 {
			g.rn.Tick()
		}
	}
	var box inputs
	// A failed log write can end the loop while box still holds requests. Queue them, so that failAll answers them.
	defer func() { g.queue = append(g.queue, box.proposals...) }()
	for {
		g.handleReady()
		if !g.awaitInput() {
			return
		}
		g.tickIfDue()
		// Empty the inbox after a tick as well. During a slow log write, new requests do not wake the loop, so ticks
		// are our chance to discard the cancelled ones.
		g.inbox.take(&box)
		g.handle(&box)
		g.evaluate()
	}
}

// awaitInput gives up the turn until the loop has work. It returns false if the group is to stop.
func (g *Group) awaitInput() bool {
	g.prepareRest()
	<-g.turn
	defer func() { g.turn <- struct{}{} }()
	select {
	case <-g.stop:
		return false
	case <-g.inbox.wake:
		return true
	case <-g.allowanceTimer.C():
		return true
	}
}

// runTicker calls Tick until the loop has ended.
func (g *Group) runTicker(ticker clock.Ticker) {
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C():
			g.Tick()
		case <-g.stopped:
			return
		}
	}
}

// Tick advances raft's clock. It does not block. If the last tick has not been handled yet, this one is dropped.
func (g *Group) Tick() {
	select {
	case g.ticks <- time.Time{}:
		g.visit()
	default:
	}
}

func (g *Group) tickIfDue() {
	select {
	case <-g.ticks:
		g.tick()
	default:
	}
}

// isAlone reports whether this replica is the only voter.
func (g *Group) isAlone() bool {
	v := g.conf.GetVoters()
	return len(v) == 1 && v[0] == g.cfg.Replica
}

// campaignAlone makes a sole voter the leader, without waiting for an election timeout.
func (g *Group) campaignAlone() {
	// Raft refuses to campaign until all committed configuration changes are applied. noteApplied will try again.
	if s := g.rn.BasicStatus(); s.RaftState != raft.StateFollower || s.Applied < s.GetCommit() {
		return
	}
	if err := g.rn.Campaign(); err != nil {
		g.cfg.Logger.Warn("could not start an election", "error", err)
	}
}

func (g *Group) tick() {
	if g.election.tick(g.rn.BasicStatus().Lead, g.cfg.ElectionTicks) {
		g.rn.Tick()
	}
	g.leaderlessTicks++
	if g.rn.BasicStatus().Lead != raft.None {
		g.leaderlessTicks = 0
	}
	g.reads.ticks++
	// Allow dropAbandoned to scan the queue for cancelled requests again.
	//
	// NB: do not call dropAbandoned here, because tick can run during an iteration over the queue.
	g.lenAfterScan = 0
	if g.seq.epoch == 0 {
		return
	}
	if !g.seq.fenced {
		g.proposeFence()
	}
	g.seq.stalledTicks++
	g.proposeAgain()
}

// handle processes the inputs from the inbox.
func (g *Group) handle(box *inputs) {
	g.handleRaft(box)
	// Handle box.applied first, because the functions in box.calls need to know which entries have been applied.
	for _, a := range box.applied {
		g.noteApplied(a)
	}
	for _, call := range box.calls {
		call()
	}
	g.enqueue(box.proposals)
	g.dropAbandoned()
	box.reset()
}

// written is called when the log writer has written m to the log.
func (g *Group) written(m *raftpb.Message) {
	g.writing--
	g.stored(m)
}

// stored is called once m is durable in the log. It delivers the responses attached to m.
func (g *Group) stored(m *raftpb.Message) {
	g.election.logged(m)
	if len(m.GetEntries()) > 0 {
		g.appending--
		g.logged()
	}
	for _, r := range m.GetResponses() {
		if r.GetTo() == g.cfg.Replica {
			g.step(r)
		} else {
			g.send([]*raftpb.Message{r})
		}
	}
}

func (g *Group) step(m *raftpb.Message) {
	switch {
	case m.GetType() == raftpb.MsgAppResp:
		delete(g.probes, m.GetFrom())
	case m.GetFrom() != g.cfg.Replica && !g.nominate(m):
		return
	case m.GetType() == raftpb.MsgTransferLeader && g.role == raft.StateLeader && !g.isNearlyCaughtUp(m.GetFrom()):
		// Refuse the transfer, because its target lags. Writes would stall until the target caught up.
		return
	case m.GetType() == raftpb.MsgTimeoutNow && g.cfg.Behind != nil && g.cfg.Behind():
		// Refuse to lead core, because this member lags in another group. Core's leader becomes the sequencer, which
		// needs an up-to-date replica of every group.
		return
	case (m.GetType() == raftpb.MsgPreVote || m.GetType() == raftpb.MsgVote) && g.isLastVoter(m.GetFrom()):
		// We have been removed from a group of two voters. The candidate needs our vote until it learns of the removal.
		//
		// Raft would refuse the vote if our log has extra entries, so pretend that the candidate's log is newer. This
		// is safe: every commit needed both voters, so the candidate has all committed entries.
		m.LogTerm = new(m.GetTerm())
		m.Index = new(uint64(math.MaxUint64))
	}
	if err := g.rn.Step(m); err != nil {
		g.cfg.Logger.Debug("raft rejected a message", "type", m.GetType().String(), "error", err)
	}
}

func (g *Group) send(ms []*raftpb.Message) {
	if g.cfg.Transport != nil {
		g.cfg.Transport.Send(g.cfg.ID, ms)
	}
}

// noteApplied updates the state of the group's loop after the applier has applied a batch of committed entries.
func (g *Group) noteApplied(a appliedNote) {
	if a.epoch == g.seq.epoch {
		for range a.evaluated {
			g.eval.Applied()
			g.cfg.Pacer.end(g.flights.pop(), a.at)
		}
		for _, c := range a.calls {
			c.fn(c.index)
		}
		if a.own > 0 {
			g.seq.stalledTicks = 0
			g.proposePending()
		}
	}
	g.election.applied(a.term)
	if a.response != nil {
		g.step(a.response)
		g.cfg.Log.setRaftApplied(g.rn.BasicStatus().Applied)
		if g.leaderTerm == 0 && g.isAlone() {
			g.campaignAlone()
		}
	}
	if a.fence != 0 {
		g.counts.fences.Add(1)
		if a.fence == g.seq.epoch {
			g.seq.fenced = true
		}
		g.cfg.Observer.Fenced(a.fence, a.completed)
	}
	// Announce our leadership once an entry of our own term is applied. By then, we have applied everything that
	// earlier leaders committed.
	if term := g.rn.BasicStatus().GetTerm(); g.role == raft.StateLeader && g.leaderTerm != term && a.term == term {
		g.setLeaderTerm(term)
	}
	g.resumeIfDrained()
}

func (g *Group) setLeaderTerm(term uint64) {
	g.leaderTerm = term
	g.cfg.Observer.LeadershipChanged(term)
}

func (g *Group) setSole() {
	g.sole.Store(g.seq.begun && g.isAlone())
}

func (g *Group) publish() {
	s := g.rn.BasicStatus()
	if s.Lead != raft.None {
		g.election.ended()
	}
	now := Status{Leader: s.Lead, Term: s.GetTerm(), Commit: s.GetCommit()}
	before := *g.status.Load()
	if before == now {
		return
	}
	g.status.Store(new(now))
	if before.Leader != now.Leader && now.Leader != raft.None {
		g.counts.leaderChanges.Add(1)
	}
	if before.Leader != now.Leader || before.Term != now.Term {
		g.cfg.Observer.Changed()
	}
}

// failAll fails all pending requests when the loop ends.
func (g *Group) failAll() {
	box := g.inbox.close()
	for _, p := range slices.Concat(g.queue, g.splitProposals, box.proposals) {
		if p != nil {
			p.fail(ErrStopped)
		}
	}
	g.reads.waiting = append(g.reads.waiting, box.reads...)
	g.reads.fail(g, ErrStopped)
	g.applier.inflight.fail(ErrStopped)
	for u := range g.unconfirmed {
		u.fail(ErrStopped)
	}
	for _, in := range g.incoming {
		in.Rows.Drop()
	}
}

// post runs fn on the group's loop. It drops fn if the group has stopped.
func (g *Group) post(fn func()) { _ = g.inbox.call(fn) }
