package app

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"path/filepath"
	"strings"
	"unicode/utf8"

	"github.com/dustin/go-humanize"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/app/options"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/route"
	"github.com/pebbledash/pebbledash/storage/snapshot"
)

// newSnapshotCommand returns the "snapshot" command, whose flags match those of etcdutl.
func newSnapshotCommand() *cobra.Command {
	cmd := newSubcommand("snapshot", "Restore snapshots of etcd or Pebbledash, and show what they contain")
	cmd.AddCommand(newSnapshotRestore(), newSnapshotStatus())
	refuseUnknownSubcommands(cmd, "use etcdctl snapshot save to take a snapshot")
	return cmd
}

// refuseUnknownSubcommands makes cmd fail if it is given an unknown subcommand.
func refuseUnknownSubcommands(cmd *cobra.Command, hint string) {
	cmd.DisableFlagsInUseLine = true
	cmd.SetFlagErrorFunc(func(given *cobra.Command, err error) error {
		err = options.Explain(given.Flags(), err)
		// Add the hint only for cmd itself. Its subcommands inherit this error handler, but the hint does not apply to
		// them.
		if given == cmd {
			err = fmt.Errorf("%w; %s", err, hint)
		}
		return usageError{err}
	})
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if len(args) == 0 || args[0] == "help" {
			return cmd.Help()
		}
		// Fail on an unknown subcommand, such as "snapshot save". cobra would exit with 0, so a script would assume
		// success.
		return usageError{fmt.Errorf("%s has no command %q; %s", cmd.CommandPath(), args[0], hint)}
	}
}

// newSubcommand returns a subcommand whose help lists its own flags instead of the server's.
func newSubcommand(use, short string) *cobra.Command {
	cmd := &cobra.Command{Use: use, Short: short, SilenceErrors: true, SilenceUsage: true}
	plain := &cobra.Command{}
	cmd.SetHelpFunc(plain.HelpFunc())
	cmd.SetUsageFunc(plain.UsageFunc())
	return cmd
}

// oneFile requires exactly one argument, a file name.
func oneFile(_ *cobra.Command, args []string) error {
	if len(args) != 1 {
		return usageError{fmt.Errorf("expected one file name, but got %d", len(args))}
	}
	return nil
}

func newSnapshotStatus() *cobra.Command {
	cmd := newSubcommand("status <filename>", "Show the hash, revision, number of keys, size and version of a snapshot")
	cmd.Args = oneFile
	format := cmd.Flags().StringP("write-out", "w", "simple", "Format of the output: fields, json, simple or table.")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		write, ok := statusFormats[*format]
		if !ok {
			return usageError{fmt.Errorf("--write-out: unknown format %q", *format)}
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
		fmt.Sprintf("%x", s.Hash), fmt.Sprint(s.Revision), fmt.Sprint(s.TotalKey), humanBytes(s.TotalSize), s.Version,
	}
}

// statusFormats are the output formats of etcdutl.
var statusFormats = map[string]func(io.Writer, snapshot.Status) error{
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
		return writeTable(w, statusHeader, [][]string{statusRow(s)})
	},
}

// writeTable draws a table with a centred header and right-aligned cells.
func writeTable(w io.Writer, header []string, rows [][]string) error {
	widths := make([]int, len(header))
	for _, row := range append([][]string{header}, rows...) {
		for i, cell := range row {
			widths[i] = max(widths[i], utf8.RuneCountInString(cell))
		}
	}
	var b strings.Builder
	rule := func(left, middle, right string) {
		b.WriteString(left)
		for i, width := range widths {
			if i > 0 {
				b.WriteString(middle)
			}
			b.WriteString(strings.Repeat("─", width+2))
		}
		b.WriteString(right + "\n")
	}
	line := func(row []string, before func(room int) int) {
		for i, cell := range row {
			room := widths[i] - utf8.RuneCountInString(cell)
			left := before(room)
			b.WriteString("│ " + strings.Repeat(" ", left) + cell + strings.Repeat(" ", room-left) + " ")
		}
		b.WriteString("│\n")
	}
	rule("┌", "┬", "┐")
	line(header, func(room int) int { return room / 2 })
	rule("├", "┼", "┤")
	for _, row := range rows {
		line(row, func(room int) int { return room })
	}
	rule("└", "┴", "┘")
	_, err := io.WriteString(w, b.String())
	return err
}

// humanBytes formats a size as etcdutl does.
func humanBytes(n int64) string { return humanize.Bytes(uint64(n)) }

// restoreFlags are the flags of "snapshot restore" and "backup restore" that describe the new
// member.
type restoreFlags struct {
	dataDir, walDir, cluster, token, peerURLs, name string
	resourceGroups, etcdPrefix                      string
	markCompacted                                   bool
	bump                                            uint64
}

