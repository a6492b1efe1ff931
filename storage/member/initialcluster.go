package member

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/url"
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
	for name, given := range byName {
		urls, err := ParseURLs(given)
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
		if j := slices.Index(ids[:i], m.ID); j >= 0 || m.ID == 0 {
			return InitialCluster{}, fmt.Errorf("error setting up initial cluster: cannot use ID %s for member %q: IDs "+
				"must be unique and not zero; change the member's peer URLs to get a different ID", FormatID(m.ID), m.Name)
		}
		ids[i] = m.ID
	}
	c.ID = ClusterID(ids)
	return c, nil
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

// Resolver turns host:port into ip:port. [ResolveTCP] is the Resolver that uses the system's DNS settings.
type Resolver func(ctx context.Context, hostPort string) (string, error)

// ResolveTCP turns host:port into ip:port, using the system's DNS resolver.
func ResolveTCP(ctx context.Context, hostPort string) (string, error) {
	return ResolveTCPWith(ctx, net.DefaultResolver, hostPort)
}

// ResolveTCPWith is like ResolveTCP, but asks the given resolver.
func ResolveTCPWith(ctx context.Context, resolver *net.Resolver, hostPort string) (string, error) {
	host, port, err := net.SplitHostPort(hostPort)
	if err != nil {
		return "", err
	}
	ips, err := resolver.LookupNetIP(ctx, "ip", host)
	if err != nil {
		return "", err
	}
	// Prefer IPv4, like net.ResolveTCPAddr.
	best := ips[0]
	for _, ip := range ips {
		if ip.Unmap().Is4() {
			best = ip
			break
		}
	}
	return net.JoinHostPort(best.Unmap().String(), port), nil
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
	cause := sameEndpoints(ctx, m.PeerURLs, advertised, resolve)
	if cause == nil {
		return nil
	}
	missing := func(from, in []string) (out []string) {
		for _, u := range in {
			if !slices.Contains(from, u) {
				out = append(out, u)
			}
		}
		return out
	}
	named := func(urls []string) string {
		pairs := make([]string, len(urls))
		for i, u := range urls {
			pairs[i] = name + "=" + u
		}
		return strings.Join(pairs, ",")
	}
	if urls := missing(advertised, m.PeerURLs); len(urls) > 0 {
		return fmt.Errorf("--initial-cluster has %s, which is missing from --initial-advertise-peer-urls=%s (%w)",
			named(urls), strings.Join(advertised, ","), cause)
	}
	return fmt.Errorf("--initial-advertise-peer-urls has %s, which is missing from --initial-cluster=%s (%w)",
		strings.Join(missing(m.PeerURLs, advertised), ","), named(m.PeerURLs), cause)
}

// sameEndpoints returns an error that describes how two lists of URLs differ, or nil if they are equal.
func sameEndpoints(ctx context.Context, a, b []string, resolve Resolver) error {
	if len(a) != len(b) {
		return fmt.Errorf("the flags list different numbers of URLs for this member: "+
			"%d in --initial-cluster, %d in --initial-advertise-peer-urls", len(a), len(b))
	}
	plain := func(u *url.URL) (string, error) { return normalizeHost(u.Host), nil }
	if checkSameURLs(a, b, plain) == nil {
		return nil
	}
	return checkSameURLs(a, b, func(u *url.URL) (string, error) {
		if strings.HasPrefix(u.Scheme, "unix") || u.Hostname() == "localhost" {
			return u.Host, nil
		}
		addr, err := resolve(ctx, u.Host)
		if err != nil {
			return "", fmt.Errorf("failed to resolve %q: %w", u, err)
		}
		return normalizeHost(addr), nil
	})
}

// checkSameURLs returns an error if two lists of URLs differ after mapHost has replaced each URL's host.
func checkSameURLs(a, b []string, mapHost func(*url.URL) (string, error)) error {
	var lists [2][]string
	for i, urls := range [][]string{a, b} {
		for _, s := range urls {
			u, err := url.Parse(s)
			if err != nil {
				return err
			}
			h, err := mapHost(u)
			if err != nil {
				return err
			}
			lists[i] = append(lists[i], u.Scheme+"://"+h+u.Path)
		}
		slices.Sort(lists[i])
	}
	for i := range lists[0] {
		if lists[0][i] != lists[1][i] {
			return fmt.Errorf("URL %q does not match %q", lists[0][i], lists[1][i])
		}
	}
	return nil
}

// normalizeHost rewrites the IP address in a host:port to its shortest form.
func normalizeHost(hostPort string) string {
	host, port, err := net.SplitHostPort(hostPort)
	if err != nil {
		return hostPort
	}
	if ip := net.ParseIP(host); ip != nil {
		host = ip.String()
	}
	return net.JoinHostPort(host, port)
}

// ParseURL is url.Parse with a clear error for an address that lacks its scheme.
func ParseURL(s string) (*url.URL, error) {
	if _, _, err := net.SplitHostPort(s); err == nil && !strings.Contains(s, "/") && !strings.HasPrefix(s, "unix") {
		return nil, fmt.Errorf("URL scheme must be http, https, unix, or unixs: "+
			"%[1]q has no scheme; use http://%[1]s or https://%[1]s", s)
	}
	return url.Parse(s)
}

// ParseURLs checks URLs of listeners and members as etcd does, and returns them
// normalized and sorted.
func ParseURLs(given []string) ([]string, error) {
	if len(given) == 0 {
		return nil, errors.New("no valid URLs given")
	}
	urls := make([]string, len(given))
	for i, s := range given {
		s = strings.TrimSpace(s)
		u, err := ParseURL(s)
		if err != nil {
			return nil, err
		}
		switch u.Scheme {
		case "http", "https":
			if _, _, err := net.SplitHostPort(u.Host); err != nil {
				return nil, fmt.Errorf(`URL address does not have the form "host:port": %s`, s)
			}
			if u.Path != "" {
				return nil, fmt.Errorf("URL must not contain a path: %s", s)
			}
		case "unix", "unixs":
		default:
			return nil, fmt.Errorf("URL scheme must be http, https, unix, or unixs: %q", s)
		}
		urls[i] = u.String()
	}
	slices.Sort(urls)
	return urls, nil
}
