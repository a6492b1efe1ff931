package app

import (
	"context"
	"fmt"
	"sync/atomic"

	"github.com/spf13/cobra"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/app/options"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/convert"
	"github.com/pebbledash/pebbledash/storage/member"
)

func folderOf(c *options.CompletedConfig) convert.Folder {
	return convert.Folder{DataDir: c.DataDir, WALDir: c.WALDir}
}

// runConversion converts the data directory from or to etcd's, and answers probes meanwhile. It returns errRestart on
// success.
func runConversion(ctx context.Context, env *Env, cfg member.Config) error {
	var status atomic.Pointer[string]
	status.Store(new("this member is reading its files"))
	stop, err := serveProbes(env, newRegistry(), "conversion", func() string { return *status.Load() })
	if err != nil {
		return err
	}
	defer stop()
	cfg.Events, cfg.WrapReader = nil, nil // The watch cache does not run.
	err = folderOf(env.Config).Run(ctx, convert.Config{
		Member:   cfg,
		OnStatus: func(text string) { status.Store(&text) },
		FitRoutes: func(ctx context.Context, restore *member.RestoreConfig) error {
			return fitRoutes(ctx, restore, env.Config.ResourceGroups, isPrefixSet(env.Config), func(text string) {
				env.Logger.Warn("configuration", "warning", text)
			})
		},
	})
	if err != nil {
		return err
	}
	return errRestart
}

// checkNoEtcdPeer refuses a new member whose peers run etcd. Call it before listening: members that start together would
// wait for each other's answers.
func checkNoEtcdPeer(ctx context.Context, c *options.CompletedConfig, certs *certificates) error {
	if folderOf(c).HasWork() {
		return nil
	}
	return convert.CheckNoEtcdPeer(ctx, &member.Config{
		Dir: member.FilesDir(c.DataDir), Name: c.Name, InitialName: c.InitialName, InitialCluster: c.InitialCluster,
		PeerTLS: certs.members.ClientConfig, PeerLocalAddr: c.PeerLocalAddr,
	})
}

// watchForRevert closes s.reverting when the cluster has begun to return to etcd.
func (s *memberServer) watchForRevert() {
	if folderOf(s.env.Config).Watch(s.lifetime, s.member, new(s.memberConfig(""))) {
		close(s.reverting)
	}
}

func newRevert() *cobra.Command {
	cmd := newSubcommand("revert DATA_DIR", "Give the data directories of all members back to etcd")
	cmd.Long = `Turns the data directory of every member into one for etcd 3.5 to 3.7, with all writes, revisions,
leases and users. Run it once, on the machine of any member, while all members are running. A cluster's
only member may also be stopped.

All members stop serving clients. When the command has succeeded, start etcd in place of each member,
with the same flags. If it fails, the members serve clients again.`
	cmd.Args = func(_ *cobra.Command, args []string) error {
		if len(args) != 1 || args[0] == "" {
			return usageError{fmt.Errorf("pebbledash revert expects DATA_DIR, but got %q", args)}
		}
		return nil
	}
	walDir := cmd.Flags().String("wal-dir", "", "The member's --wal-dir, if it has that flag and is stopped.")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		err := convert.Folder{DataDir: args[0], WALDir: *walDir}.Revert(cmd.Context(), clock.Real{}, func(text string) {
			fmt.Fprintln(cmd.ErrOrStderr(), "waiting:", text)
		})
		if err == nil {
			_, err = fmt.Fprintln(cmd.OutOrStdout(), "the data belongs to etcd again: start etcd in place of every member")
		}
		return err
	}
	return cmd
}
