package member

import (
	"context"
	"fmt"
	"time"

	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/datadir"
	"github.com/pebbledash/pebbledash/storage/internal/identity"
	"github.com/pebbledash/pebbledash/storage/internal/membership"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// guarded implements guard.Member.
type guarded struct{ m *Member }

func (g guarded) Cluster() identity.Cluster       { return g.m.roster.Describe() }
func (g guarded) MembersChanged() <-chan struct{} { return g.m.roster.Changed() }
func (g guarded) HasAlwaysBeenAlone() bool        { return g.m.roster.HasAlwaysBeenAlone() }
func (g guarded) IsReady() bool                   { return g.m.readiness.isReady() }
func (g guarded) HasWrites() bool                 { return g.m.replicas.Line.Current() > mvcc.FirstRevision }

func (g guarded) IsFormer(id uint64) bool {
	return g.m.roster.IsRefused(id) || g.m.roster.IsAbandoned(id)
}

func (g guarded) RewriteLog(ctx context.Context) error { return g.m.purger.EraseInLogs(ctx) }

func (g guarded) Connected() map[uint64]time.Time { return g.m.network.ConnectionTimes() }

func (g guarded) Promote(ctx context.Context) error {
	_, err := g.m.reconfig.Request(ctx, membership.Change{Kind: group.AddVoter, Info: Info{ID: g.m.env.ID.MemberID}, Promote: true, IsRetry: true})
	return err
}

func (g guarded) CopyProgress() string {
	m := g.m
	done := 0
	for _, r := range m.replicas.All {
		done += int(min(r.AppliedIndex(), 1))
	}
	text := fmt.Sprintf("%d MiB received, %d of %d groups complete", m.transport.ReceivedBytes()>>20, done, len(m.replicas.All))
	if m.transport.LacksSpace() {
		text += "; the disk has no room for the copy: enlarge it, or move away the folders named " +
			datadir.DamagedName + " and " + datadir.StrayName + " below " + m.cfg.Dir
	}
	return text
}
