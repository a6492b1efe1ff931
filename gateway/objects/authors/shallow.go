package authors

import "io"

// maxDepth is the nesting depth at which shallowReader discards content. The audit webhook needs no field at such a
// depth.
const maxDepth = 100

// shallowReader reads JSON, and blanks out content that is nested too deeply.
//
// encoding/json fails beyond 10,000 levels. Any user can send kube-apiserver a patch just below this limit, and the
// audit event adds a few more levels. Without shallowReader, such a patch would make a whole batch of events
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
			s.inString = c != '"'
			s.escaped = c == '\\'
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
