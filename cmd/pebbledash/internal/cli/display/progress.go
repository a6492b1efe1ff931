package display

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

// LiveLine shows progress. On a terminal it redraws one line; elsewhere it prints a line at
// intervals.
type LiveLine struct {
	Out      io.Writer
	terminal bool
	ShownAt  time.Time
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

// NewLiveLine returns an empty [LiveLine].
func NewLiveLine(out io.Writer) *LiveLine {
	return &LiveLine{Out: out, terminal: IsTerminal(out)}
}

// Due reports whether it is time to update the progress line.
func (l *LiveLine) Due(now time.Time) bool {
	if l.terminal {
		return now.Sub(l.ShownAt) >= barInterval
	}
	return now.Sub(l.ShownAt) >= lineInterval
}

// Show prints text. On a terminal it also draws a bar filled to the given fraction, unless the fraction is negative.
func (l *LiveLine) Show(now time.Time, fraction float64, text string) {
	l.ShownAt = now
	if !l.terminal {
		_, _ = fmt.Fprintln(l.Out, text)
		return
	}
	columns := cmp.Or(ColumnsOf(l.Out), defaultColumns)
	if fraction >= 0 {
		text = withBar(fraction, text, columns)
	}
	text = terminal.EscapeText(text)
	// If the text ends exactly at the terminal's right edge, the cursor stays on the last character. The "clear to end
	// of row" code below would erase that character, so add a space to move the cursor on.
	if utf8.RuneCountInString(text)%columns == 0 {
		text += " "
	}
	_, _ = fmt.Fprintf(terminal.Raw(l.Out), "%s%s\x1b[K", l.rewind(), text)
	l.drawn = true
	l.extraRows = (utf8.RuneCountInString(text) - 1) / columns
	l.columns = columns
}

// rewind returns a control sequence that moves the cursor to the start of the line. If the line has wrapped, the
// sequence also clears the line's rows.
func (l *LiveLine) rewind() string {
	// If the terminal was resized, the number of wrapped rows is unknown. In that case do not clear those rows.
	if !l.drawn || l.extraRows == 0 || l.columns != cmp.Or(ColumnsOf(l.Out), defaultColumns) {
		return "\r"
	}
	return fmt.Sprintf("\r\x1b[%dA\x1b[J", l.extraRows)
}

// ColumnsOf returns the width of a terminal, or 0 if it is unknown.
func ColumnsOf(out io.Writer) int {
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

// Erase removes the line from the terminal, to make room for other output. The next update draws it again.
func (l *LiveLine) Erase() {
	if l.drawn {
		_, _ = fmt.Fprint(terminal.Raw(l.Out), l.rewind(), "\x1b[K")
	}
	l.drawn = false
}

// End prints a newline if a progress line is on the terminal, so that later output starts below it.
func (l *LiveLine) End() {
	if l.drawn {
		_, _ = fmt.Fprintln(l.Out)
	}
	l.drawn = false
}

// Progress displays how many bytes have been processed out of a total.
type Progress struct {
	Line        *LiveLine
	label, note string
	began       time.Time
	done, total int64
}

// NewProgress returns a progress display for the given total number of bytes. Pass 0 if the total is not known yet.
func NewProgress(out io.Writer, label string, total int64) *Progress {
	p := &Progress{Line: NewLiveLine(out), label: label, total: total, began: time.Now()}
	p.Line.ShownAt = p.began
	return p
}

// Set records the progress, and redraws the line if an update is due. The note is shown after the numbers.
func (p *Progress) Set(done, total int64, note string) {
	p.done = done
	p.total = total
	p.note = note
	if now := time.Now(); p.Line.Due(now) {
		p.show(now)
	}
}

// Add adds n to the number of processed bytes.
func (p *Progress) Add(n int64) { p.Set(p.done+n, p.total, p.note) }

func (p *Progress) show(now time.Time) {
	seconds := max(now.Sub(p.began).Seconds(), 0.001)
	rate := bytesize.Etcd(int64(float64(p.done) / seconds))
	share := -1.0
	text := fmt.Sprintf("%s: %s/s", p.label, rate)
	if p.total > 0 {
		share = min(1, float64(p.done)/float64(p.total))
		text = fmt.Sprintf("%s: %3.0f%% %s of %s, %s/s", p.label, 100*share, bytesize.Etcd(p.done), bytesize.Etcd(p.total), rate)
	}
	if p.note != "" {
		text += ", " + p.note
	}
	p.Line.Show(now, share, text)
}

// End draws the final progress and prints a newline, if a progress line is on the terminal.
func (p *Progress) End() {
	if p.Line.drawn {
		p.show(time.Now())
	}
	p.Line.End()
}

// objectBar is a progress bar that counts objects.
type objectBar struct{ *LiveLine }

// NewObjectBar returns a progress bar that counts objects.
func NewObjectBar(out io.Writer) objectBar {
	b := objectBar{NewLiveLine(out)}
	b.ShownAt = time.Now()
	return b
}

// Set shows the progress of a stage. Pass 0 if the total is unknown.
func (b objectBar) Set(stage string, done, total int) {
	switch now := time.Now(); {
	case !b.Due(now) && (b.drawn || !b.terminal):
	case total == 0:
		b.Show(now, -1, fmt.Sprintf("%s: %d objects", stage, done))
	default:
		b.Show(now, float64(done)/float64(total), fmt.Sprintf("%s: %d of %d objects", stage, done, total))
	}
}
