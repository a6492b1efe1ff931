package identity

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/url"
	"slices"
	"strings"
)

// ParseURL parses the URL of a listener or a member, and checks it as etcd does.
func ParseURL(s string) (*url.URL, error) {
	if _, _, err := net.SplitHostPort(s); err == nil && !strings.Contains(s, "/") && !strings.HasPrefix(s, "unix") {
		return nil, fmt.Errorf("URL scheme must be http, https, unix, or unixs: "+
			"%[1]q has no scheme; use http://%[1]s or https://%[1]s", s)
	}
	u, err := url.Parse(s)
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
	return u, nil
}

// ParseURLs checks each URL with [ParseURL], and returns the URLs normalized and sorted.
func ParseURLs(rawURLs []string) ([]string, error) {
	if len(rawURLs) == 0 {
		return nil, errors.New("no valid URLs given")
	}
	urls := make([]string, len(rawURLs))
	for i, s := range rawURLs {
		u, err := ParseURL(strings.TrimSpace(s))
		if err != nil {
			return nil, err
		}
		urls[i] = u.String()
	}
	slices.Sort(urls)
	return urls, nil
}

// IsLocalURL reports whether only the machine itself can reach a listener at u.
func IsLocalURL(u url.URL) bool {
	return strings.HasPrefix(u.Scheme, "unix") || u.Hostname() == "localhost" || net.ParseIP(u.Hostname()).IsLoopback()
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

// checkSameEndpoints returns an error that describes how two lists of URLs differ, or nil if they are equal.
func checkSameEndpoints(ctx context.Context, a, b []string, resolve Resolver) error {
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
