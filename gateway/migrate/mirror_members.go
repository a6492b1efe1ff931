package migrate

import (
	"context"
	"net"
	"net/url"
	"slices"
)

// maxMemberURLs limits the learned URLs of the source.
const maxMemberURLs = 32

// sourceURLs returns the given URLs of the source, and then those that its members have advertised.
func (s *Mirror) sourceURLs() []string {
	notes := s.dir.notes()
	urls := slices.Clone(s.cfg.From.URLs)
	for _, u := range slices.Concat(notes.Given, notes.Members) {
		if !slices.Contains(urls, u) {
			urls = append(urls, u)
		}
	}
	return urls
}

// isGiven reports whether the operator has named the URL. Another cluster at a URL that was only advertised says nothing
// about the source.
func (s *Mirror) isGiven(u string) bool { return slices.Contains(s.dir.notes().Given, u) }

// learnMembers notes the client URLs of the source's members.
func (s *Mirror) learnMembers(ctx context.Context, m *migration) error {
	urls, err := m.src.clientURLs(ctx)
	if err != nil {
		return err
	}
	urls = slices.DeleteFunc(urls, func(u string) bool { return !mayReplace(u, m.url) })
	urls = urls[:min(len(urls), maxMemberURLs)]
	slices.Sort(urls)
	if !slices.Equal(urls, s.dir.notes().Members) {
		s.note(func(n *mirrorNotes) { n.Members = urls })
	}
	return nil
}

// mayReplace reports whether an advertised URL may be used in place of one that works. It must be as safe for the
// password. And a member of another machine that advertises "localhost" does not mean ours.
func mayReplace(advertised, working string) bool {
	a, err := parseURL(advertised)
	if err != nil {
		return false
	}
	w, err := parseURL(working)
	isOurs := func(u *url.URL) bool { return isLocal(u.Hostname()) || net.ParseIP(u.Hostname()).IsUnspecified() }
	return err == nil && a.Scheme == w.Scheme && (isOurs(w) || !isOurs(a))
}
