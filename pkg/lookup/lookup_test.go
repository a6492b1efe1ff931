package lookup

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

// fakeDNS gives every name the same addresses, after a delay.
type fakeDNS struct {
	DNS
	mu    sync.Mutex
	delay time.Duration
	ips   []string
}

func (d *fakeDNS) set(delay time.Duration, ips ...string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.delay = delay
	d.ips = ips
}

func (d *fakeDNS) LookupIPAddr(ctx context.Context, _ string) (all []net.IPAddr, _ error) {
	d.mu.Lock()
	answered := clock.Real{}.After(d.delay)
	for _, ip := range d.ips {
		all = append(all, net.IPAddr{IP: net.ParseIP(ip)})
	}
	d.mu.Unlock()
	select {
	case <-answered:
		return all, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

func TestSlowNameServers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		dns := &fakeDNS{}
		r := New(Config{DNS: dns, Logger: slog.New(slog.NewTextHandler(&log, nil))})
		attempt := func() string {
			ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
			defer cancel()
			ips, err := r.LookupHost(ctx, "a.test")
			if err != nil {
				return err.Error()
			}
			return ips[0]
		}
		for _, ip := range []string{"127.0.0.1", "127.0.0.2"} {
			dns.set(time.Millisecond, ip)
			require.Equal(t, ip, attempt(), "a quick answer is always new")
		}
		require.Empty(t, log.String())

		dns.set(5*time.Second, "127.0.0.3")
		require.Equal(t, "127.0.0.2", attempt(), "the last answer bridges a slow lookup")
		<-clock.Real{}.After(2 * maxAge)
		dns.set(5*time.Second, "127.0.0.4")
		for range 2 {
			require.Contains(t, attempt(), "the name servers have not answered for a.test", "an old answer is not used")
		}
		require.Equal(t, "127.0.0.4", attempt(), "the lookup outlives the attempts")
		require.Equal(t, "127.0.0.4", attempt())
		require.Contains(t, log.String(), "DNS is slow")

		ctx, cancel := r.WithTimeout(t.Context(), "https://b.test:2379", time.Second)
		defer cancel()
		deadline, _ := ctx.Deadline()
		require.Equal(t, 6*time.Second, time.Until(deadline))
		<-clock.Real{}.After(lookupTimeout)
	})
}

// silentDNS answers no question, and counts those that wait.
type silentDNS struct {
	DNS
	waiting atomic.Int64
}

func (d *silentDNS) LookupIPAddr(ctx context.Context, _ string) ([]net.IPAddr, error) {
	d.waiting.Add(1)
	defer d.waiting.Add(-1)
	<-ctx.Done()
	return nil, ctx.Err()
}

func TestSilentNameServers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dns := &silentDNS{}
		r := New(Config{DNS: dns})
		endpoints := []string{"127.0.0.1:2380"}
		for i := range 2 * cap(r.querying) {
			endpoints = append(endpoints, fmt.Sprintf("m%d.test:2380", i))
		}
		require.NoError(t, r.Await(t.Context(), endpoints...), "one known address is enough")
		synctest.Wait()
		require.EqualValues(t, cap(r.querying), dns.waiting.Load())

		ctx, cancel := r.WithTimeout(t.Context(), endpoints[1], time.Second)
		defer cancel()
		deadline, _ := ctx.Deadline()
		require.Equal(t, time.Second, time.Until(deadline), "a failed lookup adds no time")
	})
}

func TestDialTriesAllAddresses(t *testing.T) {
	l, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer l.Close()
	_, port, err := net.SplitHostPort(l.Addr().String())
	require.NoError(t, err)
	dial := func(source net.Addr, ips ...string) error {
		// The attempt at 127.0.0.2 hangs, and the one at 127.0.0.3 is refused. Neither sends a packet.
		dialer := &net.Dialer{LocalAddr: source, ControlContext: func(ctx context.Context, _, address string, _ syscall.RawConn) error {
			switch address {
			case l.Addr().String():
				return nil
			case "127.0.0.2:" + port:
				<-ctx.Done()
			}
			return syscall.ECONNREFUSED
		}}
		conn, err := New(Config{DNS: &fakeDNS{ips: ips}}).Dial(t.Context(), dialer, "tcp", "a.test:"+port)
		if err != nil {
			return err
		}
		return conn.Close()
	}
	source := &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)}
	require.NoError(t, dial(nil, "127.0.0.2", "127.0.0.3", "127.0.0.1"))
	require.NoError(t, dial(nil, "127.0.0.1", "127.0.0.2"))
	require.ErrorIs(t, dial(source, "::1", "127.0.0.3", "127.0.0.3"), syscall.ECONNREFUSED)
	require.ErrorContains(t, dial(source, "::1"), "no suitable address")
}

func FuzzNameOf(f *testing.F) {
	for endpoint, want := range map[string]string{
		"https://a.test:2380/": "a.test", "a.test:2379": "a.test", "http://a.test": "a.test", ":2379": "", "127.0.0.1:1": "",
		"https://[::1%25lo]:2380": "", "http://[::1]": "", "unix://a.test:1": "", "unixs:///run/a": "",
	} {
		require.Equal(f, want, nameOf(endpoint), endpoint)
		f.Add(endpoint)
	}
	f.Fuzz(func(t *testing.T, endpoint string) { require.Contains(t, endpoint, nameOf(endpoint)) })
}
