package historyclient

import (
	"errors"
	"fmt"
	"regexp"
	"strings"
	"time"
)

var (
	// timeOfDay matches "14:05", "T14:05:00.5", "2:05 PM" and "2PM". It is followed by the zone's offset, its name, or
	// both. The groups are: the time with a colon and its AM or PM, the hour alone and its AM or PM, the offset, the name.
	timeOfDay = regexp.MustCompile(`(?:^|T| )(?:(\d\d?:\d\d(?::\d\d(?:[.,]\d+)?)?)(?: ?([AP]M))?|(\d\d?) ?([AP]M))` +
		`(?: ?(?:UTC|GMT)?([+-]\d\d?(?::?\d\d)?)(?: [+-]\d\d(?:\d\d)?)?)?(?: ?([A-Z]{1,4}))?(?: |$)`)
	// remark matches what follows a time in Go ("m=+0.1") and in JavaScript ("(Central European Time)").
	remark = regexp.MustCompile(` M=[+-][\d.]+$|([+-]\d{4}) \(.*\)$`)
	// numericDate matches dates such as 01/02/2026, whose order of day and month depends on the country.
	numericDate = regexp.MustCompile(`^\d\d?[/.-]\d\d?(?:[/.-]\d{0,4})?$`)
)

// parseClockTime parses a date, a time of day, or both. The time zone defaults to now.Location().
func parseClockTime(text string, now time.Time) (time.Time, error) {
	text = remark.ReplaceAllString(strings.ToUpper(text), "$1")
	text = strings.NewReplacer("A.M.", "AM", "P.M.", "PM", ", ", " ", " AT ", " ").Replace(text)
	m := timeOfDay.FindStringSubmatch(text)
	if m == nil {
		if text == "TODAY" || text == "YESTERDAY" {
			return now, errors.New(`is ambiguous: add a time of day, as in "yesterday 14:05"`)
		}
		date, err := parseDate(text, now)
		return time.Date(date.Year(), date.Month(), date.Day(), 0, 0, 0, 0, now.Location()), err
	}
	if _, err := parseAny(m[6], "Jan", "January", "Mon"); err == nil {
		m[0], m[6] = strings.TrimSuffix(m[0], m[6]+" "), "" // The word begins a date, and names no zone.
	}
	clock, err := parseAny(m[1]+m[2]+m[3]+m[4], "15:04", time.TimeOnly, "3:04PM", "3:04:05PM", "3PM")
	if err != nil {
		return now, err
	}
	zone, err := parseZone(m[5], m[6], now)
	if err != nil {
		return now, err
	}
	now = now.In(zone)
	rest := strings.TrimSpace(strings.Replace(text, m[0], " ", 1))
	if rest == "" {
		return lastTimeOfDay(clock, now), nil
	}
	date, err := parseDate(rest, now)
	if err != nil {
		return now, err
	}
	if at, ok := lastOccurrence(combine(date, clock, time.UTC), now); ok {
		return at, nil
	}
	return combine(date, clock, zone), nil
}

func combine(date, clock time.Time, zone *time.Location) time.Time {
	return time.Date(date.Year(), date.Month(), date.Day(), clock.Hour(), clock.Minute(), clock.Second(), clock.Nanosecond(), zone)
}

func parseAny(text string, layouts ...string) (time.Time, error) {
	for _, layout := range layouts {
		if t, err := time.Parse(layout, text); err == nil {
			return t, nil
		}
	}
	return time.Time{}, errNoMoment
}

// parseDate returns a time of which only the date counts.
func parseDate(text string, now time.Time) (time.Time, error) {
	switch {
	case text == "TODAY":
		return now, nil
	case text == "YESTERDAY":
		return combine(now, now, time.UTC).AddDate(0, 0, -1), nil
	case numericDate.MatchString(text):
		return now, errors.New("is ambiguous: the order of day and month differs between countries; write the date as 2026-12-01")
	}
	first, rest, _ := strings.Cut(text, " ")
	if _, err := parseAny(first, "Mon", "Monday"); err == nil {
		text = rest
	}
	return parseAny(text, "2006-1-2", "2006/1/2", "Jan 2 2006", "January 2 2006", "2 Jan 2006", "2 January 2006")
}

// parseZone returns the zone with the given offset or name. Both may be empty.
func parseZone(offset, name string, now time.Time) (*time.Location, error) {
	switch {
	case offset != "":
		if offset = strings.ReplaceAll(offset, ":", ""); len(offset)%2 == 0 {
			offset = offset[:1] + "0" + offset[1:]
		}
		t, err := parseAny(offset, "-0700", "-07")
		_, seconds := t.Zone()
		return time.FixedZone("", seconds), err
	case name == "":
		return now.Location(), nil
	case name == "Z" || name == "UTC" || name == "GMT":
		return time.UTC, nil
	}
	// Several zones share names such as CST. So accept only the local zone's names, of any season.
	for months := range 12 {
		if local, seconds := now.AddDate(0, -months, 0).Zone(); strings.EqualFold(local, name) {
			return time.FixedZone(name, seconds), nil
		}
	}
	return nil, fmt.Errorf("is ambiguous: %s is not the local time zone, and zones' names are not unique; use UTC, or an offset such as +01:00", name)
}

// lastTimeOfDay returns the last time, up to now, at which the local clock showed the given time of day.
func lastTimeOfDay(clock, now time.Time) time.Time {
	for year, month, day := now.Date(); ; day-- {
		wall := time.Date(year, month, day, clock.Hour(), clock.Minute(), clock.Second(), clock.Nanosecond(), time.UTC)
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
