package lease

import (
	"context"
	"time"

	"github.com/pebbledash/pebbledash/pkg/invariants"
)

// Wait blocks until a lease has expired, a checkpoint is due, or ctx ends. It is meant for one caller, the expiry loop:
//
//	for le.Wait(ctx) == nil {
//		for _, id := range le.Expired(limit) {
//			// Propose the revocation; if that fails, RevokeFailed(id).
//		}
//		if due := le.DueCheckpoints(limit); len(due) > 0 {
//			// Propose them in one entry; then CheckpointDone(due, err).
//		}
//	}
func (le *Lessor) Wait(ctx context.Context) error {
	for {
		le.mu.Lock()
		next := le.nextLocked()
		le.timerDeadline = next
		elapsed := le.elapsed()
		sleep := next - le.countdown.at(elapsed)
		if sleep > 0 && elapsed >= le.countdown.stopsAt {
			// The countdown stands still. Lessor.Serving ends the sleep.
			le.timerDeadline = forever
			sleep = forever
		}
		le.mu.Unlock()
		if sleep <= 0 {
			return ctx.Err()
		}
		if err := le.sleep(ctx, sleep); err != nil {
			return err
		}
	}
}

// sleep waits for d, or until ctx is done. It returns early if a lease's expiry or checkpoint becomes due sooner.
func (le *Lessor) sleep(ctx context.Context, d time.Duration) error {
	timer := le.cfg.Clock.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C():
	case <-le.wake:
	case <-ctx.Done():
		return ctx.Err()
	}
	return nil
}

// Expired returns up to limit expired leases, oldest first. The caller must revoke each one. A lease is returned again
// only after RevokeFailed.
func (le *Lessor) Expired(limit int) []int64 {
	le.mu.Lock()
	defer le.mu.Unlock()
	var ids []int64
	for now := le.now(); len(ids) < limit && !le.paused; {
		l, due := le.queues[byExpiry].first()
		if l == nil || due > now {
			break
		}
		for q := range le.queues {
			le.queues[q].remove(l)
		}
		if !l.revoking {
			l.revoking = true
			le.revoking++
		}
		if invariants.Enabled {
			invariants.Assertf(le.primary, "lease: %x expires on a member that is not the primary", l.id)
		}
		ids = append(ids, l.id)
	}
	return ids
}

// IsRevoking reports whether [Lessor.Expired] has returned the lease. The result becomes false again when the lease's
// ID is granted anew, or when this member is promoted or demoted.
func (le *Lessor) IsRevoking(id int64) bool {
	le.mu.RLock()
	defer le.mu.RUnlock()
	l := le.leases[id]
	return l != nil && l.revoking
}

// RevokeFailed records that a revocation has failed, or that its outcome is unknown. [Lessor.Expired] returns the lease
// again after RetryInterval.
func (le *Lessor) RevokeFailed(id int64) {
	le.mu.Lock()
	defer le.mu.Unlock()
	if l := le.leases[id]; l != nil && l.revoking && l.pos[byExpiry] < 0 {
		le.expireAtLocked(l, saturatingAdd(le.now(), le.cfg.RetryInterval))
	}
}

func (le *Lessor) nextLocked() time.Duration {
	if le.paused {
		return forever
	}
	_, expiry := le.queues[byExpiry].first()
	_, checkpoint := le.queues[byCheckpoint].first()
	return min(expiry, checkpoint)
}

// kickLocked wakes [Lessor.Wait] if an expiry or a checkpoint is due before Wait's timer fires.
func (le *Lessor) kickLocked() {
	if next := le.nextLocked(); next < le.timerDeadline {
		le.timerDeadline = next
		select {
		case le.wake <- struct{}{}:
		default:
		}
	}
}

// expireAtLocked schedules the lease's expiry.
func (le *Lessor) expireAtLocked(l *lease, at time.Duration) {
	le.queues[byExpiry].set(l, at)
	le.kickLocked()
}

// Promote makes this member the primary: the member that expires leases. Each lease gets the time left at its last
// checkpoint, or its full TTL if it has no checkpoint. The given extension is added to that time. If too many leases
// would expire at once, some are delayed.
//
// REQUIRES: all log entries of earlier leaders are applied, because those entries may revoke leases.
func (le *Lessor) Promote(extension time.Duration) {
	le.mu.Lock()
	defer le.mu.Unlock()
	if le.primary {
		le.stopLocked()
	}
	le.primary = true
	le.restartLocked(extension)
}

// Pause suspends or resumes the expiry of all leases. Pass true to suspend. Resuming restarts the leases' countdowns,
// as after a leader change.
//
// Pause may be called on any member. It does not cancel revocations in progress.
func (le *Lessor) Pause(on bool, extension time.Duration) {
	le.mu.Lock()
	defer le.mu.Unlock()
	if le.paused == on {
		return
	}
	le.paused = on
	if le.primary && !on {
		le.restartLocked(extension)
	}
}

// restartLocked restarts the countdown of each lease that is not being revoked, and schedules new checkpoints. It does
// not cancel revocations or checkpoints in progress, because raft may yet commit them.
func (le *Lessor) restartLocked(extension time.Duration) {
	now := le.now()
	all := make([]entry, 0, len(le.leases))
	var retries []*lease // leases whose revocation has failed
	for id, l := range le.leases {
		due := saturatingAdd(now, seconds(l.effectiveTTL()), extension)
		queued := l.pos[byExpiry] >= 0
		if queued {
			// Never move the expiry earlier. Right after a renewal, effectiveTTL can be too short, because the
			// checkpoint from before the renewal might not be cleared yet.
			due = max(due, l.due[byExpiry])
		}
		if !l.revoking {
			all = append(all, entry{due, id, l})
		} else if queued {
			retries = append(retries, l)
		}
		l.pos[byExpiry] = -1
		l.pos[byCheckpoint] = -1
	}
	le.queues[byCheckpoint].items = nil
	sortEntries(all)
	// A sorted slice is a valid heap.
	items := make([]*lease, len(all))
	for i, rate := 0, le.cfg.MaxExpiriesPerSecond; i < len(all); i++ {
		if i >= rate {
			// Limit the rate of expiries: all[i] expires at least one second after all[i-rate]. The slice stays sorted.
			all[i].due = max(all[i].due, saturatingAdd(all[i-rate].due, time.Second))
		}
		items[i] = all[i].lease
		items[i].due[byExpiry] = all[i].due
		items[i].pos[byExpiry] = int32(i)
	}
	le.queues[byExpiry].items = items

	planned := 0
	for _, l := range items {
		if !l.checkpointing && le.planCheckpointLocked(l, saturatingAdd(now, seconds(int64(planned/maxCheckpointsPerSecond)))) {
			planned++
		}
	}
	for _, l := range retries {
		le.queues[byExpiry].set(l, now)
	}
	le.kickLocked()
}

// Demote ends this member's role as the primary (see [Lessor.Promote]). Leases no longer expire here, and waiting
// renewals get ErrNotPrimary.
func (le *Lessor) Demote() {
	le.mu.Lock()
	defer le.mu.Unlock()
	le.stopLocked()
	le.primary = false
}

// stopLocked discards all scheduled expiries and checkpoints, and wakes all waiting renewals.
func (le *Lessor) stopLocked() {
	for _, l := range le.leases {
		for q := range numQueues {
			l.due[q] = forever
			l.pos[q] = -1
		}
		l.revoking = false
		l.checkpointing = false
		l.checkpointUncertain = false
	}
	for q := range le.queues {
		le.queues[q].items = nil
	}
	le.revoking = 0
	for id := range le.waiting {
		le.wakeRenewalsLocked(id)
	}
}
