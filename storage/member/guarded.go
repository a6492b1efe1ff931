package member

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/datadir"
	"github.com/pebbledash/pebbledash/storage/internal/guard"
	"github.com/pebbledash/pebbledash/storage/internal/identity"
	"github.com/pebbledash/pebbledash/storage/internal/logstore"
	"github.com/pebbledash/pebbledash/storage/internal/membership"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/raftlog"
)

// newGuards creates the parts that deal with damaged and lost data. Open completes their configuration.
func (m *Member) newGuards() {
	c := &m.cfg
	m.guards = &guard.Config{
		Member: guarded{m}, Claim: *c.claim(), Client: c.client(), AutoRepair: c.AutoRepair, FoundingDelay: c.FoundingDelay,
		FileCheckInterval: c.FileCheckInterval, Tick: c.TickInterval, ElectionTimeout: c.electionTimeout(),
		RequestTimeout: m.env.RequestTimeout(), Clock: c.Clock, Logger: c.Logger, IsDeleted: &m.env.IsDeleted,
	}
	m.recovery = &guard.Recovery{Config: m.guards}
	m.gate = &guard.Gate{Config: m.guards, Recovery: m.recovery}
	m.patrol = &guard.Patrol{Config: m.guards, Recovery: m.recovery}
}

// armGuards gives the guards the open databases. See [guard.Gate.Arm].
func (m *Member) armGuards(facts *datadir.Facts, mark raftlog.Mark) {
	g := m.guards
	files, _ := m.logs.Store.(logstore.Files)
	g.State, g.Logs, g.Files, g.Peers = m.state.DB, m.logs.Store, files.Files, m.network.Peers
	for _, r := range m.replicas.All {
		g.Replicas = append(g.Replicas, guard.Replica{Group: r.Group, Log: r.Log})
	}
	m.patrol.HistoryDirs = []string{m.dir.HistoryDir(), m.history.AuditDir()}
	m.gate.Arm(facts, mark, m.cfg.ForceNewCluster)
}

// RepairOf returns the status of another member that waits for its repair. The step is NoRepair for all others.
func (m *Member) RepairOf(id uint64) RepairStatus { return m.gate.RepairOf(id) }

// CheckQuorumLost asks the other members, and returns an error unless the cluster cannot elect a leader.
func (m *Member) CheckQuorumLost(ctx context.Context) error { return m.gate.CheckQuorumLost(ctx) }

// guarded implements guard.Member.
type guarded struct{ m *Member }

func (g guarded) Cluster() identity.Cluster       { return g.m.membership.Describe() }
func (g guarded) MembersChanged() <-chan struct{} { return g.m.membership.Changed.Wait() }
func (g guarded) HasAlwaysBeenAlone() bool        { return g.m.membership.HasAlwaysBeenAlone() }
func (g guarded) IsReady() bool                   { return g.m.readiness.isReady() }
func (g guarded) HasWrites() bool                 { return g.m.replicas.Line.Current() > mvcc.FirstRevision }
func (g guarded) Run(work func(context.Context))  { g.m.env.Run(work) }
func (g guarded) Fail(err error)                  { g.m.env.Fail(err) }
func (g guarded) Err() error                      { return g.m.env.Err() }

func (g guarded) IsFormer(id uint64) bool {
	return g.m.membership.IsRefused(id) || slices.Contains(g.m.membership.Abandoned, id)
}

func (g guarded) RewriteLog(ctx context.Context) error { return g.m.purger.EraseInLogs(ctx) }

func (g guarded) Connected() map[uint64]time.Time { return g.m.network.ConnectionTimes() }

func (g guarded) Promote(ctx context.Context) error {
	_, err := g.m.reconfig.Request(ctx, membership.Change{Kind: group.AddVoter, Info: Info{ID: g.m.env.ID.MemberID}, Promote: true, IsRetry: true})
	return err
}

func (g guarded) CopyProgress() string {
	m, done, bytes := g.m, 0, int64(0)
	for _, r := range m.replicas.All {
		done += int(min(r.AppliedIndex(), 1))
		bytes += r.ReceivedBytes.Load()
	}
	text := fmt.Sprintf("%d MiB received, %d of %d groups complete", bytes>>20, done, len(m.replicas.All))
	if m.transport.LacksSpace.Load() {
		text += "; the disk has no room for the copy: enlarge it, or move away the folders named " +
			datadir.DamagedName + " and " + datadir.StrayName + " below " + m.cfg.Dir
	}
	return text
}
