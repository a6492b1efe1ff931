package cli

import (
	"cmp"
	"fmt"
	"io"
	"os"
	"strings"
	"time"
	"unicode/utf8"

	"golang.org/x/term"

	"github.com/pebbledash/pebbledash/pkg/bytesize"
	"github.com/pebbledash/pebbledash/pkg/terminal"
)

// liveLine shows progress. On a terminal it redraws one line; elsewhere it prints a line at
// intervals.
type liveLine struct {
	out      io.Writer
	terminal bool
	shownAt  time.Time
	drawn    bool
	// extraRows is the number of additional rows that the line has wrapped onto.
	extraRows int
	// columns is the width that the terminal had when the progress line was last drawn.
	columns int
}

const (
	// defaultColumns is the assumed width of a terminal that does not report its width.
	defaultColumns = 80
	// A progress bar is between minBarWidth and maxBarWidth columns wide.
	minBarWidth = 10
	maxBarWidth = 30
	// barTextWidth is the number of columns reserved for the text, so that the bar's width stays constant.
	barTextWidth = 52
	// A terminal is redrawn every barInterval. Other outputs get a new line every lineInterval.
	barInterval  = 100 * time.Millisecond
	lineInterval = 5 * time.Second
)

func newLiveLine(out io.Writer) *liveLine {
	return &liveLine{out: out, terminal: isTerminal(out)}
}

// due reports whether it is time to update the progress line.
func (l *liveLine) due(now time.Time) bool {
	if l.terminal {
		return now.Sub(l.shownAt) >= barInterval
	}
	return now.Sub(l.shownAt) >= lineInterval
}

// show prints text. On a terminal it also draws a bar filled to the given fraction, unless the fraction is negative.
func (l *liveLine) show(now time.Time, fraction float64, text string) {
	l.shownAt = now
	if !l.terminal {
		_, _ = fmt.Fprintln(l.out, text)
		return
	}
	columns := cmp.Or(columnsOf(l.out), defaultColumns)
	if fraction >= 0 {
		text = withBar(fraction, text, columns)
	}
	text = terminal.EscapeText(text)
	// If the text ends exactly at the terminal's right edge, the cursor stays on the last character. The "clear to end
	// of row" code below would erase that character, so add a space to move the cursor on.
	if utf8.RuneCountInString(text)%columns == 0 {
		text += " "
	}
	_, _ = fmt.Fprintf(terminal.Raw(l.out), "%s%s\x1b[K", l.rewind(), text)
	l.drawn, l.extraRows, l.columns = true, (utf8.RuneCountInString(text)-1)/columns, columns
}

// rewind returns a control sequence that moves the cursor to the start of the line. If the line has wrapped, the
// sequence also clears the line's rows.
func (l *liveLine) rewind() string {
	// If the terminal was resized, the number of wrapped rows is unknown. In that case do not clear those rows.
	if !l.drawn || l.extraRows == 0 || l.columns != cmp.Or(columnsOf(l.out), defaultColumns) {
		return "\r"
	}
	return fmt.Sprintf("\r\x1b[%dA\x1b[J", l.extraRows)
}

// columnsOf returns the width of a terminal, or 0 if it is unknown.
func columnsOf(out io.Writer) int {
	if f, ok := terminal.Raw(out).(*os.File); ok {
		if columns, _, err := term.GetSize(int(f.Fd())); err == nil {
			return columns
		}
	}
	return 0
}

// withBar puts a progress bar in front of the given text. The text must be ASCII. The result is narrower than the given
// number of columns.
func withBar(fraction float64, text string, columns int) string {
	if width := min(maxBarWidth, columns-1-len("[] ")-max(len(text), barTextWidth)); width >= minBarWidth {
		filled := int(min(1, fraction) * float64(width))
		return "[" + strings.Repeat("=", filled) + strings.Repeat(" ", width-filled) + "] " + text
	}
	// There is no room for a bar.
	return text[:min(len(text), columns-1)]
}

// erase removes the line from the terminal, to make room for other output. The next update draws it again.
func (l *liveLine) erase() {
	if l.drawn {
		_, _ = fmt.Fprint(terminal.Raw(l.out), l.rewind(), "\x1b[K")
	}
	l.drawn = false
}

// end prints a newline if a progress line is on the terminal, so that later output starts below it.
func (l *liveLine) end() {
	if l.drawn {
		_, _ = fmt.Fprintln(l.out)
	}
	l.drawn = false
}

// progress displays how many bytes have been processed out of a total.
type progress struct {
	line        *liveLine
	label, note string
	began       time.Time
	done, total int64
}

// newProgress returns a progress display for the given total number of bytes. Pass 0 if the total is not known yet.
func newProgress(out io.Writer, label string, total int64) *progress {
	p := &progress{line: newLiveLine(out), label: label, total: total, began: time.Now()}
	p.line.shownAt = p.began
	return p
}

// set records the progress, and redraws the line if an update is due. The note is shown after the numbers.
func (p *progress) set(done, total int64, note string) {
	p.done, p.total, p.note = done, total, note
	if now := time.Now(); p.line.due(now) {
		p.show(now)
	}
}

// add adds n to the number of processed bytes.
func (p *progress) add(n int64) { p.set(p.done+n, p.total, p.note) }

func (p *progress) show(now time.Time) {
	seconds := max(now.Sub(p.began).Seconds(), 0.001)
	rate := bytesize.Etcd(int64(float64(p.done) / seconds))
	share, text := -1.0, fmt.Sprintf("%s: %s/s", p.label, rate)
	if p.total > 0 {
		share = min(1, float64(p.done)/float64(p.total))
		text = fmt.Sprintf("%s: %3.0f%% %s of %s, %s/s", p.label, 100*share, bytesize.Etcd(p.done), bytesize.Etcd(p.total), rate)
	}
	if p.note != "" {
		text += ", " + p.note
	}
	p.line.show(now, share, text)
}

// end draws the final progress and prints a newline, if a progress line is on the terminal.
func (p *progress) end() {
	if p.line.drawn {
		p.show(time.Now())
	}
	p.line.end()
}

// objectBar is a progress bar that counts objects.
type objectBar struct{ *liveLine }

func newObjectBar(out io.Writer) objectBar {
	b := objectBar{newLiveLine(out)}
	b.shownAt = time.Now()
	return b
}

// set shows the progress of a stage. Pass 0 if the total is unknown.
func (b objectBar) set(stage string, done, total int) {
	switch now := time.Now(); {
	case !b.due(now) && (b.drawn || !b.terminal):
	case total == 0:
		b.show(now, -1, fmt.Sprintf("%s: %d objects", stage, done))
	default:
		b.show(now, float64(done)/float64(total), fmt.Sprintf("%s: %d of %d objects", stage, done, total))
	}
}
