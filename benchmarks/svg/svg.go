package svg

import (
	"fmt"
	"html"
	"math"
	"strings"
)

// Canvas is an SVG drawing under construction.
type Canvas struct {
	Width, Height float64

	drawn strings.Builder
}

// Line draws a straight line. If color is "", the class determines the colour.
func (c *Canvas) Line(x1, y1, x2, y2 float64, class, color string) {
	fmt.Fprintf(&c.drawn, `<line x1="%.1f" y1="%.1f" x2="%.1f" y2="%.1f" class="%s"%s/>`, x1, y1, x2, y2, class, stroke(color))
}

// Dot draws a point with the given title as its tooltip.
func (c *Canvas) Dot(x, y float64, color, title string) {
	fmt.Fprintf(&c.drawn, `<circle cx="%.1f" cy="%.1f" r="3.6" fill="%s"><title>%s</title></circle>`, x, y, color, html.EscapeString(title))
}

// Text draws a text. The anchor selects whether the start, the middle or the end of the text is at x.
func (c *Canvas) Text(x, y float64, anchor, class, text string) {
	fmt.Fprintf(&c.drawn, `<text x="%.1f" y="%.1f" text-anchor="%s" class="%s">%s</text>`, x, y, anchor, class, html.EscapeString(text))
}

// Path draws a curve through points.
func (c *Canvas) Path(points [][2]float64, color string) {
	fmt.Fprint(&c.drawn, `<polyline fill="none" class="curve" points="`)
	for _, p := range points {
		fmt.Fprintf(&c.drawn, "%.1f,%.1f ", p[0], p[1])
	}
	fmt.Fprintf(&c.drawn, `"%s/>`, stroke(color))
}

// Rect fills a rectangle.
func (c *Canvas) Rect(x, y, w, h float64, class string) {
	fmt.Fprintf(&c.drawn, `<rect x="%.1f" y="%.1f" width="%.1f" height="%.1f" class="%s"/>`, x, y, w, h, class)
}

// XAxis draws about n vertical grid lines for a horizontal scale, with labels below them.
func (c *Canvas) XAxis(x Scale, n int, top, bottom float64) {
	for _, t := range x.Ticks(n) {
		c.Line(x.At(t), top, x.At(t), bottom, "grid", "")
		c.Text(x.At(t), bottom+15, "middle", "tick", Short(t))
	}
}

// YAxis draws about n horizontal grid lines for a vertical scale, with labels on their left.
func (c *Canvas) YAxis(y Scale, n int, left, right float64) {
	for _, t := range y.Ticks(n) {
		c.Line(left, y.At(t), right, y.At(t), "grid", "")
		c.Text(left-6, y.At(t)+3.5, "end", "tick", Short(t))
	}
}

// Done returns the finished SVG element.
func (c *Canvas) Done(label string) string {
	return fmt.Sprintf(`<svg viewBox="0 0 %.0f %.0f" width="%.0f" height="%.0f" role="img" aria-label="%s">%s</svg>`,
		c.Width, c.Height, c.Width, c.Height, html.EscapeString(label), c.drawn.String())
}

// File is like Done, but returns a document with its own styles and a white background.
func (c *Canvas) File(label string) []byte {
	const head = ` xmlns="http://www.w3.org/2000/svg"><style>text{font:12px sans-serif}.grid{stroke:#ddd}.axis{stroke:#888}</style>` +
		`<rect width="100%" height="100%" fill="#fff"/>`
	return []byte(strings.Replace(c.Done(label), ">", head, 1) + "\n")
}

func stroke(color string) string {
	if color == "" {
		return ""
	}
	return ` stroke="` + color + `"`
}

// Kind selects a linear or a logarithmic scale.
type Kind int

// The kinds of scale. A Linear scale begins at zero. An Auto scale is logarithmic if its values lie far apart.
const (
	Linear Kind = iota
	Log
	Auto
)

// Scale maps values to positions on an axis.
type Scale struct {
	low, high float64
	from, to  float64
	log       bool
}

// An Auto scale is logarithmic if its maximum is more than autoLogRatio times its minimum.
const autoLogRatio = 12

// NewScale returns a scale that maps values to positions between startPos and endPos. A logarithmic scale shows only
// positive values.
func NewScale(values []float64, startPos, endPos float64, kind Kind) Scale {
	low := math.Inf(1)
	high := math.Inf(-1)
	for _, v := range values {
		if v > 0 && !math.IsInf(v, 0) {
			low = min(low, v)
			high = max(high, v)
		}
	}
	s := Scale{from: startPos, to: endPos}
	switch {
	case math.IsInf(low, 1): // Nothing is positive.
		s.high = 1
	case kind == Log || (kind == Auto && high/low > autoLogRatio):
		s.log = true
		s.low = low / 1.15
		s.high = high * 1.15
		if s.high/s.low < 4 { // Widen a narrow range, so that small differences do not look large.
			middle := math.Sqrt(s.low * s.high)
			s.low = middle / 2
			s.high = middle * 2
		}
	default:
		s.high = high * 1.08
	}
	return s
}

// At returns a value's position. On a logarithmic scale, a value below the minimum is placed at the scale's start.
func (s Scale) At(v float64) float64 {
	if s.log {
		if v <= s.low {
			return s.from
		}
		return s.from + (s.to-s.from)*math.Log(v/s.low)/math.Log(s.high/s.low)
	}
	return s.from + (s.to-s.from)*(v-s.low)/(s.high-s.low)
}

// Ticks returns round numbers at which to label the scale. Their count is about n.
func (s Scale) Ticks(n int) []float64 {
	var ticks []float64
	if !s.log {
		step := round((s.high - s.low) / float64(n))
		for i := math.Ceil(s.low / step); i*step <= s.high*1.0001; i++ {
			ticks = append(ticks, i*step)
		}
		return ticks
	}
	spread := math.Log10(s.high / s.low)
	steps := []float64{1}
	if spread < 1.2 {
		steps = []float64{1, 2, 3, 5}
	} else if spread < 2.6 {
		steps = []float64{1, 3}
	}
	every := max(1, math.Ceil(spread/float64(n)))
	for d := math.Floor(math.Log10(s.low)); d <= math.Ceil(math.Log10(s.high)); d += every {
		for _, step := range steps {
			if v := step * math.Pow(10, d); v >= s.low && v <= s.high {
				ticks = append(ticks, v)
			}
		}
	}
	return ticks
}

// round rounds x up to 1, 2 or 5 times a power of ten.
func round(x float64) float64 {
	power := math.Pow(10, math.Floor(math.Log10(x)))
	for _, m := range []float64{1, 2, 5} {
		if m*power >= x*0.9999 {
			return m * power
		}
	}
	return 10 * power
}

// Short formats a number compactly, for an axis or a point's label.
func Short(v float64) string {
	switch a := math.Abs(v); {
	case math.IsNaN(v):
		return "-"
	case a >= 999_500:
		return trim(v/1e6) + "M"
	case a >= 9995:
		return trim(v/1e3) + "k"
	default:
		return trim(v)
	}
}

// trim formats v with about three significant digits.
func trim(v float64) string {
	switch a := math.Abs(v); {
	case a == 0:
		return "0"
	case a >= 99.95:
		return fmt.Sprintf("%.0f", v)
	case a >= 9.995:
		return strings.TrimSuffix(fmt.Sprintf("%.1f", v), ".0")
	case a >= 0.01:
		return strings.TrimRight(strings.TrimRight(fmt.Sprintf("%.2f", v), "0"), ".")
	}
	return fmt.Sprintf("%.1g", v)
}
