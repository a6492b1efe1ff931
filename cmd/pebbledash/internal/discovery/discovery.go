package discovery

import (
	"context"
	"log/slog"
	"net"
	"net/url"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/app/options"
	"github.com/pebbledash/pebbledash/pkg/clock"
)

// Config describes this member, and where to look for the other members.
type Config struct {
	options.DiscoveryConfig
	// Name and PeerURLs identify this member.
	Name     string
	PeerURLs []url.URL
	// ClusterToken is --initial-cluster-token.
	ClusterToken string
	// Resolver resolves names. If it is nil, the system's resolver is used.
	Resolver *net.Resolver
	Clock    clock.Clock
	Logger   *slog.Logger
}

// Cluster is the result of a discovery.
type Cluster struct {
	// Members and Token replace --initial-cluster and --initial-cluster-token.
	Members, Token string
	// Self is this member's name in Members.
	Self string
}

// Find discovers the members of the new cluster.
// REQUIRES: cfg.Used returns true.
func Find(ctx context.Context, cfg Config) (Cluster, error) {
	if cfg.SRV != "" {
		return findInDomain(ctx, cfg)
	}
	return findAtService(ctx, cfg)
}
