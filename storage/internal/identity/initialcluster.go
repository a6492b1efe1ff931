package identity

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
)

// InitialMember is one member of an InitialCluster.
type InitialMember struct {
	ID       uint64
	Name     string
	PeerURLs []string // normalized and sorted
}

// InitialCluster is the cluster that --initial-cluster and --initial-cluster-token describe.
type InitialCluster struct {
	ID      uint64
	Members []InitialMember // sorted by name
}

// ParseInitialCluster parses the value of --initial-cluster: comma-separated pairs of name=peerURL. A name may be
// repeated with another URL. ParseInitialCluster rejects every value that etcd rejects.
func ParseInitialCluster(value, token string) (InitialCluster, error) {
	byName := map[string][]string{}
	for pair := range strings.SplitSeq(value, ",") {
		if pair = strings.TrimSpace(pair); pair == "" {
			continue
		}
		name, peerURL, ok := strings.Cut(pair, "=")
		if !ok || name == "" {
			return InitialCluster{}, fmt.Errorf("error setting up initial cluster: %q is not of the form name=peerURL", pair)
		}
		byName[name] = append(byName[name], peerURL)
	}
	if len(byName) == 0 {
		return InitialCluster{}, errors.New("initial cluster unset")
	}

	var c InitialCluster
	owner := map[string]bool{}
	for name, rawURLs := range byName {
		urls, err := ParseURLs(rawURLs)
		if err != nil {
			return InitialCluster{}, fmt.Errorf("error setting up initial cluster: member %q: %w", name, err)
		}
		for _, u := range urls {
			if owner[u] {
				return InitialCluster{}, fmt.Errorf("initial cluster %s has duplicate url %s", value, u)
			}
			owner[u] = true
		}
		c.Members = append(c.Members, InitialMember{ID: memberID(urls, token), Name: name, PeerURLs: urls})
	}
	slices.SortFunc(c.Members, func(a, b InitialMember) int { return cmp.Compare(a.Name, b.Name) })

	ids := make([]uint64, len(c.Members))
	for i, m := range c.Members {
		// An ID is a hash of the member's URLs, so it could be a duplicate, or be 0, which raft reserves.
		if slices.Contains(ids[:i], m.ID) || m.ID == 0 {
			return InitialCluster{}, fmt.Errorf("error setting up initial cluster: cannot use ID %s for member %q: IDs "+
				"must be unique and not zero; change the member's peer URLs to get a different ID", FormatID(m.ID), m.Name)
		}
		ids[i] = m.ID
	}
	c.ID = ClusterID(ids)
	return c, nil
}

// FormatPeerURLs returns one member's part of --initial-cluster: name=url,name=url. Without URLs it returns "name=".
func FormatPeerURLs(name string, urls []string) string {
	return name + "=" + strings.Join(urls, ","+name+"=")
}

// Member returns the member with the given name.
func (c InitialCluster) Member(name string) (InitialMember, error) {
	for _, m := range c.Members {
		if m.Name == name {
			return m, nil
		}
	}
	return InitialMember{}, fmt.Errorf("couldn't find local name %q in the initial cluster configuration", name)
}

// CheckAdvertised checks that the named member is in the cluster, and that its peer URLs match
// --initial-advertise-peer-urls. It resolves host names only if the URLs differ as text.
func (c InitialCluster) CheckAdvertised(ctx context.Context, name string, advertised []string, resolve Resolver) error {
	m, err := c.Member(name)
	if err != nil {
		return err
	}
	advertised, err = ParseURLs(advertised)
	if err != nil {
		return fmt.Errorf("--initial-advertise-peer-urls: %w", err)
	}
	cause := checkSameEndpoints(ctx, m.PeerURLs, advertised, resolve)
	if cause == nil {
		return nil
	}
	missing := func(from, in []string) []string {
		return slices.DeleteFunc(slices.Clone(in), func(u string) bool { return slices.Contains(from, u) })
	}
	if urls := missing(advertised, m.PeerURLs); len(urls) > 0 {
		return fmt.Errorf("--initial-cluster has %s, which is missing from --initial-advertise-peer-urls=%s (%w)",
			FormatPeerURLs(name, urls), strings.Join(advertised, ","), cause)
	}
	return fmt.Errorf("--initial-advertise-peer-urls has %s, which is missing from --initial-cluster=%s (%w)",
		strings.Join(missing(m.PeerURLs, advertised), ","), FormatPeerURLs(name, m.PeerURLs), cause)
}

// MayHaveGrownFrom reports whether some or all of the members, with the same token, would found the given cluster.
func (c InitialCluster) MayHaveGrownFrom(cluster uint64) bool {
	const maxFounders = 12 // This bounds the number of subsets.
	for subset := 1; subset < 1<<min(len(c.Members), maxFounders); subset++ {
		var ids []uint64
		for i, m := range c.Members {
			if subset>>i&1 == 1 {
				ids = append(ids, m.ID)
			}
		}
		if ClusterID(ids) == cluster {
			return true
		}
	}
	return false
}
