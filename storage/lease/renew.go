package lease

import (
	"context"

	"github.com/pebbledash/pebbledash/pkg/invariants"
)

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

// renew makes one attempt to renew a lease. If it returns a channel, the caller must wait on it and retry.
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
		return 0, false, le.retryChanLocked(id), nil
	}
	le.renewLocked(l)
	if l.checkpointing {
		// A checkpoint with the old remaining time is being written. Wait for it to finish, so that it cannot undo this
		// renewal.
		return 0, false, le.retryChanLocked(id), nil
	}
	le.metrics.renewed.Inc()
	return l.ttl, l.remaining > 0 || l.checkpointUncertain, nil, nil
}

// renewLocked gives a lease its full TTL. It schedules a checkpoint, unless one is scheduled or in flight.
func (le *Lessor) renewLocked(l *lease) {
	if invariants.Enabled {
		invariants.Assertf(le.primary && !l.revoking, "lease: %x is renewed after it has expired, or not by the primary", l.id)
	}
	now := le.now()
	le.expireAtLocked(l, saturatingAdd(now, seconds(l.ttl)))
	if !l.checkpointing && l.pos[byCheckpoint] < 0 {
		le.planCheckpointLocked(l, now)
	}
}

// HasWaitingRenewals reports whether a renewal has begun to wait for a revocation or a checkpoint that is unfinished.
func (le *Lessor) HasWaitingRenewals() bool {
	le.mu.RLock()
	defer le.mu.RUnlock()
	return len(le.waiting) > 0
}

// retryChanLocked returns a channel that is closed when a renewal of the lease should try again.
func (le *Lessor) retryChanLocked(id int64) <-chan struct{} {
	c := le.waiting[id]
	if c == nil {
		c = make(chan struct{})
		le.waiting[id] = c
	}
	return c
}

func (le *Lessor) wakeRenewalsLocked(id int64) {
	if c := le.waiting[id]; c != nil {
		close(c)
		delete(le.waiting, id)
	}
}
