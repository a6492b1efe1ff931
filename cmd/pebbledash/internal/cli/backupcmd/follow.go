package backupcmd

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	"github.com/spf13/cobra"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/app/options"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/connect"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/display"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/subcommand"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/telemetry"
	"github.com/pebbledash/pebbledash/gateway/backupclient"
	"github.com/pebbledash/pebbledash/gateway/dial"
	"github.com/pebbledash/pebbledash/gateway/serving/httpaccess"
	"github.com/pebbledash/pebbledash/gateway/serving/pages"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/entrance"
	"github.com/pebbledash/pebbledash/storage/backup"
)

// minFollowInterval is the minimum value of --interval, --incremental-every and --full-every.
const minFollowInterval = 10 * time.Millisecond

func newBackupFollow(environ []string) *cobra.Command {
	cmd := subcommand.New("follow", "Back up a cluster continuously, so that the repository is only seconds behind")
	cmd.Long = `Runs until it is stopped. It takes full and incremental backups on a schedule, and stores every
change between backups. It deletes old backups unless a --keep flag retains them. If all --keep
flags are 0, it deletes nothing. It retries after any failure, and keeps all its state in the
repository. It also rehearses a restore on a schedule; see "backup rehearse".

The repository records the --keep flags. If one is absent, its recorded value or its default
applies, whichever keeps more. A new repository needs --encryption-key-file, or --allow-unencrypted.

List all members in --endpoints. If authentication is enabled, only root may run this command.`
	cmd.Args = subcommand.NoArguments
	repoFlags := connect.AddRepositoryFlags(cmd, environ)
	repoFlags.AddCreationFlags()
	fs := cmd.Flags()
	var client connect.ClientFlags
	client.Add(fs)
	cfg := backupclient.FollowConfig{Clock: clock.Real{}, Retention: backup.DefaultPolicy().Retention}
	fs.DurationVar(&cfg.Interval, "interval", 2*time.Second, "Time between uploads of changes. If the cluster is lost, "+
		"you lose about one interval of writes.")
	fs.DurationVar(&cfg.IncrementalEvery, "incremental-every", time.Hour, "Interval between backups. A restore replays "+
		"at most one interval of changes.")
	fs.DurationVar(&cfg.FullEvery, "full-every", 24*time.Hour, "Time between two full backups.")
	fs.DurationVar(&cfg.MaxReuseAge, "max-reuse-age", 0, maxReuseAgeHelp+" (default 168h, or --full-every if that is longer)")
	fs.Lookup("max-reuse-age").DefValue = "" // The text names the default.
	fs.DurationVar(&cfg.RehearseEvery, "rehearse-every", 24*time.Hour, "Time between two trial restores into --scratch-dir. 0 turns them off.")
	scratch := connect.AddScratchFlag(cmd)
	addRetentionFlags(fs, &cfg.Retention, &cfg.OtherLines)
	address := fs.String("listen-metrics", "", "Address, as host:port, that serves /metrics, /livez and /readyz over HTTP.")
	cmd.RunE = func(cmd *cobra.Command, _ []string) (err error) {
		if cfg.Interval < minFollowInterval || cfg.IncrementalEvery < cfg.Interval || cfg.FullEvery < cfg.IncrementalEvery {
			return subcommand.UsageError{Err: fmt.Errorf("the intervals must satisfy %v <= --interval <= --incremental-every <= --full-every", minFollowInterval)}
		}
		if r := cfg.Retention; min(r.Last, r.Hourly, r.Daily, r.Weekly) < 0 || min(r.Within, cfg.OtherLines) < 0 {
			return subcommand.UsageError{Err: errors.New("the --keep flags must not be negative")}
		}
		if min(cfg.MaxReuseAge, cfg.RehearseEvery) < 0 {
			return subcommand.UsageError{Err: errors.New("--max-reuse-age and --rehearse-every must not be negative")}
		}
		markUnstated(fs, &cfg.Retention, &cfg.OtherLines)
		cfg.ScratchDir = *scratch
		if cfg.Repository, err = repoFlags.Config(); err != nil {
			return err
		}
		first, err := client.Config(cmd, environ)
		if err != nil {
			return err
		}
		// Reload the certificates for every connection. The password is read only once.
		cfg.Dial = func() (next dial.Config, err error) {
			next = first
			next.TLS, err = client.TLS()
			return next, err
		}
		registry := telemetry.NewRegistry()
		cfg.Registerer = registry
		stderr := cmd.ErrOrStderr()
		log, err := telemetry.OpenLog(options.LogConfig{JSON: !display.IsTerminal(stderr), Outputs: []string{"stderr"}}, cfg.Clock, nil, stderr)
		if err != nil {
			return err
		}
		defer func() { _ = log.Close() }()
		log.Register(registry)
		cfg.Logger = log.Logger
		follower := backupclient.NewFollower(cfg)
		if *address != "" {
			listener, err := new(net.ListenConfig).Listen(cmd.Context(), "tcp", *address)
			if err != nil {
				return fmt.Errorf("--listen-metrics: %w", err)
			}
			server := followerServer(follower, registry, cfg.Logger)
			defer func() { _ = server.Close() }()
			go func() { _ = server.Serve(listener) }()
		}
		if err := follower.Run(cmd.Context()); err != nil {
			return subcommand.ConfigError{Err: err}
		}
		return nil
	}
	return cmd
}

func followerServer(follower *backupclient.Follower, metrics prometheus.Gatherer, logger *slog.Logger) *http.Server {
	mux := http.NewServeMux()
	mux.Handle("GET /metrics", promhttp.HandlerFor(metrics, promhttp.HandlerOpts{MaxRequestsInFlight: 4}))
	mux.HandleFunc("GET /livez", func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "ok\n") })
	mux.HandleFunc("GET /readyz", func(w http.ResponseWriter, _ *http.Request) {
		if err := follower.CheckReady(); err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
			return
		}
		_, _ = io.WriteString(w, "ok\n")
	})
	access := httpaccess.New(httpaccess.Config{Logger: logger, Clock: clock.Real{}})
	server := pages.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if access.CheckPage(w, r) {
			mux.ServeHTTP(w, r)
		}
	}))
	server.ReadTimeout = time.Minute
	server.WriteTimeout = time.Minute
	entrance.LimitHTTP(server)
	return server
}
