package app

import (
	"context"
	"fmt"
	"log/slog"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/app/options"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/discovery"
	"github.com/pebbledash/pebbledash/storage/member"
)

// discover finds the members of a new cluster if the flags do not name them.
func (r *runner) discover(ctx context.Context, cfg *options.CompletedConfig, logger *slog.Logger) error {
	if !cfg.Discovery.Used() {
		return nil
	}
	old, err := member.HoldsMember(cfg.DataDir)
	if err != nil {
		return fmt.Errorf("--data-dir: %w", err)
	}
	if old {
		logger.Info("skipping discovery: the data directory already contains a member's data", "data_dir", cfg.DataDir)
		return nil
	}
	found, err := discovery.Find(ctx, discovery.Config{
		DiscoveryConfig: cfg.Discovery, Name: cfg.Name, PeerURLs: cfg.AdvertisePeerURLs,
		ClusterToken: cfg.InitialClusterToken, Resolver: r.resolver, Clock: r.clock, Logger: logger,
	})
	if err != nil {
		return err
	}
	cfg.InitialCluster = found.Members
	cfg.InitialClusterToken = found.Token
	cfg.InitialName = found.Self
	return nil
}
