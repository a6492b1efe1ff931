package server

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/testing/ports"
	"github.com/pebbledash/pebbledash/pkg/testing/server/subprocess"
)

const (
	// startTimeout bounds the time a member may take to be ready.
	startTimeout = time.Minute
	// stopTimeout bounds the time a member may take to exit after SIGTERM.
	stopTimeout = 30 * time.Second
)

// Config describes how to run a member. Only Binary and DataDir are required.
type Config struct {
	// Binary is the path of the program.
	Binary string
	// DataDir becomes --data-dir. It is created if it is missing, and is
	// neither emptied nor removed.
	DataDir string
	// LogPath is the file to which the program's output is appended. The default is DataDir + ".log".
	LogPath string
	// Name is the member's name, "default" if empty.
	Name string
	// ClientURL and PeerURL are the URLs that the member listens on and advertises. Each defaults to a free
	// loopback port without TLS.
	ClientURL, PeerURL string
	// InitialCluster becomes --initial-cluster. The default is a cluster of this member alone.
	InitialCluster string
	// Args are additional flags, such as --watch-progress-notify-interval=100ms.
	Args []string
	// Env lists additional environment variables. The member also inherits the variables in [os.Environ], except those
	// that begin with ETCD_.
	Env []string
	// OnLine is an optional callback for each line of output. If the callback blocks, the process may block too.
	OnLine func(line []byte)
	// BeforeStart is an optional callback that may change the command of each start.
	BeforeStart func(cmd *exec.Cmd) error
}

func (c *Config) complete() error {
	if c.Binary == "" || c.DataDir == "" {
		return errors.New("server: Config needs Binary and DataDir")
	}
	if c.Name == "" {
		c.Name = "default"
	}
	if c.LogPath == "" {
		c.LogPath = strings.TrimRight(c.DataDir, "/") + ".log"
	}
	addrs, err := ports.Free(2)
	if err != nil {
		return err
	}
	if c.ClientURL == "" {
		c.ClientURL = "http://" + addrs[0]
	}
	if c.PeerURL == "" {
		c.PeerURL = "http://" + addrs[1]
	}
	// etcd needs the flag. Pebbledash starts sooner without it, because it then expects no earlier cluster.
	if c.InitialCluster == "" && filepath.Base(c.Binary) != "pebbledash" {
		c.InitialCluster = c.Name + "=" + c.PeerURL
	}
	return nil
}

func (c *Config) args() []string {
	args := []string{
		"--name=" + c.Name,
		"--data-dir=" + c.DataDir,
		"--listen-client-urls=" + c.ClientURL,
		"--advertise-client-urls=" + c.ClientURL,
		"--listen-peer-urls=" + c.PeerURL,
		"--initial-advertise-peer-urls=" + c.PeerURL,
	}
	if c.InitialCluster != "" {
		args = append(args, "--initial-cluster="+c.InitialCluster)
	}
	return append(args, c.Args...)
}

func (c *Config) environ() []string {
	// Read these variables so that "go test" discards its cached results when a variable changes. The reads in TestMain
	// are not enough, because "go test" notices only reads made during a test.
	_ = os.Getenv(TargetVariable)
	_ = os.Getenv(BinaryVariable)
	var env []string
	for _, kv := range os.Environ() {
		if !strings.HasPrefix(kv, "ETCD_") {
			env = append(env, kv)
		}
	}
	return append(env, c.Env...)
}

// Server is a member and its process. The data directory and the ports stay the same across restarts.
type Server struct {
	cfg Config
	clk clock.Clock

	// mu guards the fields below. It is not held while waiting for the process.
	mu      sync.Mutex
	proc    *process
	startup time.Duration
}

// process is one run of the member's program.
type process struct {
	*subprocess.Process
	// ready is closed when the process has logged readyLine.
	ready chan struct{}
}

// New returns a member that is not running. Start it with [Server.Restart] or [Server.StartAsync] before calling any
// method that uses its process. [Server.Kill], however, may be called at any time.
func New(cfg Config) (*Server, error) {
	if err := cfg.complete(); err != nil {
		return nil, err
	}
	return &Server{cfg: cfg, clk: clock.Real{}}, nil
}

// Start starts a member and waits up to a minute until it serves clients.
func Start(ctx context.Context, cfg Config) (*Server, error) {
	s, err := New(cfg)
	if err != nil {
		return nil, err
	}
	if err := s.Restart(ctx); err != nil {
		return nil, err
	}
	return s, nil
}

// Restart starts the process, which must not be running, and returns when it serves clients.
func (s *Server) Restart(ctx context.Context) error {
	begin := s.clk.Now()
	if err := s.StartAsync(); err != nil {
		return err
	}
	if err := s.AwaitServing(ctx); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.startup = s.clk.Since(begin)
	return nil
}

