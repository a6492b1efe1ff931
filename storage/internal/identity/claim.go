package identity

import (
	"context"
	"slices"
)

// A Claim describes a member and its cluster according to the flags.
type Claim struct {
	Name string
	// URLs holds all peer URLs under which a cluster may list the member.
	URLs []string
	// Initial is --initial-cluster, and Self is the member's entry in it. Both are zero if Err is set.
	Initial InitialCluster
	Self    InitialMember
	// Err says why --initial-cluster is invalid. That matters only to a member without data.
	Err error
	// Token is a digest of --initial-cluster-token, or empty if the flag does not name the cluster.
	Token string
	// Join is set by --initial-cluster-state=existing, and by --join.
	Join bool
	// JoinURLs is --join. It may include the member's own URLs.
	JoinURLs []string
}

// NewClaim returns the claim of the member that has the given name in initialCluster.
func NewClaim(name string, peerURLs []string, initialCluster, token string) Claim {
	c := Claim{Name: name, Token: FormatID(hashID([]byte(token)))}
	initial, err := ParseInitialCluster(initialCluster, token)
	if err == nil {
		c.Self, err = initial.Member(name)
	}
	c.Err = err
	if err == nil {
		c.Initial = initial
	}
	c.URLs = slices.Compact(slices.Sorted(slices.Values(slices.Concat(c.Self.PeerURLs, peerURLs))))
	return c
}

// OtherURLs returns the peer URLs of the other initial members.
func (c *Claim) OtherURLs() []string { return urlsExcept(c.Initial.Members, c.Self.ID) }

// FounderURLs returns the peer URLs of the other members with which this one has founded its cluster.
func (id Identity) FounderURLs() []string { return urlsExcept(id.Voters, id.MemberID) }

func urlsExcept(members []InitialMember, id uint64) (urls []string) {
	for _, m := range members {
		if m.ID != id {
			urls = append(urls, m.PeerURLs...)
		}
	}
	return urls
}

// Former returns the entry of a cluster under which this member has run before. It goes by the peer URLs, because a
// repair changes the ID.
//
// A restored cluster has a token of its own, so its ID shows nothing. The token with which the member has last served
// decides then. Older releases did not record that, and ifUnknown stands in.
func (c *Claim) Former(running Cluster, ifUnknown bool) (Info, bool) {
	for _, m := range running.Members {
		hasToken := ifUnknown
		if m.Home.Token != "" && c.Token != "" {
			hasToken = m.Home.Token == c.Token
		}
		if m.HasRun() && (m.ID == c.Self.ID || (m.IsAt(c.URLs) &&
			(c.Join || (running.Origin.IsRestored() && hasToken) || c.Initial.MayHaveGrownFrom(running.ClusterID)))) {
			return m, true
		}
	}
	return Info{}, false
}

// Respell returns the claim with each URL as the given members spell it, if both lead to the same address. It resolves
// only the URLs that one side lacks.
func (c *Claim) Respell(ctx context.Context, members []Info, resolve Resolver) Claim {
	listed := Cluster{Members: members}.URLsExcept(0)
	ours := urlsExcept(c.Initial.Members, 0)
	spelled := *c
	spelled.Initial.Members = slices.Clone(c.Initial.Members)
	for i, m := range spelled.Initial.Members {
		m.PeerURLs = slices.Clone(m.PeerURLs)
		for j, u := range m.PeerURLs {
			for _, theirs := range listed {
				if !slices.Contains(listed, u) && !slices.Contains(ours, theirs) && checkSameEndpoints(ctx, []string{u}, []string{theirs}, resolve) == nil {
					m.PeerURLs[j] = theirs
				}
			}
		}
		spelled.Initial.Members[i] = m
		if m.ID == c.Self.ID && !slices.Equal(m.PeerURLs, c.Self.PeerURLs) {
			spelled.Self = m
			spelled.URLs = slices.Concat(c.URLs, m.PeerURLs)
		}
	}
	return spelled
}
