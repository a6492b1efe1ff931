package member

import (
	"context"
	"errors"
	"io"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/node"
	"github.com/pebbledash/pebbledash/storage/lease"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/revline"
)

// GroupLeaders returns each group's leader, as far as this member knows.
func (m *Member) GroupLeaders() (ids []uint64) {
	for _, r := range m.replicas.All {
		ids = append(ids, r.Status().Leader)
	}
	return ids
}

// IsSilent reports whether another member has sent nothing for an election timeout.
func (m *Member) IsSilent(id uint64) bool { return m.network.IsSilent(id) }

// CompactWithoutScrub compacts core but does not start a scrub. This imitates a compaction that arrives in a raft
// snapshot.
func (m *Member) CompactWithoutScrub(rev int64) { m.replicas.Core.Store.Compact(rev) }

// Scrubbed returns the revision up to which core has deleted its compacted versions.
func (m *Member) Scrubbed() int64 { return m.replicas.Core.Store.Scrubbed() }

// SaveHashTail exports compaction.Scrubber.SaveHashTail.
func (m *Member) SaveHashTail(ctx context.Context, rev int64) error {
	return m.scrubber.SaveHashTail(ctx, rev)
}

// SetLeaseExpiry starts or stops the expiry of leases, as the start or the end of an epoch does.
func (m *Member) SetLeaseExpiry(on bool) {
	if on {
		m.leases.Promote(0)
	} else {
		m.leases.Demote()
	}
}

// NotifyRestored notifies the member as if core had just applied a snapshot.
func (m *Member) NotifyRestored() { observer{m, 0}.Restored(m.replicas.Core.Store.Applied()) }

// CachedBytes returns the size of the state's block cache.
func (m *Member) CachedBytes() int64 { return m.state.DB().Metrics().BlockCache.Size }

// Bind creates a data directory as Open does, and closes it.
func Bind(ctx context.Context, cfg Config) error {
	cfg.Registerer = nil
	m := newMember(cfg)
	defer m.env.Stop()
	if _, err := m.bootstrap(ctx); !errors.Is(err, ErrRestart) {
		return errors.Join(err, m.closeFiles())
	}
	return nil
}

// UnappliedWrites returns the number of writes that the sequencer has answered but this member has not applied yet.
func (m *Member) UnappliedWrites() int {
	m.writes.pending.mu.Lock()
	defer m.writes.pending.mu.Unlock()
	return len(m.writes.pending.list)
}

// WithoutTimeout returns a context for requests without a time limit.
func WithoutTimeout(ctx context.Context) context.Context {
	return node.MarkProgressTimeout(ctx)
}

// LeadersArePlaced reports whether each group has the leader that it should have.
func (m *Member) LeadersArePlaced() bool {
	for _, r := range m.replicas.All[1:] {
		want := m.Leader()
		if m.cfg.SpreadLeaders {
			want = m.placer.PreferredLeader(r)
		}
		if r.Status().Leader != want {
			return false
		}
	}
	return true
}

// NoteLeaving tells m that the given peer is stopping.
func (m *Member) NoteLeaving(ctx context.Context, id uint64) error {
	return m.handover.ServeLeaving(ctx, id)
}

// HasUnsettledChange reports whether core's log may hold a membership change that has not been applied.
func (m *Member) HasUnsettledChange() bool { return m.reconfig.IsOutcomeUnknown() }

// ReceivePromise delivers a [revline.Promise] as if another member had sent it.
func (m *Member) ReceivePromise(from uint64, p revline.Promise) {
	handler{m}.Notice(from, p.Append(nil))
}

// ReadyRevision returns the revision that the member must reach to be ready, or 0 if that is not known yet.
func (m *Member) ReadyRevision() int64 { return m.readiness.firstPromise.Load() }

// IsBehind reports whether the member knows that it lags too far behind to become the sequencer.
func (m *Member) IsBehind() bool { return m.promises.IsBehind() }