// AwaitServing waits up to a minute until the current process serves clients. Otherwise it kills the process.
func (s *Server) AwaitServing(ctx context.Context) (err error) {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	p := s.current()
	select {
	case <-p.ready:
		return nil
	case <-p.Exited:
		err = errors.New(p.Cmd.ProcessState.String())
	case <-ctx.Done():
		err = errors.Join(ctx.Err(), p.Kill())
	}
	return fmt.Errorf("server: %s did not become ready: %w; end of its log:\n%s", s.cfg.Binary, err, s.LogTail())
}

// StartAsync starts the process like Restart, but does not wait. Use it if the member cannot serve until others have
// started.
func (s *Server) StartAsync() error {
	if err := s.launch(); err != nil {
		return fmt.Errorf("server: cannot start %s: %w", s.cfg.Binary, err)
	}
	return nil
}

// HasServed reports whether the current process has begun to serve clients.
func (s *Server) HasServed() bool { return isClosed(s.current().ready) }

// HasStarted reports whether the member has ever had a process.
func (s *Server) HasStarted() bool { return s.current() != nil }

// IsRunning reports whether the member has a process. It is false for nil.
func (s *Server) IsRunning() bool { return s != nil && s.HasStarted() && !isClosed(s.Exited()) }

// CheckRunning returns an error, with the end of the log, if the current process has exited.
func (s *Server) CheckRunning() error { return s.current().CheckRunning() }

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// WhileRunning returns a child of ctx that ends with the current process.
func (s *Server) WhileRunning(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	exited := s.Exited()
	go func() {
		select {
		case <-exited:
			cancel()
		case <-ctx.Done():
		}
	}()
	return ctx, cancel
}

func (s *Server) launch() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.proc != nil && !isClosed(s.proc.Exited) {
		return fmt.Errorf("process %d is still running", s.proc.Cmd.Process.Pid)
	}
	if err := os.MkdirAll(s.cfg.DataDir, 0o700); err != nil {
		return err
	}
	log := &logWatcher{ready: make(chan struct{}), onLine: s.cfg.OnLine}
	cmd := exec.Command(s.cfg.Binary, s.cfg.args()...)
	cmd.Env = s.cfg.environ()
	cmd.Stdout = log
	if s.cfg.BeforeStart != nil {
		if err := s.cfg.BeforeStart(cmd); err != nil {
			return err
		}
	}
	p, err := subprocess.Start("member "+s.cfg.Name, cmd, s.cfg.LogPath)
	if err != nil {
		return err
	}
	s.proc = &process{Process: p, ready: log.ready}
	return nil
}

func (s *Server) current() *process {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.proc
}

// Config returns the settings of the next start. The caller may change those that no other goroutine uses.
func (s *Server) Config() *Config { return &s.cfg }

// AddArgs adds flags for all later starts.
func (s *Server) AddArgs(args ...string) { s.cfg.Args = slices.Concat(s.cfg.Args, args) }

// Name is the member's name.
func (s *Server) Name() string { return s.cfg.Name }

// Endpoint is the URL that clients use.
func (s *Server) Endpoint() string { return s.cfg.ClientURL }

// PeerURL is the URL that other members use.
func (s *Server) PeerURL() string { return s.cfg.PeerURL }

// DataDir is the member's data directory.
func (s *Server) DataDir() string { return s.cfg.DataDir }

// LogPath returns the path of the file that holds the process's output.
func (s *Server) LogPath() string { return s.cfg.LogPath }

// LogTail returns the end of the log.
func (s *Server) LogTail() string { return subprocess.LogTail(s.cfg.LogPath) }

// Pid returns the ID of the latest process, which may have exited.
func (s *Server) Pid() int { return s.current().Cmd.Process.Pid }

// StartDuration is how long the latest start took, from the fork until the
// member served clients.
func (s *Server) StartDuration() time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.startup
}

// Exited returns a channel that is closed when the current process has exited. Each restart has a new channel.
func (s *Server) Exited() <-chan struct{} { return s.current().Exited }

// Signal sends the process a signal, such as SIGSTOP, and does not wait. It returns nil if the process has already
// exited.
func (s *Server) Signal(sig os.Signal) error { return s.current().Signal(sig) }

// Kill sends SIGKILL to the process, if there is one, and waits until it has exited.
func (s *Server) Kill() error {
	if p := s.current(); p != nil {
		return p.Kill()
	}
	return nil
}

// Stop sends SIGTERM and waits for the process to exit. After stopTimeout, it kills the process and returns an error.
// The returned state has an exit code for Pebbledash, but not for etcd, which is terminated by the signal.
func (s *Server) Stop() (*os.ProcessState, error) {
	p := s.current()
	err := p.Stop(stopTimeout)
	if err != nil && !errors.Is(err, subprocess.ErrNoExit) {
		return nil, err
	}
	return p.Cmd.ProcessState, err
}
