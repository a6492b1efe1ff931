package lease

import "time"

// Remaining is the checkpoint of one lease: its ID, and the number of seconds that it has left.
type Remaining struct{ ID, Seconds int64 }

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
			// Do nothing: the lease is about to be revoked. If it is renewed first, le.renew schedules a checkpoint.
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

// IsCheckpointing reports whether the checkpoint that [Lessor.DueCheckpoints] returned for a lease is still wanted. The
// checkpoint becomes obsolete when a new lease is granted with the same ID, or when this member is promoted or demoted.
func (le *Lessor) IsCheckpointing(id int64) bool {
	le.mu.RLock()
	defer le.mu.RUnlock()
	l := le.leases[id]
	return l != nil && l.checkpointing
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
			continue
		case err != nil:
			l.checkpointUncertain = true
			le.checkpointAtLocked(l, saturatingAdd(now, le.cfg.RetryInterval))
		default:
			le.planCheckpointLocked(l, now)
		}
		le.wakeRenewalsLocked(l.id)
	}
}

// planCheckpointLocked schedules a lease's next checkpoint, and reports whether it did. A lease that expires within
// CheckpointInterval needs none.
func (le *Lessor) planCheckpointLocked(l *lease, now time.Duration) bool {
	if l.due[byExpiry] == forever || l.due[byExpiry]-now <= le.cfg.CheckpointInterval {
		return false
	}
	at := saturatingAdd(now, le.cfg.CheckpointInterval, checkpointGrain-1)
	le.checkpointAtLocked(l, at-at%checkpointGrain)
	return true
}

func (le *Lessor) checkpointAtLocked(l *lease, at time.Duration) {
	le.queues[byCheckpoint].set(l, at)
	le.kickLocked()
}
