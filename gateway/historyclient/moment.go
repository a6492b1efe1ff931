package historyclient

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/storage/member"
)

// MomentHelp lists the forms that ParseMoment accepts.
const MomentHelp = `now, "10 minutes ago", 90m, 14:05, "2026-12-01 14:05", 2026-12-01T14:05:00Z, or a revision`

// momentUnits maps the names of time units to their durations.
var momentUnits = map[string]time.Duration{
	"ms": time.Millisecond, "s": time.Second, "sec": time.Second, "second": time.Second,
	"m": time.Minute, "min": time.Minute, "minute": time.Minute,
	"h": time.Hour, "hour": time.Hour, "d": 24 * time.Hour, "day": 24 * time.Hour, "week": 7 * 24 * time.Hour,
}

// ParseMoment parses one of the forms in [MomentHelp], and returns nil for "". A time of day means its most recent
// occurrence.
func ParseMoment(text string, now time.Time) (*historypb.Moment, error) {
	text = strings.TrimSpace(text)
	switch text {
	case "":
		return nil, nil
	case "now":
		// Represent "now" by a time that is later than any member's clock.
		return &historypb.Moment{At: &historypb.Moment_Time{Time: 1 << 52}}, nil
	}
	if rev, err := strconv.ParseInt(text, 10, 64); err == nil {
		if rev < 1 {
			return nil, fmt.Errorf("%q is not a revision; the first revision is 1", text)
		}
		return &historypb.Moment{At: &historypb.Moment_Revision{Revision: rev}}, nil
	}
	at, ok := parseAgo(text, now)
	if !ok {
		at, ok = parseClockTime(text, now)
	}
	if !ok || at.UnixMilli() < 0 {
		return nil, fmt.Errorf("%q is not a time or a revision; use a value such as %s", text, MomentHelp)
	}
	if at.After(now) {
		return nil, fmt.Errorf("%q is in the future", text)
	}
	return &historypb.Moment{At: &historypb.Moment_Time{Time: at.UnixMilli()}}, nil
}

// MomentOf is like ParseMoment, but returns a member.Moment. It returns the zero Moment for "".
func MomentOf(text string, now time.Time) (at member.Moment, err error) {
	m, err := ParseMoment(text, now)
	if err != nil || m == nil {
		return at, err
	}
	if at.Revision = m.GetRevision(); at.Revision == 0 {
		at.Time = time.UnixMilli(m.GetTime())
	}
	return at, nil
}

// parseAgo parses a duration such as "1h30m", "10 minutes ago" or "1.5 hours", and subtracts it from the current time.
func parseAgo(text string, now time.Time) (time.Time, bool) {
	text = strings.TrimSpace(strings.TrimSuffix(text, "ago"))
	if d, err := time.ParseDuration(text); err == nil && d >= 0 {
		return now.Add(-d), true
	}
	total := 0.0
	for rest := text; ; rest = strings.TrimLeft(rest, " ") {
		unit := strings.TrimLeft(rest, "0123456789.")
		n, err := strconv.ParseFloat(rest[:len(rest)-len(unit)], 64)
		unit = strings.TrimLeft(unit, " ")
		rest = strings.TrimLeft(unit, "abcdefghijklmnopqrstuvwxyz")
		unit = unit[:len(unit)-len(rest)]
		size, ok := momentUnits[unit]
		if !ok {
			size, ok = momentUnits[strings.TrimSuffix(unit, "s")]
		}
		if total += n * float64(size); err != nil || !ok || total > 1<<62 {
			return now, false
		}
		if rest == "" {
			return now.Add(-time.Duration(total)), true
		}
	}
}

// zone matches a trailing time zone, as in "14:30 UTC" or "14:30+02:00".
var zone = regexp.MustCompile(`(:[0-9.]+) ?(Z|UTC|GMT|[+-][0-9]{2}:?[0-9]{2})$`)

// parseClockTime parses a date or a time of day. The time zone defaults to now.Location().
func parseClockTime(text string, now time.Time) (time.Time, bool) {
	if m := zone.FindStringSubmatchIndex(text); m != nil {
		offset, err := time.Parse("-0700", strings.NewReplacer(":", "", "Z", "+0000", "UTC", "+0000", "GMT", "+0000").Replace(text[m[4]:]))
		if err != nil {
			return now, false
		}
		_, seconds := offset.Zone()
		now = now.In(time.FixedZone("", seconds))
		text = text[:m[3]]
	}
	for _, layout := range []string{time.DateTime, "2006-01-02 15:04", "2006-01-02T15:04:05", "2006-01-02T15:04", time.DateOnly} {
		if at, err := time.ParseInLocation(layout, text, now.Location()); err == nil {
			wall, _ := time.Parse(layout, text) // The text has just been parsed with this layout.
			if last, ok := lastOccurrence(wall, now); ok && layout != time.DateOnly {
				at = last
			}
			return at, true
		}
	}
	// Accept the output of date(1), but only in UTC or the local zone: other zone names are ambiguous.
	if at, err := time.ParseInLocation(time.UnixDate, text, now.Location()); err == nil {
		return at, at.Location() == now.Location() || at.Location() == time.UTC
	}
	for _, layout := range []string{"15:04", time.TimeOnly} {
		if at, err := time.Parse(layout, text); err == nil {
			return lastTimeOfDay(at, now), true
		}
	}
	return now, false
}

// lastTimeOfDay returns the last time, up to now, at which the local clock showed timeOfDay.
func lastTimeOfDay(timeOfDay, now time.Time) time.Time {
	for year, month, day := now.Date(); ; day-- {
		wall := time.Date(year, month, day, timeOfDay.Hour(), timeOfDay.Minute(), timeOfDay.Second(), 0, time.UTC)
		if at, ok := lastOccurrence(wall, now); ok {
			return at
		}
	}
}

// lastOccurrence returns the last time, up to now, at which the local clock showed the date and time that wall has in
// UTC. Daylight saving time repeats some times and skips others, and time.Date is ambiguous for both.
func lastOccurrence(wall, now time.Time) (time.Time, bool) {
	// Try the zone's offset after a possible shift of the clock, and then the offset before it.
	for _, days := range []int{1, -1} {
		_, offset := wall.AddDate(0, 0, days).In(now.Location()).Zone()
		at := wall.Add(-time.Duration(offset) * time.Second).In(now.Location())
		if _, actual := at.Zone(); actual == offset && !at.After(now) {
			return at, true
		}
	}
	return time.Time{}, false
}
