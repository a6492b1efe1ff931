package lease

import (
	"context"
	"time"
)

// Remaining is the checkpoint of one lease: its ID, and the number of seconds that it has left.
type Remaining struct{ ID, Seconds int64 }

// Renew gives a lease its full TTL again, and returns that TTL. The result "reset" reports whether the lease may have a
// stored checkpoint, which is now outdated.
//
// The renewal happens only in memory. A new leader restarts each lease from its checkpoint, or else from its full TTL.
// To make the renewal survive a leader change, the caller must do one of two things before answering the client:
//
//   - If reset is true, clear the checkpoint by applying Remaining{ID: id, Seconds: 0}.
//   - Otherwise, have a quorum confirm that this member still leads core, because another leader would not know of the
//     renewal. Start that check after Renew has returned.
//
// If the lease is already being revoked, Renew waits for the revocation and returns ErrNotFound. It returns
// ErrNotPrimary if this member loses the leadership meanwhile.
func (le *Lessor) Renew(ctx context.Context, id int64) (ttl int64, reset bool, err error) {
	for {
		ttl, reset, wait, err := le.renew(id)
		if wait == nil {
			return ttl, reset, err
		}
		select {
		case <-wait:
		case <-ctx.Done():
			return 0, false, ctx.Err()
		}
	}
}

// renew is one attempt of Renew. If it returns a channel, the caller must wait on it and retry.
func (le *Lessor) renew(id int64) (ttl int64, reset bool, wait <-chan struct{}, err error) {
	le.mu.Lock()
	defer le.mu.Unlock()
	l := le.leases[id]
	switch {
	case !le.primary:
		return 0, false, nil, ErrNotPrimary
	case l == nil:
		return 0, false, nil, ErrNotFound
	case l.revoking:
		return 0, false, le.waitingLocked(id), nil
	}
	now := le.now()
	le.expireAtLocked(l, after(now, seconds(l.ttl)))
	if l.checkpointing {
		// A checkpoint with the old remaining time is being written. Wait for it to finish, so that it cannot undo this
		// renewal.
		return 0, false, le.waitingLocked(id), nil
	}
	if l.pos[byCheckpoint] < 0 {
		le.planCheckpointLocked(l, now)
	}
	le.metrics.renewed.Inc()
	return l.ttl, l.remaining > 0 || l.unsettled, nil, nil
}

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
		le.armed = next
		sleep := next - le.now()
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
	timer := le.clock.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C():
	case <-le.wake:
	case <-ctx.Done():
		return ctx.Err()
	}
	return nil
}

// Expired returns up to limit expired leases, oldest first. The caller must revoke each. A lease is
// returned again only after RevokeFailed.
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
		ids = append(ids, l.id)
	}
	return ids
}

// RevokeFailed records that a revocation has failed, or that its outcome is unknown. [Lessor.Expired] returns the lease
// again after RetryInterval.
func (le *Lessor) RevokeFailed(id int64) {
	le.mu.Lock()
	defer le.mu.Unlock()
	if l := le.leases[id]; l != nil && l.revoking && l.pos[byExpiry] < 0 {
		le.expireAtLocked(l, after(le.now(), le.cfg.RetryInterval))
	}
}

// DueCheckpoints returns the checkpoints that are due. The caller must propose them in one entry, and then call
// CheckpointDone.
//
// DueCheckpoints examines at most maxLeases leases. So checkpoints may still be due even if the result is empty.
func (le *Lessor) DueCheckpoints(maxLeases int) []Remaining {
	le.mu.Lock()
	defer le.mu.Unlock()
	var due []Remaining
	now := le.now()
	if le.paused {
		return nil
	}
	for range maxLeases {
		l, at := le.queues[byCheckpoint].first()
		if l == nil || at > now {
			break
		}
		le.queues[byCheckpoint].remove(l)
		left := ceilSeconds(l.due[byExpiry] - now)
		switch {
		case left <= 0:
			// Do nothing: the lease is about to be revoked. If a renewal saves it, le.renew schedules a checkpoint.
		case left >= l.effectiveTTL():
			// A checkpoint is useful only if it lowers the TTL that is saved on disk. Try again later.
			le.planCheckpointLocked(l, now)
		default:
			l.checkpointing = true
			due = append(due, Remaining{ID: l.id, Seconds: left})
		}
	}
	return due
}

// CheckpointDone records the outcome of a batch from DueCheckpoints. A nil err means that this member has applied the
// batch. Otherwise the checkpoints are due again after RetryInterval.
func (le *Lessor) CheckpointDone(batch []Remaining, err error) {
	le.mu.Lock()
	defer le.mu.Unlock()
	now := le.now()
	for _, r := range batch {
		l := le.leases[r.ID]
		if l == nil || !l.checkpointing {
			continue // Meanwhile the lease was revoked, or this member was promoted or demoted.
		}
		l.checkpointing = false
		switch {
		case l.revoking:
		case err != nil:
			l.unsettled = true
			le.checkpointAtLocked(l, after(now, le.cfg.RetryInterval))
		default:
			le.planCheckpointLocked(l, now)
		}
		if !l.revoking {
			le.wakeRenewalsLocked(l.id)
		}
	}
}

// planCheckpointLocked schedules a lease's next checkpoint, and reports whether it did. A lease that expires within
// CheckpointInterval needs none.
func (le *Lessor) planCheckpointLocked(l *lease, now time.Duration) bool {
	if l.due[byExpiry] == forever || l.due[byExpiry]-now <= le.cfg.CheckpointInterval {
		return false
	}
	at := after(now, le.cfg.CheckpointInterval, checkpointGrain-1)
	le.checkpointAtLocked(l, at-at%checkpointGrain)
	return true
}

func (le *Lessor) checkpointAtLocked(l *lease, at time.Duration) {
	le.queues[byCheckpoint].set(l, at)
	le.kickLocked()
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
	if next := le.nextLocked(); next < le.armed {
		le.armed = next
		select {
		case le.wake <- struct{}{}:
		default:
		}
	}
}
