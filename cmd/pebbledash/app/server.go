package app

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"slices"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/app/options"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/telemetry"
	"github.com/pebbledash/pebbledash/gateway/migrate"
	"github.com/pebbledash/pebbledash/gateway/serving"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/member"
)

// stopGrace is how long a shutdown waits for requests. Like etcd, the process should exit within 1.5 s of SIGTERM.
const stopGrace = time.Second

// Env holds the server's dependencies, such as its configuration and listeners. [Run] closes any listeners that the
// server leaves open.
type Env struct {
	Config   *options.CompletedConfig
	Logger   *slog.Logger
	Clock    clock.Clock
	Registry *prometheus.Registry
	// ClientListeners serve clients.
	ClientListeners []Listener
	// GroupListeners serve clients at the URLs of --group-listen-client-urls.
	GroupListeners []Listener
	// MetricsListeners serve only metrics and health checks.
	MetricsListeners []Listener
	// PeerListeners serve other members.
	PeerListeners []Listener
	// OperatorListeners serve the operators' API.
	OperatorListeners []Listener
	// VerifyClient verifies the client certificate of a request to the operators' API.
	VerifyClient func(*http.Request) error
	// VerifySender is the same for the audit webhook. Its senders are named by a flag and read nothing, so a mirror does not limit them.
	VerifySender func(*http.Request) error
	// ClientCerts returns the certificates that clients use. It may be nil.
	ClientCerts func() []serving.ClientCert
	// PeerDialTLS returns the configuration for one TLS connection to another member.
	PeerDialTLS func() *tls.Config
	// certs is the source of these functions. It is nil if the caller has made the Env.
	certs *certificates

	// mirror is nil unless the member is a mirror.
	mirror *migrate.Mirror

	// starting describes the member until it serves. It may be nil.
	starting atomic.Pointer[func() startStatus]
}

func (e *Env) closeListeners() error {
	return closeAll(slices.Concat(e.ClientListeners, e.GroupListeners, e.MetricsListeners, e.OperatorListeners, e.PeerListeners))
}

// server is the interface through which Run starts and stops the gateway and its member.
type server interface {
	// Serve serves requests until an error occurs or Stop is called. After Stop, Serve returns nil. Run calls Serve
	// only once.
	Serve() error
	// Ready returns a channel that is closed once requests can be answered: the log is replayed, and there is a leader.
	Ready() <-chan struct{}
	// Stop drains requests and streams until ctx is done. It then closes the store and makes Serve return. Run calls
	// Stop once, even if Serve has failed.
	Stop(ctx context.Context) error
}

// beatInterval is the period of the timer that the server's tickers share. It is the default of --heartbeat-interval.
const beatInterval = 100 * time.Millisecond

// Run runs the server until ctx is done, and then shuts it down gracefully. See [ErrRestart].
func Run(ctx context.Context, cfg *options.CompletedConfig) error {
	r := runner{
		open:         open,
		clock:        clock.NewShared(clock.Real{}, beatInterval),
		logClock:     clock.Real{},
		stdout:       os.Stdout,
		stderr:       os.Stderr,
		routeKlog:    routeKlog,
		notifySocket: os.Getenv("NOTIFY_SOCKET"),
	}
	return r.run(ctx, cfg)
}

// runner holds Run's dependencies, so that a test can replace them.
type runner struct {
	// open opens the server. It returns early if the context is canceled.
	open           func(context.Context, *Env) (server, error)
	clock          clock.Clock
	stdout, stderr io.Writer
	// logClock measures how long callers wait while a log output is blocked.
	logClock clock.Clock
	// routeKlog, if not nil, makes libraries write to the logger that is passed to it.
	routeKlog    func(*slog.Logger)
	notifySocket string
	// resolver looks up the members of a cluster in DNS. If it is nil, the system's resolver is used.
	resolver *net.Resolver
}

