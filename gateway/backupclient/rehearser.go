package backupclient

import (
	"context"
	"errors"
	"time"

	"github.com/pebbledash/pebbledash/gateway/backuppb"
	"github.com/pebbledash/pebbledash/storage/backup"
)

const (
	// rehearsalPollInterval is how often a Follower looks for the records of other processes' rehearsals.
	rehearsalPollInterval = time.Minute
	// rehearsalRetryInterval is the pause after a failed rehearsal. It is long, because each one downloads the store.
	rehearsalRetryInterval = time.Hour
)

// A rehearser is the part of "backup follow" that restores the newest moment on a schedule. With a write-only key, it
// only observes the rehearsals of "backup rehearse".
type rehearser struct {
	*Follower
	repository *backup.Repository
	// failedAt is when the last failed rehearsal ended.
	failedAt time.Time
}

func (r *rehearser) run(ctx context.Context) {
	for pause := time.Duration(0); r.sleep(ctx, pause, r.backupAdded); pause = min(r.cfg.RehearseEvery, rehearsalPollInterval) {
		if err := r.step(ctx); err != nil {
			r.reportFailure(ctx, taskRehearsal, err)
		}
	}
}

// step rehearses a restore if one is due.
func (r *rehearser) step(ctx context.Context) error {
	r.mu.Lock()
	at := r.next
	restorable := r.restorable
	r.mu.Unlock()
	if !restorable {
		return nil
	}
	last, err := r.repository.LastRehearsal(ctx, at.line)
	if err != nil {
		// No restore has failed. If this lasts, the rehearsal becomes overdue.
		if ctx.Err() == nil {
			r.cfg.Logger.Warn("cannot look up the last rehearsal", "error", err)
		}
		return nil
	}
	r.recordRehearsal(last)
	defer func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.hasVerdict = true
	}()
	every := r.cfg.RehearseEvery
	began := r.cfg.Clock.Now()
	if r.cfg.Repository.Key.IsWriteOnly() || began.Sub(last) < every || began.Sub(r.failedAt) < min(every, rehearsalRetryInterval) {
		return nil
	}
	v, err := r.rehearse(ctx, at.line)
	switch {
	case err == nil:
		r.recordRehearsal(r.cfg.Clock.Now())
		r.cfg.Logger.Info("rehearsed a restore", "id", v.ID, "revision", max(v.Revision, v.ReachedRevision), "took", r.cfg.Clock.Since(began))
		return nil
	case errors.Is(err, backup.ErrPruned):
		return nil // The next step takes the newer backup.
	case errors.Is(err, backup.ErrNotRestorable):
		r.mu.Lock()
		r.damagedAt = r.cfg.Clock.Now()
		r.mu.Unlock()
		r.requestBackup()
	}
	r.failedAt = r.cfg.Clock.Now()
	return err
}

func (r *rehearser) rehearse(ctx context.Context, line string) (v backup.VerifyResult, err error) {
	c, err := r.repository.Catalog(ctx)
	if err != nil {
		return v, err
	}
	err = backup.WithScratch(r.cfg.ScratchDir, func(s backup.Scratch) (err error) {
		v, err = c.Rehearse(ctx, line, s)
		return err
	})
	return v, err
}

func (r *rehearser) recordRehearsal(at time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.rehearsedAt = at
}

// rehearsal returns the state of the rehearsals, for the metrics and the members.
func (f *Follower) rehearsal() *backuppb.Rehearsal {
	f.mu.Lock()
	defer f.mu.Unlock()
	r := new(backuppb.Rehearsal)
	since := f.startedAt
	if !f.rehearsedAt.IsZero() {
		r.Last = f.rehearsedAt.Unix()
		since = f.rehearsedAt
	}
	if f.damagedAt.After(f.rehearsedAt) {
		r.Deadline = f.damagedAt.Unix()
	} else if f.cfg.RehearseEvery > 0 {
		r.Deadline = since.Add(2 * f.cfg.RehearseEvery).Unix()
	}
	return r
}

// awaitsVerdict reports whether the first rehearsal of this process may still find damage.
func (f *Follower) awaitsVerdict() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.cfg.RehearseEvery > 0 && f.restorable && !f.hasVerdict
}