// AbortAfterOpen simulates a race: Open is cancelled just as the member finishes starting. It runs Open's cleanup, and
// returns the error that Open would return.
func AbortAfterOpen(ctx context.Context, cfg Config) error {
	opened := engine.StartTask(func() error { return nil })
	<-opened.Done()
	return newMember(cfg).abortOpen(ctx, opened)
}

// ForgetMessagesFrom makes it appear that another member has never sent a raft message.
func (m *Member) ForgetMessagesFrom(id uint64) { m.network.ForgetMessages(id) }

// InFlightInCore returns the number of entries that this member has proposed to core and not yet applied.
func (m *Member) InFlightInCore() int64 { return m.replicas.Core.InFlight() }

// RevokeExpired exports leasing.Keeper.RevokeExpired.
func (m *Member) RevokeExpired(ctx context.Context, choose func(context.Context) []int64) {
	m.leaseKeeper.RevokeExpired(ctx, choose)
}

// CheckpointLeases exports leasing.Keeper.Checkpoint. It returns the leases that are stored afterwards.
func (m *Member) CheckpointLeases(ctx context.Context, due ...lease.Remaining) ([]mvcc.Lease, error) {
	if err := m.leaseKeeper.Checkpoint(ctx, due); err != nil {
		return nil, err
	}
	return m.replicas.Core.Store.AllLeases()
}

// ReceiveLongAppend delivers an append from core's leader in the way that snapshots and long messages arrive.
func (m *Member) ReceiveLongAppend(ctx context.Context, from, term uint64) error {
	payload, err := proto.Marshal(&raftpb.Message{Type: raftpb.MsgApp.Enum(), From: &from, To: &m.env.ID.MemberID, Term: &term})
	if err != nil {
		return err
	}
	header := append([]byte{0, byte(mvcc.CoreGroup)}, payload...)
	sent := false
	return handler{m}.Snapshot(ctx, from, header, func() ([]byte, error) {
		if sent {
			return nil, io.EOF
		}
		sent = true
		return payload, nil
	})
}

// TermAfterHeartbeat delivers a heartbeat from core's leader, waits until core has handled it, and returns
// core's term.
func (m *Member) TermAfterHeartbeat(from, term uint64) (uint64, error) {
	payload, err := proto.Marshal(&raftpb.Message{Type: raftpb.MsgHeartbeat.Enum(), From: &from, To: &m.env.ID.MemberID, Term: &term})
	handler{m}.Raft(from, uint16(mvcc.CoreGroup), payload)
	for range 2 {
		// Core's loop publishes its term at the end of an iteration. So call into the loop twice: the second reply
		// proves that the first iteration has ended.
		handled := make(chan struct{})
		if err := m.replicas.Core.Progress(func(map[uint64]group.Progress) { close(handled) }); err != nil {
			return 0, err
		}
		<-handled
	}
	return m.Term(), err
}

// BlockCore keeps core's loop busy until release is closed. Meanwhile the member sends and answers no heartbeats.
func (m *Member) BlockCore(release <-chan struct{}) error {
	blocked := make(chan struct{})
	err := m.replicas.Core.Progress(func(map[uint64]group.Progress) {
		close(blocked)
		<-release
	})
	if err == nil {
		<-blocked
	}
	return err
}

// Admit returns an error if the member refuses connections from the given member.
func (m *Member) Admit(from uint64) error { return handler{m}.Admit(from) }

// SuccessorCandidates returns the voters in the order in which a handover asks them.
func (m *Member) SuccessorCandidates(ctx context.Context) []uint64 { return m.handover.Candidates(ctx) }

// FenceLastGroup proposes a fence in the last group only.
func (m *Member) FenceLastGroup(epoch uint64) {
	m.replicas.All[len(m.replicas.All)-1].Fence(epoch)
}

// EpochOfLastGroup returns the epoch of the newest fence that the last group has applied.
func (m *Member) EpochOfLastGroup() uint64 {
	export, err := m.replicas.All[len(m.replicas.All)-1].Store.Export(1)
	if err != nil {
		panic(err)
	}
	defer export.Close()
	return export.Applied().Epoch
}

