package retention

import (
	"context"
	"errors"
	"time"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// This file keeps the destination of a migration from claiming times that it has not seen.

// maxClientClockSkew is how far a requested time may lie in the future. A later one stands for the present.
const maxClientClockSkew = time.Hour

// pastTime returns the time that a moment asks for. ok is false for a revision and for the present.
func pastTime(at Moment, now time.Time) (_ time.Time, ok bool) {
	if at.Revision > 0 || at.Time.IsZero() || at.Time.Sub(now) > maxClientClockSkew {
		return time.Time{}, false
	}
	if at.Time.After(now) {
		return now, true
	}
	return at.Time, true
}

// A seenPeriod holds the times of a request's ends, each zero unless it is a time that the member has seen.
type seenPeriod struct {
	absences mvcc.Absences
	from, to time.Time
	// first is the time before the first copy, if the period begins in it. Otherwise it is nil.
	first *mvcc.Absence
}

// checkSeen returns a [mvcc.UnseenError] if r begins or ends in an absence. A period may begin before the first copy, as it
// may begin before any history.
func (kh *History) checkSeen(ctx context.Context, r *VersionsRequest) (p seenPeriod, err error) {
	now := time.UnixMilli(kh.env.Clock.Now().UnixMilli())
	from, hasFrom := pastTime(r.From, now)
	to, hasTo := pastTime(r.To, now)
	if !hasFrom && !hasTo {
		return p, nil
	}
	kh.cfg.Sightings.Await(ctx, from)
	kh.cfg.Sightings.Await(ctx, to)
	if p.absences, err = kh.cfg.Sightings.Absences(ctx); err != nil {
		return p, err
	}
	if hasTo {
		p.to = to
		err = p.absences.Check(to)
	}
	if err != nil || !hasFrom {
		return p, err
	}
	err = p.absences.Check(from)
	if unseen, ok := errors.AsType[mvcc.UnseenError](err); ok && unseen.From == 0 && !unseen.IsOpen() {
		p.first = &unseen.Absence
		return p, nil
	}
	p.from = from
	return p, err
}

// correct moves the ends in h, which the timestamps have given, to the right side of the absences.
func (p *seenPeriod) correct(h *VersionsHead) {
	if p.first != nil {
		h.From = mvcc.FirstRevision
	}
	if !p.from.IsZero() {
		h.From = min(p.absences.Correct(h.From, p.from), h.Revision)
	}
	if !p.to.IsZero() {
		h.To = min(p.absences.Correct(h.To, p.to), h.Revision)
	}
}

// noteFirstCopy tells the client that the state at the period's beginning is unknown, if that lies before the first copy.
func (p *seenPeriod) noteFirstCopy(h *VersionsHead) {
	if p.first != nil && p.first.To > h.Since {
		h.Since = p.first.To
		h.SinceTime = p.first.ToTime
	}
}

// hideFalseTimes corrects the times in h whose revisions belong to an absence.
func (kh *History) hideFalseTimes(ctx context.Context, h *VersionsHead) error {
	absences, err := kh.cfg.Sightings.Absences(ctx)
	correct := func(rev int64, t *time.Time) {
		// For revision 0, the header has the time of the first change.
		if a, ok := absences.Hiding(max(rev, mvcc.FirstRevision+1)); ok && rev == a.To {
			*t = a.ToTime
		} else if ok {
			*t = time.Time{}
		}
	}
	correct(h.Since, &h.SinceTime)
	correct(h.Start, &h.StartTime)
	for i := range h.Gaps {
		g := &h.Gaps[i]
		correct(g.From, &g.FromTime)
		correct(g.To, &g.ToTime)
		// The revision before a gap has stayed current until the absence began.
		if a, ok := absences.Hiding(g.From + 1); ok && a.From == g.From {
			g.FromTime = a.FromTime
		}
	}
	return err
}

// Newest returns the member's revision, and its timestamp or the zero time.
func (kh *History) Newest(ctx context.Context) (m mvcc.Moment, err error) {
	m.Revision = kh.replicas.Line.Current()
	err = kh.env.WithDatabases(ctx, func(context.Context) (err error) {
		m.Time, err = kh.timeOf(m.Revision)
		return err
	})
	return m, err
}