func (f *restoreFlags) add(fs *pflag.FlagSet) {
	fs.StringVar(&f.dataDir, "data-dir", "", "Data directory to create. It must be missing or empty. (default ${name}.etcd)")
	fs.StringVar(&f.walDir, "wal-dir", "", "No effect: the raft log is always stored in --data-dir. If set, it must be "+
		"a path inside --data-dir.")
	fs.StringVar(&f.cluster, "initial-cluster", "default=http://localhost:2380", "Members of the new cluster, as name=url,name=url.")
	fs.StringVar(&f.token, "initial-cluster-token", "etcd-cluster", "Name of the cluster; distinguishes clusters that were started with the same URLs.")
	fs.StringVar(&f.peerURLs, "initial-advertise-peer-urls", "http://localhost:2380", "URLs at which other members reach this one.")
	fs.StringVar(&f.name, "name", "default", "Name of this member.")
	fs.Uint64Var(&f.bump, "bump-revision", 0, "Amount to add to the restored revision, so that clients never see the revision decrease.")
	fs.BoolVar(&f.markCompacted, "mark-compacted", false, "Compact the history at the new revision. Must be set together with --bump-revision.")
}

// config returns the configuration that the flags describe. The caller sets the data to restore from.
func (f *restoreFlags) config() (member.RestoreConfig, error) {
	if (f.bump > 0) != f.markCompacted {
		return member.RestoreConfig{}, usageError{errors.New("--bump-revision and --mark-compacted must be set together")}
	}
	if f.bump > math.MaxInt64/2 {
		return member.RestoreConfig{}, usageError{errors.New("--bump-revision is too large")}
	}
	if f.dataDir == "" {
		f.dataDir = f.name + ".etcd"
	}
	if f.walDir != "" {
		if below, err := filepath.Rel(f.dataDir, f.walDir); err != nil || below == ".." || strings.HasPrefix(below, "../") {
			return member.RestoreConfig{}, usageError{fmt.Errorf("--wal-dir=%s is not supported: the raft log is "+
				"always stored in --data-dir", f.walDir)}
		}
	}
	ver, _ := Version()
	return member.RestoreConfig{
		Dir: f.dataDir, Name: f.name, PeerURLs: strings.Split(f.peerURLs, ","),
		InitialCluster: f.cluster, ClusterToken: f.token, BumpRevision: int64(f.bump), Version: ver,
	}, nil
}

func newSnapshotRestore() *cobra.Command {
	cmd := newSubcommand("restore <filename>", "Create a data directory for a member of a new cluster from a snapshot")
	cmd.Long = `Creates a data directory for a member of a new cluster from a snapshot file. Use
"etcdctl snapshot save" to take the snapshot from etcd or Pebbledash. The file may
be a .zip or .gz.

The new cluster has the snapshot's keys (with their revisions), leases, users and
roles. If the cluster has several members, restore each member from the same file,
with the same --initial-cluster and --initial-cluster-token.`
	cmd.Args = oneFile
	var f restoreFlags
	var skipHash bool
	fs := cmd.Flags()
	f.add(fs)
	fs.BoolVar(&skipHash, "skip-hash-check", false, "Do not check the hash at the end of the file. Needed for a file that was copied from etcd's data directory.")
	fs.Uint64("initial-memory-map-size", 0, "No effect.")
	fs.StringVar(&f.resourceGroups, "resource-groups", route.DefaultResourceGroups, "Kubernetes resources that get their own raft group; see the server's flag. Cannot be changed later.")
	fs.StringVar(&f.etcdPrefix, "etcd-prefix", route.DefaultEtcdPrefix, "The value of kube-apiserver's --etcd-prefix. "+
		"See the same flag in \"pebbledash --help\". Cannot be changed later.")
	cmd.RunE = func(cmd *cobra.Command, args []string) error { return restore(cmd, &f, skipHash, args[0]) }
	return cmd
}

func restore(cmd *cobra.Command, f *restoreFlags, skipHash bool, path string) error {
	cfg, err := f.config()
	if err != nil {
		return err
	}
	if cfg.Routes, err = route.Parse(f.resourceGroups, f.etcdPrefix); err != nil {
		return err
	}
	plain, done, err := snapshot.Unpack(cmd.Context(), path)
	if err != nil {
		return err
	}
	defer done()
	if cfg.File, err = snapshot.Open(cmd.Context(), plain, skipHash); err != nil {
		return err
	}
	res, err := member.Restore(cmd.Context(), cfg)
	if err != nil {
		return err // The process is about to exit, so there is no need to close cfg.File.
	}
	_, err = fmt.Fprintf(cmd.OutOrStdout(),
		"restored %s to %s: member %s of cluster %s, revision %d, compacted at %d, %d versions of keys, %d leases\n",
		path, f.dataDir, member.FormatID(res.MemberID), member.FormatID(res.ClusterID),
		res.Revision, res.Compacted, res.Versions, res.Leases)
	return errors.Join(err, cfg.File.Close())
}
