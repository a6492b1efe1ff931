// Package discovery finds the members of a new cluster if --initial-cluster does not name them. As
// in etcd, it asks DNS for SRV records, or a discovery service. That is an etcd or a Pebbledash in
// which the members register themselves.
//
// Every member must find the same cluster. So the members of a domain are named after their URLs
// until they have told their own names.
package discovery

import (
	"context"
	"log/slog"
	"net"
	"net/url"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/app/options"
	"github.com/pebbledash/pebbledash/pkg/clock"
)

// Config describes the member, and where it looks for the others.
type Config struct {
	options.DiscoveryConfig
	// Name and PeerURLs are this member's.
	Name     string
	PeerURLs []url.URL
	// ClusterToken is --initial-cluster-token.
	ClusterToken string
	// Resolver resolves names; nil is the system's.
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

// Find returns the cluster.
// REQUIRES: DiscoveryConfig.Used.
func Find(ctx context.Context, cfg Config) (Cluster, error) {
	if cfg.SRV != "" {
		return findInDomain(ctx, cfg)
	}
	return findAtService(ctx, cfg)
}
