package authors

import "io"

// maxDepth is the nesting depth at which shallowReader discards content. The audit webhook needs no field at such a
// depth.
const maxDepth = 100

// shallowReader reads JSON from r, and blanks out the contents of objects and arrays at depth maxDepth.
//
// Without it, any user could make a batch of events unreadable. kube-apiserver accepts a patch at encoding/json's limit
// of 10,000 levels, and its audit event nests the patch even deeper.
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
