package member

import (
	"context"
	"fmt"
	"maps"
	"time"

	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/datadir"
	"github.com/pebbledash/pebbledash/storage/internal/guard"
	"github.com/pebbledash/pebbledash/storage/internal/identity"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/raftlog"
)

// newGuards creates the parts that deal with damaged and lost data. Open completes their configuration.
func (m *Member) newGuards() {
	c := &m.cfg
	m.guards = &guard.Config{
		Member: guarded{m}, Claim: *c.claim(), Client: c.client(), AutoRepair: c.AutoRepair, FoundingDelay: c.FoundingDelay,
		FileCheckInterval: c.FileCheckInterval, Tick: c.TickInterval, ElectionTimeout: c.electionTimeout(),
		RequestTimeout: m.requestTimeout(), Clock: c.Clock, Logger: c.Logger,
	}
	m.recovery = &guard.Recovery{Config: m.guards}
	m.gate = &guard.Gate{Config: m.guards, Recovery: m.recovery}
	m.patrol = &guard.Patrol{Config: m.guards, Recovery: m.recovery}
}

// armGuards gives the guards the open databases. See [guard.Gate.Arm].
func (m *Member) armGuards(facts *datadir.Facts, mark raftlog.Mark) {
	be, g := m.backend, m.guards
	files, _ := be.logs.(logFiles)
	g.State, g.Logs, g.Files, g.Peers = be.state, be.logs, files.Files, m.network.peers
	for _, r := range be.replicas {
		g.Replicas = append(g.Replicas, guard.Replica{Group: r.Group, Log: r.log})
	}
	m.patrol.HistoryDirs = []string{be.dir.HistoryDir(), m.auditDir()}
	m.gate.Arm(facts, mark, m.cfg.ForceNewCluster)
}

// RepairOf returns the status of another member that waits for its repair. The step is NoRepair for all others.
func (m *Member) RepairOf(id uint64) RepairStatus { return m.gate.RepairOf(id) }

// CheckQuorumLost asks the other members, and returns an error unless the cluster cannot elect a leader.
func (m *Member) CheckQuorumLost(ctx context.Context) error { return m.gate.CheckQuorumLost(ctx) }

// guarded implements guard.Member.
type guarded struct{ m *Member }

func (g guarded) Cluster() identity.Cluster       { return g.m.membership.describe() }
func (g guarded) MembersChanged() <-chan struct{} { return g.m.membership.changed.Wait() }
func (g guarded) IsFormer(id uint64) bool         { return g.m.membership.isRefused(id) }
func (g guarded) HasAlwaysBeenAlone() bool        { return g.m.membership.hasAlwaysBeenAlone() }
func (g guarded) IsReady() bool                   { return g.m.readiness.isReady() }
func (g guarded) HasWrites() bool                 { return g.m.backend.line.Current() > mvcc.FirstRevision }
func (g guarded) Run(work func(context.Context))  { g.m.run(work) }
func (g guarded) Fail(err error)                  { g.m.fail(err) }
func (g guarded) Err() error                      { return g.m.err() }

func (g guarded) RewriteLog(ctx context.Context) error { return g.m.purger.eraseInLogs(ctx) }

func (g guarded) Connected() map[uint64]time.Time {
	g.m.network.mu.Lock()
	defer g.m.network.mu.Unlock()
	return maps.Clone(g.m.network.connectedAt)
}

func (g guarded) Promote(ctx context.Context) error {
	_, err := g.m.reconfig.request(ctx, memberChange{Kind: group.AddVoter, Info: Info{ID: g.m.id.MemberID}, Promote: true, IsRetry: true})
	return err
}

func (g guarded) CopyProgress() string {
	be, done, bytes := g.m.backend, 0, int64(0)
	for _, r := range be.replicas {
		done += int(min(r.AppliedIndex(), 1))
		bytes += r.receivedBytes.Load()
	}
	text := fmt.Sprintf("%d MiB received, %d of %d groups complete", bytes>>20, done, len(be.replicas))
	if be.lacksSpace.Load() {
		text += "; the disk has no room for the copy: enlarge it, or move away the folders named " +
			datadir.DamagedName + " and " + datadir.StrayName + " below " + be.cfg.Dir
	}
	return text
}
