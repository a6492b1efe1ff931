package export

import (
	"context"
	"time"

	"github.com/pebbledash/pebbledash/storage/backup"
)

// A dating dates a backup or a change set. The backup of a copy is no newer than that copy.
type dating struct {
	// time is the present, or when the member has last had all changes of its source.
	time time.Time
	lag  backup.Lag
}

// beginDating must be called before the revision is chosen. With isPatient, it lets a copy that is in step reach the present.
func (bk *Backups) beginDating(ctx context.Context, isPatient bool) (d dating, err error) {
	now := bk.env.Clock.Now()
	if isPatient {
		bk.cfg.Sightings.Await(ctx, now)
	}
	absences, err := bk.cfg.Sightings.Absences(ctx)
	if n := len(absences); n > 0 && absences[n-1].IsOpen() {
		d.time = absences[n-1].FromTime
		d.lag.Behind = max(now.Sub(d.time), 0)
	}
	return d, err
}

// finishDating completes d for the revisions in (after, to].
func (bk *Backups) finishDating(ctx context.Context, d dating, after, to int64) (time.Time, backup.Lag, error) {
	if d.time.IsZero() {
		d.time = bk.env.Clock.Now()
	}
	absences, err := bk.cfg.Sightings.Absences(ctx)
	for _, a := range absences {
		if a.From < to && (a.IsOpen() || a.To > after || a.ToTime.After(d.time)) {
			d.lag.Absences = append(d.lag.Absences, a)
		}
	}
	return d.time.UTC(), d.lag, err
}
