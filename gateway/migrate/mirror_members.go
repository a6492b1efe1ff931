package migrate

import (
	"context"
	"net"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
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
func (s *Mirror) isGiven(url string) bool { return slices.Contains(s.dir.notes().Given, url) }

// learnMembers notes the client URLs of the source's members.
func (s *Mirror) learnMembers(ctx context.Context, m *migration) error {
	list, err := pb.NewClusterClient(m.src.conn).MemberList(ctx, &pb.MemberListRequest{})
	if err != nil {
		return err
	}
	var urls []string
	for _, member := range list.Members {
		for _, u := range member.ClientURLs {
			if !member.IsLearner && len(urls) < maxMemberURLs && mayReplace(u, m.cfg.From.URLs[0]) {
				urls = append(urls, u)
			}
		}
	}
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
	isLocal := func(host string) bool {
		ip := net.ParseIP(host)
		return host == "localhost" || ip.IsLoopback() || ip.IsUnspecified()
	}
	return err == nil && a.Scheme == w.Scheme && (isLocal(w.Hostname()) || !isLocal(a.Hostname()))
}
