package backupcmd

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"path/filepath"
	"strings"

	"github.com/KimMachineGun/automemlimit/memlimit"
	"github.com/spf13/cobra"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/display"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/subcommand"
	"github.com/pebbledash/pebbledash/gateway/migrate"
	"github.com/pebbledash/pebbledash/pkg/bytesize"
	"github.com/pebbledash/pebbledash/storage/etcddir"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/route"
	"github.com/pebbledash/pebbledash/storage/snapshot"
)

// NewSnapshot returns the "snapshot" command, whose flags match those of etcdutl.
func NewSnapshot(version string) *cobra.Command {
	cmd := subcommand.New("snapshot", "Restore snapshots of etcd or Pebbledash, and show what they contain")
	cmd.AddCommand(newSnapshotRestore(version), newSnapshotStatus())
	subcommand.RefuseUnknownSubcommands(cmd, "use etcdctl snapshot save to take a snapshot")
	return cmd
}

func newSnapshotStatus() *cobra.Command {
	cmd := subcommand.New("status <filename>", "Show the hash, revision, number of keys, size and version of a snapshot")
	cmd.Args = subcommand.OneFile
	format := cmd.Flags().StringP("write-out", "w", "simple", "Format of the output: fields, json, simple or table.")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		write, ok := StatusFormats[*format]
		if !ok {
			return subcommand.UsageError{Err: fmt.Errorf("--write-out: unknown format %q", *format)}
		}
		path, done, err := snapshot.Unpack(cmd.Context(), args[0])
		if err != nil {
			return err
		}
		defer done()
		status, err := snapshot.ReadStatus(cmd.Context(), path)
		if err != nil {
			return err
		}
		return write(cmd.OutOrStdout(), status)
	}
	return cmd
}

var statusHeader = []string{"HASH", "REVISION", "TOTAL KEYS", "TOTAL SIZE", "VERSION"}

func statusRow(s snapshot.Status) []string {
	return []string{
		fmt.Sprintf("%x", s.Hash), fmt.Sprint(s.Revision), fmt.Sprint(s.TotalKey), bytesize.Etcd(s.TotalSize), s.Version,
	}
}

// StatusFormats are the output formats of etcdutl.
var StatusFormats = map[string]func(io.Writer, snapshot.Status) error{
	"simple": func(w io.Writer, s snapshot.Status) error {
		_, err := fmt.Fprintln(w, strings.Join(statusRow(s), ", "))
		return err
	},
	"json": func(w io.Writer, s snapshot.Status) error { return json.NewEncoder(w).Encode(s) },
	"fields": func(w io.Writer, s snapshot.Status) error {
		_, err := fmt.Fprintf(w, "\"Hash\" : %d\n\"Revision\" : %d\n\"Keys\" : %d\n\"Size\" : %d\n\"Version\" : %s\n",
			s.Hash, s.Revision, s.TotalKey, s.TotalSize, s.Version)
		return err
	},
	"table": func(w io.Writer, s snapshot.Status) error {
		return display.WriteTable(w, statusHeader, [][]string{statusRow(s)})
	},
}

func newSnapshotRestore(version string) *cobra.Command {
	cmd := subcommand.New("restore <filename>", "Create a data directory for a member of a new cluster from a snapshot")
	cmd.Long = `Creates a data directory for a member of a new cluster from a snapshot file. Use
"etcdctl snapshot save" to take the snapshot from etcd or Pebbledash. The file may
be a .zip, .tar, .gz, .zst or .bz2, or a compressed .tar.

The new cluster has the snapshot's keys (with their revisions), leases, users and
roles. If the cluster has several members, restore each member from the same file,
with the same --initial-cluster and --initial-cluster-token. "pebbledash restore"
needs the file on only one member, and none of these flags.`
	cmd.Args = subcommand.OneFile
	f := restoreFlags{version: version}
	var skipHash bool
	fs := cmd.Flags()
	f.add(fs)
	fs.BoolVar(&skipHash, "skip-hash-check", false, "Do not check the hash at the end of the file. Needed for a file that was copied from etcd's data directory.")
	fs.Uint64("initial-memory-map-size", 0, "No effect.")
	fs.StringVar(&f.resourceGroups, "resource-groups", route.DefaultResourceGroups, "Kubernetes resources that get their own raft group; see the server's flag. Cannot be changed later.")
	fs.StringVar(&f.etcdPrefix, "etcd-prefix", route.DefaultEtcdPrefix, "The value of kube-apiserver's --etcd-prefix. "+
		"If it is not set, the snapshot's keys decide. See the same flag in \"pebbledash --help\". Cannot be changed later.")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		return restore(cmd, &f, skipHash, cmd.Flags().Changed("etcd-prefix"), args[0])
	}
	return cmd
}

