package member

import (
	"context"
	"errors"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/pebbledash/pebbledash/storage/group"
)

// MaxCatchUpBytes is maxCatchUpBytes.
const MaxCatchUpBytes = maxCatchUpBytes

// CatchUpBehind returns behind which entry a log that is applied up to index is kept.
func (c *Config) CatchUpBehind(log *group.Log, index uint64) uint64 {
	return c.catchUpBehind(log, index)
}

// HeldBytes returns how many bytes are held for a replica that was sent a snapshot up to an entry.
func HeldBytes(log *group.Log, behind uint64) int64 {
	r := replica{log: log}
	r.laggards.all = map[uint64]*laggard{1: {to: 1, behind: behind}}
	return r.heldBytes()
}

// GroupLeaders returns who leads each group, as far as is known here.
func (m *Member) GroupLeaders() (ids []uint64) {
	for _, r := range m.backend.replicas {
		ids = append(ids, r.Status().Leader)
	}
	return ids
}

// IsSilent says whether nothing was heard of another member for an election timeout.
func (m *Member) IsSilent(id uint64) bool { return m.network.isSilent(id) }

// CompactUnnoticed leaves core something to scrub of which the scrubber is told nothing, as
// rows of another member do.
func (m *Member) CompactUnnoticed(rev int64) { m.backend.core.store.Compact(rev) }

// Scrubbed returns up to which revision core is scrubbed.
func (m *Member) Scrubbed() int64 { return m.backend.core.store.Scrubbed() }

// CountLeases has the member count the time that leases have left, as the sequencer does, or not.
func (m *Member) CountLeases(on bool) {
	if on {
		m.leases.Promote(0)
	} else {
		m.leases.Demote()
	}
}

// Restored tells the member what a group tells that was given a snapshot.
func (m *Member) Restored() { observer{m, 0}.Restored(m.backend.core.store.Applied()) }

// CachedBytes is what the state's block cache has.
func (m *Member) CachedBytes() int64 { return m.backend.state.Metrics().BlockCache.Size }

// Bind makes a data directory as Open does, and no more.
func Bind(ctx context.Context, cfg Config) error {
	cfg.complete()
	dir, _, err := bind(ctx, cfg)
	return errors.Join(err, dir.Close())
}

// CanWait says for each message of a replica whether it may wait for others.
func CanWait(atSequencer bool, ms ...*raftpb.Message) (can []bool) {
	m, r := newMember(Config{}), &replica{}
	m.seq.isLocal.Store(atSequencer)
	for _, msg := range ms {
		can = append(can, m.transport.canWait(r, msg))
	}
	return can
}

// Unshown returns how many requests are kept that the sequencer has answered, and whose changes the
// member does not show.
func (m *Member) Unshown() int {
	m.writes.pending.mu.Lock()
	defer m.writes.pending.mu.Unlock()
	return len(m.writes.pending.list)
}

// Patient returns a context for requests without a time limit.
func Patient(ctx context.Context) context.Context { return context.WithValue(ctx, patienceKey{}, true) }

// LeadsAreSettled reports whether each group has the leader that it should have.
func (m *Member) LeadsAreSettled() bool {
	for _, r := range m.backend.replicas[1:] {
		want := m.Leader()
		if m.cfg.SpreadLeaders {
			want = m.leads.home(r)
		}
		if r.Status().Leader != want {
			return false
		}
	}
	return true
}

// NoteLeaving tells the member that another one stops.
func (m *Member) NoteLeaving(ctx context.Context, id uint64) error {
	return m.handover.serveLeaving(ctx, id)
}
