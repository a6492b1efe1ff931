package authors

import "io"

// maxDepth is deeper than any field that the webhook reads.
const maxDepth = 100

// shallowReader passes JSON on, and overwrites with spaces everything inside an object or array at maxDepth.
//
// encoding/json refuses input that is nested more than 10,000 deep, and cannot continue after it. kube-apiserver accepts
// a patch of exactly that depth, and nests it in an event. Without this reader, any user could make the rest of a batch
// unreadable.
type shallowReader struct {
	r                 io.Reader
	depth             int
	inString, escaped bool
}

func (s *shallowReader) Read(p []byte) (int, error) {
	n, err := s.r.Read(p)
	for i, c := range p[:n] {
		before := s.depth
		switch {
		case s.escaped:
			s.escaped = false
		case s.inString:
			s.inString, s.escaped = c != '"', c == '\\'
		case c == '"':
			s.inString = true
		case c == '{' || c == '[':
			s.depth++
		case c == '}' || c == ']':
			s.depth--
		}
		if min(before, s.depth) >= maxDepth {
			p[i] = ' '
		}
	}
	return n, err
}
