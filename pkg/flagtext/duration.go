package flagtext

import (
	"fmt"
	"math"
	"regexp"
	"strconv"
	"strings"
	"time"
)

const day = 24 * time.Hour

// units maps the names of units, in the singular, to their durations.
var units = map[string]time.Duration{
	"ms": time.Millisecond, "s": time.Second, "sec": time.Second, "second": time.Second,
	"m": time.Minute, "min": time.Minute, "minute": time.Minute,
	"h": time.Hour, "hr": time.Hour, "hour": time.Hour, "d": day, "day": day,
	"w": 7 * day, "wk": 7 * day, "week": 7 * day,
}

// calendarUnit matches a number of months or years. "M" stands for months in some tools, and for minutes in others.
var calendarUnit = regexp.MustCompile(`\d ?M(\b|\d)|(?i:(\d ?|^a )(mo|month|y|yr|year)s?\b)`)

// HasCalendarUnit reports whether text counts months or years, or might do so.
func HasCalendarUnit(text string) bool { return calendarUnit.MatchString(text) }

// ParseDuration reads what time.ParseDuration does, and also days, weeks and words, as in 7d, 1d12h or "1.5 hours". A day
// has 24 hours.
func ParseDuration(text string) (time.Duration, error) {
	text = strings.TrimSpace(text)
	if d, err := time.ParseDuration(text); err == nil {
		return d, nil
	}
	if HasCalendarUnit(text) {
		return 0, fmt.Errorf(`%q is ambiguous: months and years vary in length, and "M" may mean months; use minutes, hours, days or weeks`, text)
	}
	total := 0.0
	for rest := strings.ToLower(text); ; rest = strings.TrimLeft(rest, " ") {
		unit := strings.TrimLeft(rest, "0123456789.")
		n, err := strconv.ParseFloat(rest[:len(rest)-len(unit)], 64)
		unit = strings.TrimLeft(unit, " ")
		rest = strings.TrimLeft(unit, "abcdefghijklmnopqrstuvwxyz")
		unit = unit[:len(unit)-len(rest)]
		size, ok := units[unit]
		if !ok {
			size, ok = units[strings.TrimSuffix(unit, "s")]
		}
		if total += n * float64(size); err != nil || !ok || total > 1<<62 {
			return 0, fmt.Errorf("%q is not a duration; give a number with a unit, as in 500ms, 90s, 1h30m or 7d", text)
		}
		if rest == "" {
			return time.Duration(math.Round(total)), nil
		}
	}
}