func restore(cmd *cobra.Command, f *restoreFlags, skipHash, hasPrefixFlag bool, path string) error {
	cfg, err := f.config()
	if err != nil {
		return err
	}
	var warnings []string
	if cfg.Routes, warnings, err = route.ParseWithWarnings(f.resourceGroups, f.etcdPrefix); err != nil {
		return err
	}
	for _, w := range warnings {
		fmt.Fprintln(cmd.ErrOrStderr(), "warning: --resource-groups: "+w)
	}
	plain, done, err := snapshot.Unpack(cmd.Context(), path)
	if err != nil {
		return err
	}
	defer done()
	if cfg.File, err = openSnapshot(cmd, plain, skipHash); err != nil {
		return err
	}
	note := func(text string) { fmt.Fprintln(cmd.ErrOrStderr(), text) }
	if err := FitRoutes(cmd.Context(), &cfg, f.resourceGroups, hasPrefixFlag, note); err != nil {
		return err
	}
	if limit, err := memlimit.ApplyFallback(memlimit.FromCgroup, memlimit.FromSystem)(); err == nil {
		cfg.MemoryBytes = int64(limit / 4)
	}
	cfg.Logger = slog.New(slog.NewTextHandler(cmd.ErrOrStderr(), &slog.HandlerOptions{Level: slog.LevelWarn}))
	res, err := f.restore(cmd.Context(), cfg)
	if err != nil {
		return err // The process is about to exit, so there is no need to close cfg.File.
	}
	noteRaise(cmd.ErrOrStderr(), &cfg)
	_, err = fmt.Fprintf(cmd.OutOrStdout(),
		"restored %s to %s: member %s of cluster %s, revision %d, compacted at %d, %d versions of keys, %d leases\n",
		path, f.dataDir, member.FormatID(res.MemberID), member.FormatID(res.ClusterID),
		res.Revision, res.Compacted, res.Versions, res.Leases)
	return errors.Join(err, cfg.File.Close())
}

// openSnapshot opens a snapshot file. If it is the database in etcd's data directory, the result includes the writes that
// are only in etcd's WAL.
func openSnapshot(cmd *cobra.Command, path string, skipHash bool) (*snapshot.File, error) {
	ctx := cmd.Context()
	file, err := snapshot.Open(ctx, path, skipHash)
	if err != nil || file.HasHash() {
		return file, err
	}
	abs, _ := filepath.Abs(path) // Without it, the WAL counts as missing.
	var dir *etcddir.Dir
	err = etcddir.ErrNoLog
	if folder, ok := strings.CutSuffix(abs, "/"+etcddir.DatabaseName); ok {
		dir, err = etcddir.Open(ctx, folder, filepath.Join(folder, etcddir.WALName))
	}
	if errors.Is(err, etcddir.ErrNoLog) {
		fmt.Fprintln(cmd.ErrOrStderr(), "warning: unless etcd was stopped cleanly, its last writes are only in its WAL; "+
			"to include them, restore member/snap/db with member/wal in its place")
		return file, nil
	}
	if err = errors.Join(err, file.Close()); err == nil {
		var entries int
		if entries, err = dir.Replay(ctx); err == nil {
			fmt.Fprintf(cmd.ErrOrStderr(), "note: added %d entries from etcd's WAL; other members may have later writes\n", entries)
			return dir.File, nil
		}
		err = errors.Join(err, dir.Close())
	}
	return nil, fmt.Errorf("%w; to restore without the writes in the WAL, copy the database to another directory", err)
}

// FitRoutes changes cfg.Routes if they miss all control planes in cfg.File. It fails instead if --etcd-prefix is set.
func FitRoutes(ctx context.Context, cfg *member.RestoreConfig, resourceGroups string, hasPrefixFlag bool, note func(string)) error {
	if cfg.Routes.EtcdPrefix() == "" {
		return nil
	}
	configured := route.Prefix(cfg.Routes.EtcdPrefix())
	all, err := migrate.ControlPlanes(ctx, cfg.File, configured)
	missed := cfg.Routes.Misses(all)
	if err != nil || len(missed) == 0 {
		return err
	}
	pattern, ok := route.CommonPattern(all)
	problem := fmt.Sprintf("the snapshot has Kubernetes objects below %s, which %s does not match", route.Summarize(missed), configured.Flag())
	switch {
	case len(missed) < len(all):
		note("warning: " + problem + "; they will all be in the raft group core")
		return nil
	case !ok || hasPrefixFlag:
		return fmt.Errorf("%s; set %s here and on the members", problem, cmp.Or(pattern, missed[0]).Flag())
	}
	note("note: chose " + pattern.Flag() + " from the snapshot's keys; add this flag to all members")
	cfg.Routes, err = route.Parse(resourceGroups, string(pattern))
	return err
}
