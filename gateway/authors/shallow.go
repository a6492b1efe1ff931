package authors

import "io"

// maxDepth is the nesting depth at which shallowReader discards content. The audit webhook needs no field at such a
// depth.
const maxDepth = 100

// shallowReader reads JSON from r, and replaces content that is nested too deeply with spaces.
//
// This protects the decoder, because encoding/json fails beyond 10,000 levels. Any user can send kube-apiserver a patch
// that is just within this limit. The audit event wraps the patch in a few more levels, so the whole batch of events
// would fail to decode.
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