// LastIndexOfCore returns the last index in core's log.
func (m *Member) LastIndexOfCore() uint64 {
	last, _ := m.replicas.Core.Log.LastIndex()
	return last
}

// DurableStateOfCore returns how much of core's log the state has on disk.
func (m *Member) DurableStateOfCore() (mvcc.Applied, error) {
	return m.replicas.Core.Store.DurableApplied()
}

// LastDecision returns the ID of the last decision that core has applied, or 0 if it cannot be read.
func (m *Member) LastDecision() uint64 {
	id, _, _ := m.replicas.Core.Store.Decision()
	return id
}

// PublishAgain stores the member's name and client URLs in the member list again, and reports whether that succeeded.
func (m *Member) PublishAgain(ctx context.Context) bool {
	m.readiness.published.Store(false)
	m.publisher.run(ctx)
	return m.readiness.published.Load()
}

// CompactAhead makes core apply a compaction at a revision that this member has not reached, as if a group lagged.
func (m *Member) CompactAhead(rev int64) {
	effects := mvcc.NewEffects(nil)
	applied := make(chan struct{})
	effects.Compact(rev)
	m.replicas.Core.Submit(m.replicas.Line.Epoch(), group.KindEffects, 0, effects.Bytes(), nil, func(uint64) { close(applied) })
	<-applied
}

// NotifyRestoring notifies the member as if core were about to apply a snapshot that is compacted at floor.
func (m *Member) NotifyRestoring(floor int64) { observer{m, 0}.Restoring(floor) }

// Fail stops the member as a fatal error does, without a handover or a flush.
func (m *Member) Fail(err error) { m.env.Fail(err) }

// Flush makes the state durable, and truncates the logs.
func (m *Member) Flush() error { return errors.Join(m.state.Flush(), m.truncator.Truncate()) }

// CheckFiles runs one round of the check of all files without pauses, and reports whether the state is damaged. The
// member then stops once the others can repair it.
func (m *Member) CheckFiles(ctx context.Context) (isDamaged bool) {
	_ = m.env.WithDatabases(ctx, func(ctx context.Context) error {
		_ = m.fileCheck.Round(ctx, func(int) error { return nil })
		isDamaged = m.fileCheck.IsDamaged()
		m.env.Run(func(ctx context.Context) {
			for m.fileCheck.IsDamaged() && m.fileCheck.Pause(ctx, m.cfg.TickInterval) == nil {
				continue
			}
		})
		return nil
	})
	return isDamaged
}

// HasSeen reports whether m remembers how far the other member's log is now.
func (m *Member) HasSeen(other *Member) bool {
	seen := m.gate.MarkOf(other.env.ID.MemberID)
	return seen != nil && *seen == other.logs.Mark()
}

// CheckDispensable returns the reason why damage in cold data does not stop the member.
func (m *Member) CheckDispensable(ctx context.Context) error {
	return m.fileCheck.CheckDispensable(ctx)
}

// Discard frees the databases of a member that has failed and was closed. They would run until the process ends.
// The channel is closed once the history, which writes a file when it closes, is done.
func (m *Member) Discard() <-chan struct{} {
	discard := func(c io.Closer) <-chan struct{} {
		done := make(chan struct{})
		go func() {
			defer close(done)
			defer func() { _ = recover() }() // A failed database may hang or panic.
			_ = c.Close()
		}()
		return done
	}
	discard(m.state)
	discard(m.logs)
	return discard(m.history)
}

// StopLastGroup stops this member's replica of the last group.
func (m *Member) StopLastGroup() { m.replicas.All[len(m.replicas.All)-1].Stop() }

// RemoveFromCore proposes the removal of a member in core only.
func (m *Member) RemoveFromCore(id uint64) {
	m.replicas.Core.ProposeConfChange(m.replicas.Core.Replicas(), group.RemoveReplica, id, nil)
}

// EraseCopies exports retention.Purger.EraseCopies.
func (m *Member) EraseCopies(purge int64) error { return m.purger.EraseCopies(purge) }
