package leasing

import (
	"context"
	"time"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/internal/node"
	"github.com/pebbledash/pebbledash/storage/lease"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// MaxSilence returns the value for lease.Config.MaxSilence. It is at most a third of the shortest TTL, unless an
// election timeout has fewer than four ticks.
func MaxSilence(env *node.Env) time.Duration {
	return max(env.ElectionTimeout()/2, 2*env.TickInterval)
}

// ReportServing lets leases age for as long as their holders can renew them. Twice in MaxSilence it takes the steps of a
// renewal. So whatever delays renewals also delays its report: a suspended process, a silent quorum or a stalled disk.
func (lk *Keeper) ReportServing(ctx context.Context) {
	ticker := lk.Clock.NewTicker(MaxSilence(lk.Env) / 2)
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C():
		case <-ctx.Done():
			return
		}
		isCounting := lk.Leases.IsCounting()
		if isCounting {
			lk.probeRenewal(ctx)
		}
		if skipped := lk.Leases.Serving(); isCounting && skipped > lk.ElectionTimeout() {
			lk.Logger.Warn("could not serve lease renewals for a while; that time does not count against the leases", "duration", skipped)
		}
	}
}

// probeRenewal waits for everything that renewals wait for at present.
//
// It ignores errors, so that no lasting error keeps leases alive. If this member is no longer the sequencer, the next
// one restarts the leases anyway.
func (lk *Keeper) probeRenewal(ctx context.Context) {
	// Most renewals need no write. But one that does also blocks the later renewals of its stream.
	if lk.clearingRenewals.Load() > 0 || lk.Leases.HasWaitingRenewals() {
		// No lease has the ID 0, so this entry of the log changes nothing.
		_, _ = lk.DoLocal(ctx, &evaluate.LeaseCheckpoint{Remaining: []lease.Remaining{{ID: 0}}}, evaluate.TableVersion{})
	}
	if !lk.Replicas.Core.IsSoleVoter() {
		_, _ = lk.Seq.LocalPoint(ctx, mvcc.OnlyCore)
	}
}
