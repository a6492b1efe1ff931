package mvcc

// Span is the interval [Key, End) of user keys; a nil End is unbounded.
type Span struct{ Key, End []byte }

// SpanOf converts etcd's key and range_end to a Span. If range_end is empty, the span holds only the given key. If
// range_end is "\x00", the span has no upper bound.
func SpanOf(key, end []byte) Span {
	switch {
	case len(end) == 0:
		next := make([]byte, len(key)+1)
		copy(next, key)
		return Span{key, next}
	case len(end) == 1 && end[0] == 0:
		return Span{key, nil}
	default:
		return Span{key, end}
	}
}

// Contains reports whether key lies in the span.
func (s Span) Contains(key []byte) bool {
	return string(key) >= string(s.Key) && (s.End == nil || string(key) < string(s.End))
}

// Single reports whether the span holds exactly one key.
func (s Span) Single() bool {
	n := len(s.Key)
	return len(s.End) == n+1 && s.End[n] == 0 && string(s.End[:n]) == string(s.Key)
}

// isPrefix reports whether the span holds exactly the keys that begin with s.Key.
func (s Span) isPrefix() bool {
	last := len(s.Key) - 1
	return last >= 0 && len(s.End) == len(s.Key) && s.End[last] == s.Key[last]+1 && string(s.End[:last]) == string(s.Key[:last])
}

// intersect returns the intersection of two spans.
func (s Span) intersect(other Span) Span {
	if string(s.Key) < string(other.Key) {
		s.Key = other.Key
	}
	if s.End == nil || (other.End != nil && string(other.End) < string(s.End)) {
		s.End = other.End
	}
	return s
}

// Empty reports whether no key can lie in the span.
func (s Span) Empty() bool { return s.End != nil && string(s.Key) >= string(s.End) }
