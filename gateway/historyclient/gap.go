package historyclient

import (
	"fmt"
	"time"

	"github.com/pebbledash/pebbledash/gateway/historypb"
)

// A Period is the range of a read of the history. It finds the gaps that concern the read.
type Period struct {
	// Head is the member's answer, which has the range as revisions.
	Head *historypb.Head
	// FromMillis and ToMillis are the requested times, in milliseconds since 1970, or 0 if the request named no time.
	// The revisions do not suffice, because a time in a gap selects the last revision before the gap.
	FromMillis, ToMillis int64
	// FormatTime formats a time for a message.
	FormatTime func(millis int64) string
}

// IncludeGaps moves h.Since back to the beginning of the history, before its gaps. The caller must then look out for the
// gaps with a [Period].
func IncludeGaps(h *historypb.Head) {
	if len(h.Gaps) > 0 {
		h.Since = h.Start
		h.SinceTime = h.StartTime
	}
}

// isInGap reports whether g contains a moment. The moment was requested as the time millis, and has selected rev.
func isInGap(g *historypb.Gap, rev, millis int64) bool {
	return (g.From < rev && rev < g.To) || (rev == g.From && millis > g.FromTime)
}

// CheckEnds returns an error if the period begins or ends in a gap, where the source's state is unknown.
func (p Period) CheckEnds() error {
	for _, g := range p.Head.GetGaps() {
		if isInGap(g, p.Head.From, p.FromMillis) || isInGap(g, p.Head.To, p.ToMillis) {
			return fmt.Errorf("that moment is in a gap of the history, because the source compacted its changes before they "+
				"were copied, or the member's disk was nearly full; the nearest usable moments are %s", p.ends(g))
		}
	}
	return nil
}

// ends names the revisions before and after g.
func (p Period) ends(g *historypb.Gap) string {
	from := "time unknown"
	if g.FromTime > 0 {
		from = p.FormatTime(g.FromTime)
	}
	to := "time unknown"
	if g.ToTime > 0 {
		to = p.FormatTime(g.ToTime)
	} else if g.To > p.Head.Revision {
		to = "not copied yet"
	}
	return fmt.Sprintf("revision %d (%s) and revision %d (%s)", g.From, from, g.To, to)
}

// GapBounds describes the gap that a [Record] stands for. Programs read the JSON form, so do not rename or remove fields.
type GapBounds struct {
	// From and To are the complete revisions before and after the gap.
	From int64 `json:"from"`
	To   int64 `json:"to"`
	// FromTime and ToTime are times at which these revisions were current.
	FromTime *time.Time `json:"fromTime,omitempty"`
	ToTime   *time.Time `json:"toTime,omitempty"`
}

// Gaps returns a [Record] for each gap that the period touches, oldest first. A record has the gap's first revision, and
// no key.
func (p Period) Gaps() (all []*Record) {
	for _, g := range p.Head.GetGaps() {
		if p.Head.From >= g.To || (p.Head.To <= g.From && !isInGap(g, p.Head.To, p.ToMillis)) {
			continue
		}
		all = append(all, &Record{
			Revision: g.From + 1, Time: timeOf(g.FromTime), Millis: g.FromTime, ChangeType: Gap,
			Note: "changes are missing or misdated between " + p.ends(g),
			Gap:  &GapBounds{From: g.From, To: g.To, FromTime: timeOf(g.FromTime), ToTime: timeOf(g.ToTime)},
		})
	}
	return all
}

// timeOf converts milliseconds since 1970 to a time. It returns nil for 0.
func timeOf(millis int64) *time.Time {
	if millis <= 0 {
		return nil
	}
	return new(time.UnixMilli(millis).UTC())
}
