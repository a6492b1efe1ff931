package leasing

import (
	"context"
	"time"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/internal/node"
	"github.com/pebbledash/pebbledash/storage/lease"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// maxSilence returns the value for lease.Config.MaxSilence. It is at most a third of the shortest TTL, unless an
// election timeout has fewer than four ticks.
func maxSilence(env *node.Env) time.Duration {
	return max(env.ElectionTimeout()/2, 2*env.TickInterval)
}

// ReportServing lets leases age for as long as their holders can renew them. Twice in maxSilence it takes the steps of a
// renewal. So whatever delays renewals also delays its report: a suspended process, a silent quorum or a stalled disk.
func (lk *Keeper) ReportServing(ctx context.Context) {
	ticker := lk.env.Clock.NewTicker(maxSilence(lk.env) / 2)
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C():
		case <-ctx.Done():
			return
		}
		isCounting := lk.leases.IsCounting()
		if isCounting {
			lk.probeRenewal(ctx)
		}
		if skipped := lk.leases.Serving(); isCounting && skipped > lk.env.ElectionTimeout() {
			lk.env.Logger.Warn("could not serve lease renewals for a while; that time does not count against the leases", "duration", skipped)
		}
	}
}

// probeRenewal waits for everything that renewals wait for at present.
//
// It ignores errors, so that no lasting error keeps leases alive. If this member is no longer the sequencer, the next
// one restarts the leases anyway.
func (lk *Keeper) probeRenewal(ctx context.Context) {
	// Most renewals need no write. But one that does also blocks the later renewals of its stream.
	if lk.clearingRenewals.Load() > 0 || lk.leases.HasWaitingRenewals() {
		// No lease has the ID 0, so this entry of the log changes nothing.
		_, _ = lk.cfg.DoLocal(ctx, &evaluate.LeaseCheckpoint{Remaining: []lease.Remaining{{ID: 0}}}, evaluate.TableVersion{})
	}
	if !lk.replicas.Core.IsSoleVoter() {
		_, _ = lk.seq.LocalPoint(ctx, mvcc.OnlyCore)
	}
}
