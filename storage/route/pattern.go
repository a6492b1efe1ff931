package route

import (
	"bytes"
	"fmt"
	"path"
	"strings"
)

// wildcard is the segment of a pattern that matches any one non-empty segment of a key.
const wildcard = "*"

// ParsePattern is like [ParsePrefix], but also accepts a pattern such as /* or /clusters/*/registry. Use [Planes] to
// match keys against the result: the methods of Prefix take it literally.
func ParsePattern(s string) (Prefix, error) {
	if !strings.Contains(s, wildcard) || strings.ContainsAny(s, ",;") {
		return ParsePrefix(s)
	}
	for segment := range strings.SplitSeq(s, "/") {
		if segment == wildcard {
			continue
		}
		if strings.Contains(segment, wildcard) {
			return "", fmt.Errorf("--etcd-prefix: in %q, * must stand for a whole segment, as in /* or /clusters/*", s)
		}
		if _, err := ParsePrefix(segment); err != nil {
			return "", err
		}
	}
	return Prefix(path.Join("/", s)), nil
}

// IsPattern reports whether p has a wildcard.
func (p Prefix) IsPattern() bool { return strings.Contains(string(p), wildcard) }

// Matches reports whether other equals p, or fits the pattern p.
func (p Prefix) Matches(other Prefix) bool {
	root := other.Root()
	return p.rootLen([]byte(root)) == len(root)
}

// rootLen returns the length of the part of key that matches p, with the slash that follows. It returns 0 if key is not
// below p.
func (p Prefix) rootLen(key []byte) (n int) {
	for _, c := range []byte(strings.TrimSuffix(string(p), "/")) {
		switch {
		case c == wildcard[0]:
			segmentLen := bytes.IndexByte(key[n:], '/')
			if segmentLen <= 0 {
				return 0
			}
			n += segmentLen
		case n < len(key) && key[n] == c:
			n++
		default:
			return 0
		}
	}
	if n == len(key) || key[n] != '/' {
		return 0
	}
	return n + 1
}

// CommonPattern returns the narrowest prefix or pattern that matches all the given prefixes. There is none if they
// differ in their number of segments.
//
// REQUIRES: all is not empty.
func CommonPattern(all []Prefix) (pattern Prefix, ok bool) {
	common := strings.Split(all[0].Root(), "/")
	for _, p := range all[1:] {
		segments := strings.Split(p.Root(), "/")
		if len(segments) != len(common) {
			return "", false
		}
		for i := range common {
			if common[i] != segments[i] {
				common[i] = wildcard
			}
		}
	}
	return Prefix(path.Clean(strings.Join(common, "/"))), true
}

// Flag returns the flag --etcd-prefix with the value p, quoted for a shell.
func (p Prefix) Flag() string {
	if p.IsPattern() {
		return "--etcd-prefix='" + string(p) + "'"
	}
	return "--etcd-prefix=" + string(p)
}
