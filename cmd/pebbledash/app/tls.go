package app

import (
	"context"
	"fmt"
	"log/slog"
	"net/url"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/app/options"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli"
	"github.com/pebbledash/pebbledash/gateway/serving"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/member"
)

// certificates holds the TLS configurations for connections with clients and with other members.
type certificates struct{ clients, members *serving.TLS }

// newCertificates loads the configured certificates, and creates self-signed ones if the flags ask for them.
func newCertificates(c *options.CompletedConfig, logger *slog.Logger, clk clock.Clock) (*certificates, error) {
	clients := c.TLS
	members := c.PeerTLS
	members.IsBetweenPeers = true
	members.OwnHosts = hostsOf(c.AdvertisePeerURLs)
	if c.AutoTLS && clients.CertFile == "" {
		urls := slices.Concat(c.ListenClientURLs, c.ListenMetricsURLs, c.ListenOperatorsURLs, c.AdvertiseClientURLs,
			c.GroupListenClientURLs.URLs())
		if err := selfSign(&clients, "client", urls, c, logger, clk); err != nil {
			return nil, err
		}
	}
	if c.PeerAutoTLS && members.CertFile == "" {
		urls := slices.Concat(c.ListenPeerURLs, c.AdvertisePeerURLs)
		if err := selfSign(&members, "peer", urls, c, logger, clk); err != nil {
			return nil, err
		}
	}
	var cs certificates
	var err error
	if cs.clients, err = serving.NewTLS(clients, logger, clk); err != nil {
		return nil, err
	}
	if cs.members, err = serving.NewTLS(members, logger, clk); err != nil {
		return nil, fmt.Errorf("members: %w", err)
	}
	return &cs, nil
}

// hostsOf returns the hosts of the TCP URLs, without duplicates.
func hostsOf(urls []url.URL) (hosts []string) {
	for _, u := range urls {
		if _, address := options.Address(u); u.Hostname() != "" && address == u.Host && !slices.Contains(hosts, u.Hostname()) {
			hosts = append(hosts, u.Hostname())
		}
	}
	return hosts
}

// selfSign makes config use the member's self-signed certificate. If there is none, selfSign creates one for the hosts
// in urls.
func selfSign(config *serving.TLSConfig, side string, urls []url.URL, c *options.CompletedConfig, logger *slog.Logger, clk clock.Clock) error {
	hosts := hostsOf(urls)
	folder, err := filepath.Abs(filepath.Join(c.DataDir, member.FixturesName, side))
	if err != nil {
		return err
	}
	var created bool
	if config.CertFile, config.KeyFile, created, err = serving.SelfSigned(folder, hosts, c.SelfSignedYears, clk.Now()); err != nil {
		return err
	}
	if created {
		logger.Warn("created a self-signed certificate", "file", config.CertFile, "hosts", hosts, "years", c.SelfSignedYears)
	}
	return nil
}

// startCertReload runs the loops that reload certificates, until stop is called.
func startCertReload(loops ...func(context.Context)) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var all sync.WaitGroup
	for _, loop := range loops {
		all.Go(func() { loop(ctx) })
	}
	return func() {
		cancel()
		// Limit the wait, because a reload may be stuck on a hanging disk.
		const limit = 2 * time.Second
		_ = cli.WithStopTimeout(ctx, clock.Real{}, limit, func() error {
			all.Wait()
			return nil
		})
	}
}
