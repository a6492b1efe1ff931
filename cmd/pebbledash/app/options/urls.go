package options

import (
	"errors"
	"fmt"
	"net"
	"net/url"
	"slices"
	"strings"

	"github.com/pebbledash/pebbledash/storage/member"
)

// URLs is a flag value that holds sorted URLs without duplicates, as in etcd. Set replaces the whole list.
type URLs []url.URL

// Set implements pflag.Value.
func (us *URLs) Set(s string) error {
	urls, err := parseURLs(s)
	if err != nil {
		return err
	}
	*us = urls
	return nil
}

// String implements pflag.Value.
func (us *URLs) String() string { return strings.Join(Strings(*us), ",") }

// Type implements pflag.Value.
func (us *URLs) Type() string { return "urls" }

// list returns a copy that the caller may keep.
func (us *URLs) list() []url.URL { return slices.Clone(*us) }

// checkBind returns an error for every URL that cannot be listened on. The host must be an IP address or
// localhost.
func (us *URLs) checkBind(flag string) []error {
	var errs []error
	for _, u := range *us {
		if host := u.Hostname(); !isUnix(u) && host != "localhost" && net.ParseIP(host) == nil {
			errs = append(errs, fmt.Errorf("--%s: expected IP in URL for binding (%s)", flag, u.String()))
		}
	}
	return errs
}

// checkAdvertised returns an error for every TCP URL without a host.
func (us *URLs) checkAdvertised(flag string) []error {
	var errs []error
	for _, u := range *us {
		if !isUnix(u) && u.Hostname() == "" {
			errs = append(errs, fmt.Errorf("--%s: unexpected empty host (%s)", flag, u.String()))
		}
	}
	return errs
}

// replaceLocalhost changes the advertised URL from localhost to the given host, so that other machines can reach the
// member. As in etcd, this happens only if the advertised URL is the default and the first listener is on 0.0.0.0. The
// new URL gets that listener's port.
func (us *URLs) replaceLocalhost(host string, listen URLs, defaultURL string) {
	if us.String() == defaultURL && len(listen) > 0 && listen[0].Hostname() == net.IPv4zero.String() {
		(*us)[0].Host = net.JoinHostPort(host, listen[0].Port())
	}
}

// Strings returns the URLs as strings.
func Strings(urls []url.URL) []string {
	list := make([]string, 0, len(urls))
	for _, u := range urls {
		list = append(list, u.String())
	}
	return list
}

// Address returns the arguments to pass to net.Listen in order to listen on u.
func Address(u url.URL) (network, address string) {
	if isUnix(u) {
		return "unix", u.Host + u.Path // The path is in u.Host for unix://relative, and in u.Path for unix:///absolute.
	}
	return "tcp", u.Host
}

// SameAddress reports whether both URLs listen on the same address. URLs with port 0 never count as the same.
func SameAddress(u, other url.URL) bool {
	network, address := Address(u)
	otherNetwork, otherAddress := Address(other)
	if network == "unix" || otherNetwork == "unix" {
		return network == otherNetwork && address == otherAddress
	}
	// 0.0.0.0 and :: count as the same host, because Go listens on both IPv4 and IPv6 for either of them.
	return u.Port() != "0" && (address == otherAddress || (u.Port() == other.Port() && isWildcard(u) && isWildcard(other)))
}

func isWildcard(u url.URL) bool { return net.ParseIP(u.Hostname()).IsUnspecified() }

// IsLocal reports whether only this machine can reach a listener.
func IsLocal(u url.URL) bool { return member.IsLocalURL(u) }

// Secure reports whether u asks for TLS.
func Secure(u url.URL) bool { return u.Scheme == "https" || u.Scheme == "unixs" }

func isUnix(u url.URL) bool { return u.Scheme == "unix" || u.Scheme == "unixs" }

func mustURLs(s string) URLs {
	urls, err := parseURLs(s)
	if err != nil {
		panic(err)
	}
	return urls
}

// parseURLs parses a comma-separated list of URLs. It trims white space around each URL, and skips empty elements.
func parseURLs(s string) (URLs, error) {
	var urls URLs
	for part := range strings.SplitSeq(s, ",") {
		if part = strings.TrimSpace(part); part == "" {
			continue
		}
		u, err := parseURL(part)
		if err != nil {
			return nil, err
		}
		urls = append(urls, *u)
	}
	slices.SortFunc(urls, func(a, b url.URL) int { return strings.Compare(a.String(), b.String()) })
	return slices.CompactFunc(urls, func(a, b url.URL) bool { return a.String() == b.String() }), nil
}

// parseURL is like [member.ParseURL], but also refuses a socket without a path.
func parseURL(s string) (*url.URL, error) {
	u, err := member.ParseURL(s)
	if err == nil && isUnix(*u) && u.Host+u.Path == "" {
		return nil, errors.New("URL must contain the path of a socket: " + s)
	}
	return u, err
}
