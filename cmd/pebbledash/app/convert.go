package app

import (
	"cmp"
	"context"
	"sync/atomic"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/app/options"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/backupcmd"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/telemetry"
	"github.com/pebbledash/pebbledash/gateway"
	"github.com/pebbledash/pebbledash/pkg/lookup"
	"github.com/pebbledash/pebbledash/storage/convert"
	"github.com/pebbledash/pebbledash/storage/member"
)

func folderOf(c *options.CompletedConfig) convert.Folder {
	return convert.Folder{
		DataDir: c.DataDir, WALDir: c.WALDir, QuotaBytes: cmp.Or(c.QuotaBytes, gateway.DefaultQuotaBytes), FlagChanges: c.ChangesForEtcd(),
	}
}

// runConversion converts the data directory from or to etcd's, and answers probes meanwhile. It returns cli.ErrRestart on
// success.
func runConversion(ctx context.Context, env *Env, cfg member.Config) error {
	var status atomic.Pointer[string]
	status.Store(new("this member is reading its files"))
	stop := serveProbes(env, telemetry.NewRegistry(), "conversion", func() member.RepairStatus { return member.RepairStatus{Summary: *status.Load()} })
	defer stop()
	// The watch cache does not run.
	cfg.Events = nil
	cfg.WrapReader = nil
	cfg.Registerer = nil // The member that called this has registered the same metrics.
	err := folderOf(env.Config).Run(ctx, convert.Config{
		Member:   cfg,
		OnStatus: func(text string) { status.Store(&text) },
		FitRoutes: func(ctx context.Context, restore *member.RestoreConfig) error {
			return backupcmd.FitRoutes(ctx, restore, env.Config.ResourceGroups, env.Config.HasPrefixFlag(), func(text string) {
				env.Logger.Warn("configuration", "warning", text)
			})
		},
	})
	if err != nil {
		return err
	}
	return cli.ErrRestart
}

// checkNoEtcdPeer refuses a new member whose peers run etcd. Call it before listening: members that start together would
// wait for each other's answers.
func checkNoEtcdPeer(ctx context.Context, c *options.CompletedConfig, certs *certificates) error {
	if folderOf(c).HasWork() {
		return nil
	}
	return convert.CheckNoEtcdPeer(ctx, &member.Config{
		DataDir: c.DataDir, Name: c.Name, InitialName: c.InitialName, InitialCluster: c.InitialCluster, JoinURLs: options.Strings(c.JoinURLs),
		PeerTLS: certs.members.ClientConfig, PeerLocalAddr: c.PeerLocalAddr, PeerResolver: lookup.New(lookup.Config{}),
	})
}

// watchForRevert closes s.reverting when the cluster has begun to return to etcd.
func (s *memberServer) watchForRevert() {
	if folderOf(s.env.Config).Watch(s.lifetime, s.member, new(s.memberConfig(""))) {
		close(s.reverting)
	}
}
