package cli

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/app/options"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/connect"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/subcommand"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/preflight"
	"github.com/pebbledash/pebbledash/gateway"
	"github.com/pebbledash/pebbledash/gateway/serving"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/convert"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/etcddir"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/peer"
)

func newCheck(environ []string) *cobra.Command {
	cmd := subcommand.New("check [MANIFEST | -- FLAGS OF ETCD]", "Check that a running etcd can be converted")
	cmd.Long = `Makes a dry run of the conversion: reads etcd's settings and files, reaches the members at their peer
URLs, and compares their data. It changes nothing, but needs room for a copy of etcd's database while it
runs. The exit code is 1 if a problem must be solved first.

MANIFEST is etcd's pod, such as /etc/kubernetes/manifests/etcd.yaml, or its configuration file. Without
it, the flags after "--" and the ETCD_ variables count, or else the settings of this machine's etcd. These
settings also give the defaults for the endpoint and the certificates. Run the command on each member's
machine, as root or etcd's user.`
	var client connect.ClientFlags
	client.Add(cmd.Flags())
	subcommand.AddWriteOutFlag(cmd, []string{subcommand.FormatSimple, subcommand.FormatJSON}, func(cmd *cobra.Command, args []string, format string) error {
		manifest, err := readManifest(cmd, args, environ)
		if err != nil {
			return err
		}
		isFound := len(args) == 0 && findEtcd(cmd, environ, &manifest)
		var report preflight.Report
		if cfg, err := configOf(cmd.Context(), manifest); err != nil {
			report.Addf(preflight.Problem, "flags", "Pebbledash would not start: %v", err)
		} else {
			report.Addf(preflight.OK, "flags", "Pebbledash accepts the given settings")
			if len(args) == 0 && !isFound {
				report[0].Level = preflight.Note
				report[0].Text = "no manifest was given: assuming etcd's defaults and the ETCD_ variables"
			}
			for _, warning := range cfg.Warnings {
				report.Addf(preflight.Note, "flags", "%s", warning)
			}
			report.JudgeVolumes(manifest, cfg.DataDir, cfg.WALDir)
			client.DefaultTo(cmd, cfg, manifest)
			to, err := client.Config(cmd, environ)
			if err != nil {
				return err
			}
			if survey, err := preflight.Take(cmd.Context(), to); err != nil {
				report.Addf(preflight.Problem, "etcd", "%v", err)
			} else {
				if peers, err := peerDialOf(cfg, manifest); err != nil {
					report.Addf(preflight.Problem, "peers", "cannot read the peer certificates: %v", err)
				} else {
					report.AskPeers(cmd.Context(), &survey, peers)
				}
				settings := settingsOf(cfg, manifest)
				timing := report.DryRun(cmd.Context(), survey, settings, to)
				report.Judge(survey, settings)
				report.EstimatePause(survey, settings, timing)
			}
		}
		return printFindings(cmd.OutOrStdout(), report, format)
	})
	return cmd
}

func readManifest(cmd *cobra.Command, args, environ []string) (m preflight.Manifest, err error) {
	switch {
	case len(args) == 0 || cmd.ArgsLenAtDash() == 0:
		return preflight.Manifest{Args: args, Environ: environ}, nil
	case len(args) > 1:
		return m, subcommand.UsageError{Err: errors.New("pebbledash check expects either one manifest, or etcd's flags after \"--\"")}
	case args[0] == "perf" || args[0] == "datascale":
		return m, subcommand.UsageError{Err: fmt.Errorf("that is an etcdctl command: run etcdctl check %s", args[0])}
	}
	content, err := os.ReadFile(args[0])
	if err != nil {
		return m, err
	}
	if m, err = preflight.ParseManifest(args[0], content); err != nil {
		return m, fmt.Errorf("%s: %w; you can give etcd's flags after \"--\" instead", args[0], err)
	}
	return m, nil
}

