package peer_test

import (
	"context"
	"log/slog"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/lookup"
	"github.com/pebbledash/pebbledash/storage/peer"
)

// slowDNS gives every name the address 127.0.0.1, after a delay.
type slowDNS struct {
	lookup.DNS
	delay time.Duration
}

func (d slowDNS) LookupIPAddr(ctx context.Context, _ string) ([]net.IPAddr, error) {
	select {
	case <-clock.Real{}.After(d.delay):
		return []net.IPAddr{{IP: net.IPv4(127, 0, 0, 1)}}, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// firstLines passes on log lines while it has room.
type firstLines chan string

func (l firstLines) Write(line []byte) (int, error) {
	select {
	case l <- string(line):
	default:
	}
	return len(line), nil
}

// Each lookup takes longer than an attempt to connect. The members connect all the same, and the log blames DNS.
func TestLookupOutlastsDialTimeout(t *testing.T) {
	t.Parallel()
	slow := func() peer.DialConfig {
		return peer.DialConfig{Timeout: time.Second, Resolver: lookup.New(lookup.Config{DNS: slowDNS{delay: 2 * time.Second}})}
	}
	log := make(firstLines, 100)
	to := start(t, 2, &handler{call: func(context.Context, uint64, byte, []byte) ([]byte, error) { return nil, nil }})
	from := start(t, 1, &handler{}, func(c *peer.Config) {
		c.Dial = slow()
		c.Logger = slog.New(slog.NewTextHandler(log, &slog.HandlerOptions{Level: slog.LevelWarn}))
	})
	urls := []string{strings.Replace(to.url, "127.0.0.1", "member.test", 1)}
	from.SetPeer(to.id, urls)

	// A single call does not count the lookup against its timeouts. Only a busy machine can make it fail.
	cfg := slow()
	ctx, cancel := cfg.WithTimeout(t.Context(), time.Second, urls...)
	defer cancel()
	if _, err := peer.Ask(ctx, urls, cfg, 0, nil); err != nil {
		require.NotContains(t, err.Error(), "name servers")
	}

	from.await(t, "connected %d", to.id)
	require.Contains(t, receive(t, log), "name servers")
}
