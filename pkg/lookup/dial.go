package lookup

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"
)

// fallbackDelay is how long one address of a host is tried alone, as in net.Dialer.
const fallbackDelay = 300 * time.Millisecond

// nameOf returns the host name in a URL or in host:port. It returns "" if there is nothing to look up.
func nameOf(endpoint string) string {
	if strings.HasPrefix(endpoint, "unix:") || strings.HasPrefix(endpoint, "unixs:") {
		return ""
	}
	if _, rest, isURL := strings.Cut(endpoint, "://"); isURL {
		endpoint, _, _ = strings.Cut(rest, "/")
	}
	host, _, err := net.SplitHostPort(endpoint)
	if err != nil {
		host = strings.Trim(endpoint, "[]")
	}
	if _, err := netip.ParseAddr(host); err == nil {
		return ""
	}
	return host
}

// Await looks up the hosts of URLs, or of addresses of the form host:port, until one is known, or all have failed. For the
// next minute, [Resolver.Dial] hardly waits for that name.
func (r *Resolver) Await(ctx context.Context, endpoints ...string) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	ended := make(chan error, len(endpoints))
	for _, endpoint := range endpoints {
		go func() {
			var err error
			if name := nameOf(endpoint); name != "" {
				_, err = r.LookupHost(ctx, name)
			}
			ended <- err
		}()
	}
	var errs []error
	for range endpoints {
		err := <-ended
		if err == nil {
			return nil
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// Begin starts to look up the host of an endpoint, and does not wait. The function that it returns tells why the host is
// still unknown, or returns nil if it is known. It explains the timeout of a library that does its own lookups.
func (r *Resolver) Begin(endpoint string) (failure func() error) {
	name := nameOf(endpoint)
	if name == "" {
		return func() error { return nil }
	}
	next, last := r.start(question{subject: name})
	return func() error {
		select {
		case <-next.done:
			return next.err
		default:
		}
		if last != nil {
			return last.err
		}
		return fmt.Errorf("the name servers have not answered for %s", name)
	}
}

// Measure returns the time that [Resolver.Await] takes, or 0 if it fails. A library that does its own lookups needs that
// much more time. It also reports its own failure, or connects through a proxy.
func (r *Resolver) Measure(ctx context.Context, endpoints ...string) time.Duration {
	begin := r.cfg.Clock.Now()
	if r.Await(ctx, endpoints...) != nil {
		return 0
	}
	return r.cfg.Clock.Since(begin)
}

// WithTimeout is like context.WithTimeout, but adds the time of a lookup of endpoint. See [Resolver.Measure].
func (r *Resolver) WithTimeout(ctx context.Context, endpoint string, timeout time.Duration) (context.Context, context.CancelFunc) {
	return context.WithTimeout(ctx, timeout+r.Measure(ctx, endpoint))
}

// Dial is like dialer.DialContext, but dialer.Timeout does not count the lookup.
func (r *Resolver) Dial(ctx context.Context, dialer *net.Dialer, network, address string) (net.Conn, error) {
	_, port, err := net.SplitHostPort(address)
	if network != "tcp" || err != nil || nameOf(address) == "" {
		return dialer.DialContext(ctx, network, address)
	}
	ips, err := r.LookupHost(ctx, nameOf(address))
	if err != nil {
		return nil, err
	}
	if source, ok := dialer.LocalAddr.(*net.TCPAddr); ok && !source.IP.IsUnspecified() {
		isIPv6 := source.IP.To4() == nil
		ips = slices.DeleteFunc(slices.Clone(ips), func(ip string) bool { return strings.Contains(ip, ":") != isIPv6 })
	}
	if len(ips) == 0 {
		return nil, &net.AddrError{Err: "no suitable address found", Addr: address}
	}
	return r.dialAny(ctx, dialer, ips, port)
}

// dialAny returns the first connection that succeeds, or the error of the first address. It tries the remaining addresses
// once the first has failed, or has taken fallbackDelay.
func (r *Resolver) dialAny(ctx context.Context, dialer *net.Dialer, ips []string, port string) (net.Conn, error) {
	if len(ips) == 1 {
		return dialer.DialContext(ctx, "tcp", net.JoinHostPort(ips[0], port))
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	firstFailed := make(chan struct{})
	var fallback net.Conn
	var others sync.WaitGroup
	others.Go(func() {
		timer := r.cfg.Clock.NewTimer(fallbackDelay)
		defer timer.Stop()
		select {
		case <-ctx.Done():
			return
		case <-firstFailed:
		case <-timer.C():
		}
		if conn, err := r.dialAny(ctx, dialer, ips[1:], port); err == nil {
			fallback = conn
			cancel()
		}
	})
	conn, err := r.dialAny(ctx, dialer, ips[:1], port)
	if err == nil {
		cancel()
	} else {
		close(firstFailed)
	}
	others.Wait()
	switch {
	case fallback == nil:
		return conn, err
	case err == nil:
		_ = conn.Close() // Both have succeeded.
	}
	return fallback, nil
}
