package historyclient

import (
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"time"
	"unicode"

	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/pkg/flagtext"
	"github.com/pebbledash/pebbledash/storage/member"
)

// MomentHelp lists the forms that ParseMoment accepts.
const MomentHelp = `now, "10 minutes ago", 90m, 14:05, "yesterday 2:05 PM", "2026-12-01 14:05", 2026-12-01T14:05:00Z, or a revision`

// The errors of the parsers complete a sentence that begins with the user's text.
var errNoMoment = errors.New("is not a time or a revision; use a value such as " + MomentHelp)

// shownRevision matches a revision as the console shows it, with blanks between the thousands.
var shownRevision = regexp.MustCompile(`^(?i:revision )?(\d+|\d{1,3}(?: \d{3})+)$`)

var article = regexp.MustCompile(`^an? `)

// normalize removes the quotes, invisible characters and unusual blanks that come with pasted text.
func normalize(text string) string {
	text = strings.Map(func(r rune) rune {
		if unicode.Is(unicode.Cf, r) {
			return -1
		}
		return r
	}, text)
	text = strings.TrimSpace(text)
	if isQuote := func(r rune) bool { return unicode.Is(unicode.Quotation_Mark, r) }; strings.IndexFunc(text, isQuote) == 0 {
		text = strings.TrimFunc(text, isQuote)
	}
	return strings.Join(strings.Fields(text), " ")
}

// IsNow reports whether text is the moment "now".
func IsNow(text string) bool { return strings.EqualFold(normalize(text), "now") }

// nowMillis represents "now" by a time that is later than any member's clock.
const nowMillis = 1 << 52

// IsNowMoment reports whether m is the result of ParseMoment for "now".
func IsNowMoment(m *historypb.Moment) bool { return m.GetTime() == nowMillis }

// ParseMoment parses one of the forms in [MomentHelp], and returns nil for "". A time of day means its most recent
// occurrence.
func ParseMoment(text string, now time.Time) (*historypb.Moment, error) {
	if strings.TrimSpace(text) == "" {
		return nil, nil
	}
	if text = normalize(text); IsNow(text) {
		return &historypb.Moment{At: &historypb.Moment_Time{Time: nowMillis}}, nil
	}
	digits := text
	if match := shownRevision.FindStringSubmatch(text); match != nil {
		digits = strings.ReplaceAll(match[1], " ", "")
	}
	if rev, err := strconv.ParseInt(digits, 10, 64); err == nil {
		if rev < 1 {
			return nil, fmt.Errorf("%q is not a revision; the first revision is 1", text)
		}
		return &historypb.Moment{At: &historypb.Moment_Revision{Revision: rev}}, nil
	}
	at, err := parseClockTime(text, now)
	if err != nil && flagtext.HasCalendarUnit(text) {
		err = errors.New(`is ambiguous: months and years vary in length, and "M" may mean months; use minutes, hours, days or weeks`)
	} else if ago, ok := parseAgo(text, now); ok {
		at = ago
		err = nil
	}
	if err == nil && at.UnixMilli() < 0 {
		err = errNoMoment
	}
	if err != nil {
		return nil, fmt.Errorf("%q %w", text, err)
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
	text = strings.TrimSpace(strings.TrimSuffix(strings.ToLower(text), "ago"))
	text = strings.NewReplacer(", ", " ", " and ", " ").Replace(article.ReplaceAllString(text, "1 "))
	d, err := flagtext.ParseDuration(text)
	return now.Add(-d), err == nil && d >= 0
}
