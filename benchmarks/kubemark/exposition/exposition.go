package exposition

import (
	"bufio"
	"fmt"
	"io"
	"strconv"
	"strings"
)

// Sample is one line of metrics in the Prometheus text format.
type Sample struct {
	Name   string
	Labels map[string]string
	Value  float64
}

// maxLineBytes limits the length of a line. kube-apiserver's lines are much shorter.
const maxLineBytes = 1 << 20

// Parse reads samples from r. It returns only those for which keep(name) is true.
func Parse(r io.Reader, keep func(name string) bool) ([]Sample, error) {
	var samples []Sample
	lines := bufio.NewScanner(r)
	lines.Buffer(nil, maxLineBytes)
	for lines.Scan() {
		line := lines.Text()
		end := strings.IndexAny(line, "{ ")
		if end <= 0 || line[0] == '#' || !keep(line[:end]) {
			continue
		}
		s := Sample{Name: line[:end], Labels: map[string]string{}}
		rest, err := s.readLabels(line[end:])
		if err != nil {
			return nil, fmt.Errorf("%q: %w", line, err)
		}
		value, _, _ := strings.Cut(strings.TrimSpace(rest), " ") // A timestamp may follow.
		if s.Value, err = strconv.ParseFloat(value, 64); err != nil {
			return nil, fmt.Errorf("%q: %w", line, err)
		}
		samples = append(samples, s)
	}
	return samples, lines.Err()
}

// readLabels parses an optional label set, {name="value",...}, at the start of text. It returns the remaining text.
func (s *Sample) readLabels(text string) (rest string, err error) {
	text, ok := strings.CutPrefix(text, "{")
	for ok {
		if rest, ok := strings.CutPrefix(text, "}"); ok {
			return rest, nil
		}
		name, quoted, found := strings.Cut(text, "=")
		if !found {
			return "", fmt.Errorf("missing \"=\" after the label name in %q", text)
		}
		literal, err := strconv.QuotedPrefix(quoted)
		if err != nil {
			return "", err
		}
		value, err := strconv.Unquote(literal)
		if err != nil {
			return "", err
		}
		s.Labels[name] = value
		text = strings.TrimPrefix(quoted[len(literal):], ",")
	}
	return text, nil
}