func (r *runner) run(ctx context.Context, cfg *options.CompletedConfig) (err error) {
	log, err := telemetry.OpenLog(cfg.Log, r.logClock, r.stdout, r.stderr)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, log.Close()) }()
	logger := log.Logger

	if r.routeKlog != nil {
		r.routeKlog(logger)
	}

	ver, commit := Version()
	logger.Info("starting", "version", ver, "commit", commit, "name", cfg.Name, "data_dir", cfg.DataDir)
	for _, warning := range cfg.Warnings {
		logger.Warn("configuration", "warning", warning)
	}

	var mirror *migrate.Mirror
	if cfg.Mirror != nil {
		if mirror, err = openMirror(ctx, *cfg.Mirror, r.clock, logger); err != nil {
			return err
		}
		defer func() { err = errors.Join(err, mirror.Close()) }()
		if mirror.IsFrozen() {
			cfg.FreezeHistory(logger)
		}
	}
	if err := r.discover(ctx, cfg, logger); err != nil {
		return ignoreIfCanceled(ctx, logger, err)
	}
	if err := prepareDataDir(ctx, cfg, logger); err != nil {
		return ignoreIfCanceled(ctx, logger, withRemedy(err, cfg.DataDir))
	}
	certs, err := newCertificates(cfg, logger, r.clock)
	if err != nil {
		return err
	}
	if err := checkNoEtcdPeer(ctx, cfg, certs); err != nil {
		return err
	}
	env := &Env{Config: cfg, Logger: logger, Clock: r.clock, Registry: telemetry.NewRegistry()}
	env.certs = certs
	env.mirror = mirror
	certs.register(env.Registry)
	log.Register(env.Registry)
	defer func() { err = errors.Join(err, env.closeListeners()) }()
	if err := env.listen(certs); err != nil {
		return err
	}
	env.closePeerPortOfMirror()
	cli.SetPrivateUmask()
	reloads := []func(context.Context){certs.clients.Run, certs.members.Run}
	if mirror != nil {
		certs.clients.SetGate(mirror.CheckClient)
		reloads = append(reloads, mirror.RunAdmission)
	}
	stopReload := startCertReload(reloads...)
	defer stopReload()
	for _, l := range env.PeerListeners {
		logger.Info("listening for other members", "url", l.URL.String(), "address", l.Addr().String())
	}
	if folderOf(cfg).HasWork() {
		// Ask systemd for a day. A restart would begin the conversion again.
		r.notify(logger, fmt.Sprint("EXTEND_TIMEOUT_USEC=", (24*time.Hour).Microseconds()))
	}
	stopReports := r.reportStart(ctx, env)
	defer stopReports()
	srv, err := r.open(ctx, env)
	if env.replaceDamagedMirror(err) {
		return cli.ErrRestart
	}
	if errors.Is(err, member.ErrRemoved) {
		return nil // It was removed while it joined, and has logged that.
	}
	if err != nil {
		return ignoreIfCanceled(ctx, logger, fmt.Errorf("cannot start: %w", withRemedy(err, cfg.DataDir)))
	}
	return withRemedy(r.serve(ctx, env, srv, stopReports), cfg.DataDir)
}

// ignoreIfCanceled returns err, or nil if ctx was canceled during startup.
func ignoreIfCanceled(ctx context.Context, logger *slog.Logger, err error) error {
	if ctx.Err() == nil {
		return err
	}
	logger.Warn("stopped before startup was complete", "error", err)
	return nil
}

// serve runs the server until ctx is done or the server fails, and then stops the server. It calls onReady once.
func (r *runner) serve(ctx context.Context, env *Env, srv server, onReady func()) error {
	served := make(chan error, 1)
	go func() { served <- srv.Serve() }()
	ready := srv.Ready()
	var failure error
	for running := true; running; {
		select {
		case <-ready:
			ready = nil // A nil channel blocks, so this case runs only once.
			for _, l := range env.ClientListeners {
				env.Logger.Info("serving clients", "url", l.URL.String(), "address", l.Addr().String())
			}
			for _, l := range env.GroupListeners {
				env.Logger.Info("serving clients", "url", l.URL.String(), "address", l.Addr().String(), "group", l.Group)
			}
			for _, l := range env.MetricsListeners {
				env.Logger.Info("serving metrics", "url", l.URL.String(), "address", l.Addr().String())
			}
			for _, l := range env.OperatorListeners {
				env.Logger.Info("serving the operators' API", "url", l.URL.String(), "address", l.Addr().String())
			}
			env.Logger.Info("ready to serve client requests")
			r.notify(env.Logger, "READY=1")
			onReady()
		case <-ctx.Done():
			env.Logger.Info("stopping")
			running = false
		case failure = <-served:
			switch {
			case errors.Is(failure, member.ErrRemoved):
				failure = nil // a removed member exits normally
			case errors.Is(failure, migrate.ErrRestart):
				failure = cli.ErrRestart
			case errors.Is(failure, cli.ErrRestart):
				env.Logger.Warn("no longer serving clients, because the cluster returns to etcd")
			case failure == nil:
				failure = errors.New("the server stopped unexpectedly")
				fallthrough
			default:
				env.Logger.Error("serving failed; stopping", "error", failure)
			}
			served <- nil
			running = false
		}
	}
	// The service manager would kill a process that goes on to repair or to revert.
	if !errors.As(failure, new(*member.DamageError)) && !errors.Is(failure, cli.ErrRestart) && !errors.Is(failure, member.ErrReplaced) {
		r.notify(env.Logger, "STOPPING=1")
	}
	stopCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), stopGrace)
	defer cancel()
	// Put a time limit on the shutdown, so that it cannot hang. [Main] has such a limit for shutdowns caused by a
	// signal, but this shutdown may be caused by a failure.
	err := cli.WithStopTimeout(stopCtx, r.clock, cli.StopTimeout, func() error { return errors.Join(srv.Stop(stopCtx), <-served) })
	env.Logger.Info("stopped")
	if errors.Is(err, failure) {
		failure = nil // err already wraps failure.
	}
	return errors.Join(failure, err)
}
