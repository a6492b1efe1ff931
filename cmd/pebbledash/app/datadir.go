package app

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/app/options"
	"github.com/pebbledash/pebbledash/storage/member"
)

// resolveTimeout limits how long a member of a new cluster may take to resolve its own peer URLs, as in etcd.
const resolveTimeout = 30 * time.Second

// prepareDataDir creates the data directory, accessible only to its owner.
// For a new member, it first checks the bootstrap flags.
func prepareDataDir(ctx context.Context, cfg *options.CompletedConfig, logger *slog.Logger) error {
	old, err := member.HoldsMember(cfg.DataDir)
	if err != nil {
		return fmt.Errorf("--data-dir: %w", err)
	}
	if !old {
		if err := checkFirstStart(ctx, cfg); err != nil {
			return err
		}
		if cfg.NewCluster && !cfg.ForceNewCluster && cfg.Mirror == nil {
			dir, _ := filepath.Abs(cfg.DataDir)
			logger.Warn("found no member data: starting a new, empty store, unless another member knows this one; if you expected data, stop and check --data-dir",
				"data_dir", cmp.Or(dir, cfg.DataDir))
		}
	}
	if err := os.MkdirAll(cfg.DataDir, 0o700); err != nil {
		return fmt.Errorf("cannot create --data-dir: %w", err)
	}
	return nil
}

// checkFirstStart runs the checks that etcd runs only for a member without data.
func checkFirstStart(ctx context.Context, cfg *options.CompletedConfig) error {
	initial, err := member.ParseInitialCluster(cfg.InitialCluster, cfg.InitialClusterToken)
	if err != nil {
		return err
	}
	if !cfg.NewCluster {
		if len(initial.Members) == 1 && len(cfg.JoinURLs) == 0 {
			return fmt.Errorf("cannot join a cluster (--initial-cluster-state=existing): data directory %s contains no member data, and --initial-cluster names only this member; name a running member with --join, or add the existing members to --initial-cluster",
				cfg.DataDir)
		}
		return nil
	}
	if cfg.Discovery.Used() {
		return nil // Discovery has already found this member by its peer URLs.
	}
	ctx, cancel := context.WithTimeout(ctx, resolveTimeout)
	defer cancel()
	return initial.CheckAdvertised(ctx, cfg.Name, options.Strings(cfg.AdvertisePeerURLs), member.ResolveTCP)
}

// foundingDelay returns [member.Config.FoundingDelay]. Members summon an absent one every three heartbeats, but an
// attempt to reach a host that was down must time out first.
func foundingDelay(c *options.CompletedConfig) time.Duration {
	isLocal := !slices.ContainsFunc(c.AdvertisePeerURLs, func(u url.URL) bool {
		network, _ := options.Address(u)
		return network != "unix" && u.Hostname() != "localhost" && !net.ParseIP(u.Hostname()).IsLoopback()
	})
	switch {
	case !isLocal:
		return 3 * c.ElectionTimeout
	case c.InitialClusterIsDefault:
		return 0
	}
	return 6 * c.HeartbeatInterval
}

// withRemedy adds advice for the operator if err comes from the data directory's file system.
func withRemedy(err error, dir string) error {
	var denied *fs.PathError
	switch {
	case errors.Is(err, syscall.ENOSPC):
		return fmt.Errorf("the file system of --data-dir=%s is full; enlarge it, free some space, or give up the history "+
			"(a lower --history-max-bytes, or --history=false), and restart: %w", dir, err)
	case errors.Is(err, fs.ErrPermission) && errors.As(err, &denied) && (options.IsBelow(dir, denied.Path) || options.IsBelow(denied.Path, dir)):
		return fmt.Errorf("OS user %d has no permission to use --data-dir=%s; "+
			"make that user the directory's owner, or choose another directory: %w", os.Geteuid(), dir, err)
	}
	return err
}
