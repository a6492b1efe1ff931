package console

import (
	"bytes"
	"cmp"
	"encoding/hex"
	"fmt"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/dustin/go-humanize"
	"k8s.io/apimachinery/pkg/util/duration"

	"github.com/pebbledash/pebbledash/pkg/terminal"
)

// age formats a Unix time in milliseconds as an age, such as "5m", like kubectl.
func (c *console) age(ms int64) string {
	return duration.HumanDuration(max(0, c.Clock.Now().Sub(time.UnixMilli(ms))))
}

// iso formats a Unix time in milliseconds as RFC 3339, in UTC.
func iso(ms int64) string { return time.UnixMilli(ms).UTC().Format(time.RFC3339) }

// utc formats a Unix time in milliseconds as a human-readable UTC time. The browser script converts the displayed time
// to the local time zone.
func utc(ms int64) string { return time.UnixMilli(ms).UTC().Format("2006-01-02 15:04:05 MST") }

// parts returns the pieces of key, split after each slash. The page can wrap the key between the pieces.
func parts(key string) []string { return strings.SplitAfter(key, "/") }

// share is a percentage.
type share float64

// String formats s as a whole percentage, rounded down. A share between 0% and 1% is shown as "<1%".
func (s share) String() string {
	if 0 < s && s < 1 {
		return "<1%"
	}
	return fmt.Sprintf("%d%%", int64(s))
}

func percent(part, total int64) share {
	if total <= 0 {
		return 0
	}
	return share(min(100, float64(part)*100/float64(total)))
}

// count formats a number with spaces between the thousands.
func count(n int64) string { return strings.ReplaceAll(humanize.Comma(n), ",", "\u202f") }

const (
	// maxShownBytes limits how many bytes of a value a page shows, unless it is a Kubernetes object.
	maxShownBytes = 64 << 10
	// maxYAMLBytes limits the text of a Kubernetes object.
	maxYAMLBytes = 4 << 20
	// maxKeyBytes limits the total length of the keys that a page lists. It lists at least one.
	maxKeyBytes = 256 << 10
)

// shortKey removes kube-apiserver's prefix from key.
func (c *console) shortKey(key string) string {
	return cmp.Or(strings.TrimPrefix(key, c.prefix.Root()), key)
}

func asYAML(v any) (text string, truncated bool) {
	yaml, truncated, err := terminal.TruncatedYAML(v, maxYAMLBytes)
	if err != nil {
		return err.Error(), false
	}
	return string(yaml), truncated
}

// pieces splits a long text between its characters, because a template copies what it escapes several times.
func pieces(text string) (all []string) {
	const pieceBytes = 16 << 10
	for len(text) > 0 {
		n := min(len(text), pieceBytes)
		for n < len(text) && !utf8.RuneStart(text[n]) {
			n++
		}
		all = append(all, text[:n])
		text = text[n:]
	}
	return all
}

// textOrHexDump formats the start of a value, up to limit bytes. It returns a hex dump if these bytes are not text.
func textOrHexDump(value []byte, limit int) (text string, truncated bool) {
	if len(value) > limit {
		value = value[:limit]
		truncated = true
	}
	valid := value
	for n := 0; truncated && n < utf8.UTFMax-1 && !utf8.Valid(valid); n++ {
		valid = valid[:len(valid)-1] // The truncation may have split a multi-byte character.
	}
	if utf8.Valid(valid) && !bytes.ContainsFunc(valid, isControl) {
		return string(valid), truncated
	}
	return hex.Dump(value), truncated
}

func isControl(r rune) bool { return (r < ' ' && r != '\n' && r != '\r' && r != '\t') || r == 0x7f }

// shorten truncates a value to one short line.
func shorten(value []byte) string {
	const maxBytes = 60
	text, truncated := textOrHexDump(value, maxBytes)
	text, _, hasMoreLines := strings.Cut(text, "\n")
	if hasMoreLines || truncated {
		text += "…"
	}
	return text
}
