package backupcmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math"

	"github.com/spf13/pflag"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/app/options"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/subcommand"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// restoreFlags are the flags of "snapshot restore" and "backup restore" that describe the new
// member.
type restoreFlags struct {
	dataDir, walDir, cluster, token, peerURLs, name string
	resourceGroups, etcdPrefix                      string
	markCompacted, keepRevisions                    bool
	bump                                            uint64
	// version is the program's version, which the new directory records.
	version string
	// succession, if set, restores in place of member.Restore.
	succession *member.Succession
}

func (f *restoreFlags) restore(ctx context.Context, cfg member.RestoreConfig) (member.RestoreResult, error) {
	if f.succession == nil {
		return member.Restore(ctx, cfg)
	}
	return f.succession.Restore(ctx, cfg)
}

func (f *restoreFlags) add(fs *pflag.FlagSet) {
	fs.StringVar(&f.dataDir, "data-dir", "", "Data directory to create. It must be missing or empty. (default ${name}.etcd)")
	fs.StringVar(&f.walDir, "wal-dir", "", "Directory of the raft log, if it is outside --data-dir. Give the member the same flag.")
	fs.StringVar(&f.cluster, "initial-cluster", "default=http://localhost:2380", "Members of the new cluster, as name=url,name=url.")
	fs.StringVar(&f.token, "initial-cluster-token", "etcd-cluster", "Name of the cluster; distinguishes clusters that were started with the same URLs.")
	fs.StringVar(&f.peerURLs, "initial-advertise-peer-urls", "http://localhost:2380", "URLs at which other members reach this one.")
	fs.StringVar(&f.name, "name", "default", "Name of this member.")
	fs.BoolVar(&f.keepRevisions, "keep-revisions", false, "Continue at the restored revision, for a copy that no client of the old "+
		"cluster will reach. By default the new cluster raises the revision above all that the old one can have given, and compacts it.")
	fs.Uint64Var(&f.bump, "bump-revision", 0, "If not 0, add exactly this amount to the restored revision instead, as etcdutl does.")
	fs.BoolVar(&f.markCompacted, "mark-compacted", false, "Compact the history at the new revision. Must be set together with --bump-revision.")
}

// config returns the configuration that the flags describe. The caller must still set its File or Files.
func (f *restoreFlags) config() (member.RestoreConfig, error) {
	if (f.bump > 0) != f.markCompacted {
		return member.RestoreConfig{}, subcommand.UsageError{Err: errors.New("--bump-revision and --mark-compacted must be set together")}
	}
	if f.bump > 0 && f.keepRevisions {
		return member.RestoreConfig{}, subcommand.UsageError{Err: errors.New("--keep-revisions cannot be combined with --bump-revision")}
	}
	if f.bump > math.MaxInt64/2 {
		return member.RestoreConfig{}, subcommand.UsageError{Err: errors.New("--bump-revision is too large")}
	}
	f.dataDir = cmp.Or(f.dataDir, f.name+".etcd")
	var peerURLs options.URLs
	if err := peerURLs.Set(f.peerURLs); err != nil {
		return member.RestoreConfig{}, fmt.Errorf("--initial-advertise-peer-urls: %w", err)
	}
	cfg := member.RestoreConfig{
		Dir: f.dataDir, WALDir: options.SeparateWALDir(f.dataDir, f.walDir), Name: f.name, PeerURLs: options.Strings(peerURLs),
		InitialCluster: f.cluster, ClusterToken: f.token, BumpRevision: int64(f.bump), Version: f.version, IsNested: true,
	}
	if f.bump == 0 && !f.keepRevisions {
		cfg.RaiseAbove = mvcc.FirstRevision
	}
	return cfg, nil
}

// noteRaise tells the user what the new cluster will do with the revision.
func noteRaise(out io.Writer, cfg *member.RestoreConfig) {
	if cfg.RaiseAbove > 0 {
		fmt.Fprintln(out, "note: the cluster will raise its revision and compact it when it starts, so that its clients list again")
	}
}