// findEtcd sets manifest to that of this machine's etcd, unless there is none, or flags or variables describe another one.
func findEtcd(cmd *cobra.Command, environ []string, manifest *preflight.Manifest) (isFound bool) {
	named, _ := subcommand.LookupEnv(environ, connect.ClientEnv+"ENDPOINTS")
	hasSettings := slices.ContainsFunc(environ, func(e string) bool { return strings.HasPrefix(e, etcdEnv) })
	// The manifest's certificates must not reach an endpoint that the user has named.
	if hasSettings || cmd.ArgsLenAtDash() == 0 || named != "" || cmd.Flags().Changed("endpoints") {
		return false
	}
	m, err := connect.LocalMember(cmd)
	if err != nil {
		fmt.Fprintf(cmd.ErrOrStderr(), "warning: %v; name etcd's manifest\n", err)
	}
	if m == nil || m.Kind != connect.KindEtcd {
		return false
	}
	fmt.Fprintln(cmd.ErrOrStderr(), "note: checking", m)
	*manifest = m.Manifest
	return true
}

// configOf returns the configuration that the server would run with.
func configOf(ctx context.Context, m preflight.Manifest) (cfg *options.CompletedConfig, err error) {
	root := NewCommand(func(_ context.Context, c *options.CompletedConfig) error {
		cfg = c
		return nil
	}, m.Environ)
	root.ResetCommands() // The arguments must not run a subcommand.
	root.SetOut(io.Discard)
	root.SetErr(io.Discard)
	root.SetArgs(options.DoubleDash(root.Flags(), m.Args))
	if err := root.ExecuteContext(ctx); err != nil || cfg == nil {
		return nil, cmp.Or(err, errors.New("the flags start no server"))
	}
	return cfg, nil
}

// peerDialOf returns how the member would connect to the others. TLS is nil if this machine has no certificates for that.
func peerDialOf(c *options.CompletedConfig, m preflight.Manifest) (peer.DialConfig, error) {
	cfg := peer.DialConfig{Timeout: time.Second + max(c.ElectionTimeout, time.Second)}
	files := c.PeerTLS
	for _, path := range []*string{&files.CertFile, &files.KeyFile, &files.DialCertFile, &files.DialKeyFile, &files.TrustedCAFile, &files.CRLFile} {
		*path = m.HostPath(*path)
	}
	if files.CertFile == "" && !c.PeerAutoTLS {
		return cfg, nil
	}
	certs, err := serving.NewTLS(files, slog.New(slog.DiscardHandler), clock.Real{})
	if err == nil {
		cfg.TLS = certs.ClientConfig
	}
	return cfg, err
}

func settingsOf(c *options.CompletedConfig, m preflight.Manifest) preflight.Settings {
	s := preflight.Settings{Routes: c.Routes, HasPrefixFlag: c.HasPrefixFlag(), QuotaBytes: cmp.Or(c.QuotaBytes, gateway.DefaultQuotaBytes), FreeBytes: -1}
	s.ElectionTimeout = c.ElectionTimeout
	s.NumClientURLs = len(c.ListenClientURLs)
	s.IsPod = m.IsPod()
	s.PeerURLs = options.Strings(c.AdvertisePeerURLs)
	if wal := m.HostPath(cmp.Or(c.WALDir, filepath.Join(c.DataDir, member.FolderName, etcddir.WALName))); wal != "" {
		s.Folder = convert.Folder{DataDir: m.HostPath(c.DataDir), WALDir: wal}
	}
	if s.QuotaBytes < 0 {
		s.QuotaBytes = math.MaxInt64
	}
	if left, _, known, err := engine.SpaceLeft(engine.OSFS(), m.HostPath(c.DataDir)); err == nil && known {
		s.FreeBytes = int64(left)
	}
	return s
}

func printFindings(out io.Writer, report preflight.Report, format string) (err error) {
	if format == subcommand.FormatJSON {
		err = json.NewEncoder(out).Encode(report)
	} else {
		for _, f := range report {
			_, printErr := fmt.Fprintf(out, "%-8s %-11s %s\n", f.Level, f.Topic, f.Text)
			err = cmp.Or(err, printErr)
		}
	}
	if slices.ContainsFunc(report, func(f preflight.Finding) bool { return f.Level == preflight.Problem }) {
		return errors.New("solve the problems above before you convert the cluster")
	}
	return err
}
