package app

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/app/options"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli"
	"github.com/pebbledash/pebbledash/pkg/clock"
)

// fakeServer accepts connections and greets them.
type fakeServer struct {
	env     *Env
	ready   chan struct{}
	fail    chan error
	stopped chan struct{}
	stopErr error
}

func newFakeServer(env *Env) *fakeServer {
	return &fakeServer{env: env, ready: make(chan struct{}), fail: make(chan error, 1), stopped: make(chan struct{})}
}

func (s *fakeServer) Serve() error {
	for _, l := range slices.Concat(s.env.ClientListeners, s.env.GroupListeners, s.env.PeerListeners) {
		go func() {
			for {
				conn, err := l.Accept()
				if err != nil {
					return
				}
				// Ignore errors. The tests check for a failed handshake on the client side.
				_, _ = io.WriteString(conn, "hello")
				_ = conn.Close()
			}
		}()
	}
	select {
	case err := <-s.fail:
		return err
	case <-s.stopped:
		return nil
	}
}

func (s *fakeServer) Ready() <-chan struct{} { return s.ready }

func (s *fakeServer) Stop(ctx context.Context) error {
	// The context must have a deadline, and must not be canceled. Accept a deadline that has passed, which can
	// happen on a busy machine.
	if _, ok := ctx.Deadline(); !ok || errors.Is(ctx.Err(), context.Canceled) {
		return errors.New("the context of Stop is canceled or has no deadline")
	}
	close(s.stopped)
	return s.stopErr
}

// lockedBuffer is a buffer that is safe for concurrent reads and writes.
type lockedBuffer struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (b *lockedBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.b.Write(p)
}

func (b *lockedBuffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.b.String()
}

// runningServer is a server started by startServer.
type runningServer struct {
	server *fakeServer
	log    *lockedBuffer
	notify *net.UnixConn
	clock  *clock.Manual
	cancel func()
	done   chan error
	cfg    *options.CompletedConfig
}

// nextNotification returns the next message that the server sends to the service manager.
func (r *runningServer) nextNotification(t *testing.T) string {
	t.Helper()
	b := make([]byte, 100)
	n, err := r.notify.Read(b)
	require.NoError(t, err)
	return string(b[:n])
}

func testConfig(t *testing.T, args ...string) *options.CompletedConfig {
	t.Helper()
	var cfg *options.CompletedConfig
	run := func(_ context.Context, c *options.CompletedConfig) error { cfg = c; return nil }
	args = append([]string{
		"--data-dir=" + filepath.Join(t.TempDir(), "data"),
		"--listen-client-urls=http://127.0.0.1:0", "--advertise-client-urls=http://127.0.0.1:0",
		"--log-format=console", "--listen-metrics-urls=http://127.0.0.1:0", "--listen-peer-urls=http://127.0.0.1:0",
	}, args...)
	require.NoError(t, cli.Execute(t.Context(), run, args, nil, t.Output(), t.Output()))
	return cfg
}

func startServer(t *testing.T, cfg *options.CompletedConfig) *runningServer {
	t.Helper()
	socket := filepath.Join(t.TempDir(), "notify")
	notify, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: socket, Net: "unixgram"})
	require.NoError(t, err)
	t.Cleanup(func() { notify.Close() })

	r := &runningServer{log: &lockedBuffer{}, notify: notify, clock: clock.NewManual(time.Unix(0, 0)), done: make(chan error, 1), cfg: cfg}
	opened := make(chan *fakeServer, 1)
	rr := runner{
		logClock: stoppedClock(),
		open: func(_ context.Context, env *Env) (server, error) {
			s := newFakeServer(env)
			opened <- s
			return s, nil
		},
		clock: r.clock, stdout: r.log, stderr: r.log, notifySocket: socket,
	}
	ctx, cancel := context.WithCancel(t.Context())
	r.cancel = cancel
	go func() { r.done <- rr.run(ctx, cfg) }()
	select {
	case r.server = <-opened:
	case err := <-r.done:
		t.Fatalf("the server did not start: %v", err)
	}
	return r
}

const readyLine = "ready to serve client requests"

func TestRun(t *testing.T) {
	r := startServer(t, testConfig(t, "--max-wals=1"))
	require.NotContains(t, r.log.String(), readyLine)
	close(r.server.ready)
	require.Equal(t, "READY=1", r.nextNotification(t))
	require.Contains(t, r.log.String(), " INFO  "+readyLine+"\n")
	require.Contains(t, r.log.String(), `WARN  configuration  warning="--max-wals has no effect: `)
	require.Contains(t, r.log.String(), "WARN  found no member data: starting a new, empty store")

	address := r.server.env.ClientListeners[0].Addr().String()
	conn, err := net.Dial("tcp", address)
	require.NoError(t, err)
	greeting, err := io.ReadAll(conn)
	require.NoError(t, err)
	require.Equal(t, "hello", string(greeting))

	metrics, err := r.server.env.Registry.Gather()
	require.NoError(t, err)
	require.NotEmpty(t, metrics)

	info, err := os.Stat(r.cfg.DataDir)
	require.NoError(t, err)
	require.Equal(t, os.FileMode(0o700), info.Mode().Perm())

	r.cancel()
	require.Equal(t, "STOPPING=1", r.nextNotification(t))
	require.NoError(t, <-r.done)
	require.True(t, strings.HasSuffix(r.log.String(), " INFO  stopped\n"))
	_, err = net.Dial("tcp", address)
	require.Error(t, err, "Run leaves no listener open")
}

func TestRunStopsBeforeReady(t *testing.T) {
	r := startServer(t, testConfig(t))
	r.cancel()
	require.Equal(t, "STOPPING=1", r.nextNotification(t))
	require.NoError(t, <-r.done)
	require.NotContains(t, r.log.String(), readyLine)
}

// Stopping a server while it opens its store is not a failure.
func TestRunStopsWhileOpening(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	log := &lockedBuffer{}
	r := runner{
		logClock: stoppedClock(),
		open: func(ctx context.Context, _ *Env) (server, error) {
			cancel()
			<-ctx.Done()
			return nil, errors.New("the disk did not answer")
		},
		clock: clock.Real{}, stdout: log, stderr: log,
	}
	require.NoError(t, r.run(ctx, testConfig(t)))
	require.Contains(t, log.String(), "the disk did not answer")
}

func TestRunFails(t *testing.T) {
	r := startServer(t, testConfig(t))
	r.server.stopErr = errors.New("cannot close the store")
	r.server.fail <- errors.New("disk on fire")
	err := <-r.done
	require.ErrorContains(t, err, "disk on fire")
	require.ErrorContains(t, err, "cannot close the store")
}

// A certificate reload that hangs on the disk must not prevent the exit.
func TestStopWithHangingCertReload(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var canceled atomic.Bool
		stop := startCertReload(func(ctx context.Context) {
			<-ctx.Done()
			canceled.Store(true)
			<-t.Context().Done()
		})
		stop()
		require.True(t, canceled.Load())
	})
}

func TestRunFailsOnFullDisk(t *testing.T) {
	r := startServer(t, testConfig(t))
	full := &os.PathError{Op: "write", Path: "x", Err: syscall.ENOSPC}
	r.server.stopErr = full
	r.server.fail <- full
	require.EqualError(t, <-r.done,
		"the file system of --data-dir="+r.cfg.DataDir+" is full; enlarge it, free some space, or give up the history "+
			"(a lower --history-max-bytes, or --history=false), and restart: write x: no space left on device")
}

// The advice to check ownership is added only to permission errors that concern the data directory.
func TestPermissionErrorAdvice(t *testing.T) {
	for path, helps := range map[string]bool{"/a/data/x": true, "/a/data": true, "/a": true, "/a/data-keys": false, "/etc/key.pem": false} {
		err := fmt.Errorf("cannot start: %w", &os.PathError{Op: "open", Path: path, Err: syscall.EACCES})
		require.Equal(t, helps, strings.Contains(withRemedy(err, "/a/data").Error(), "the directory's owner"), path)
	}
}

func TestRunDoesNotStart(t *testing.T) {
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer taken.Close()
	file := filepath.Join(t.TempDir(), "file")
	require.NoError(t, os.WriteFile(file, nil, 0o600))
	crowded := t.TempDir()
	for i := range 20 {
		require.NoError(t, os.WriteFile(filepath.Join(crowded, strconv.Itoa(i)), nil, 0o600))
	}

	for _, c := range []struct {
		name string
		args []string
		want string
	}{
		{"port in use", []string{"--listen-metrics-urls=http://" + taken.Addr().String()}, "stop the process that uses this address, or choose another address"},
		{"no directory", []string{"--data-dir=" + file}, "--data-dir: cannot read data directory "},
		{"a directory of others", []string{"--data-dir=" + crowded, "--auto-tls"}, "--data-dir: " + crowded + " contains many unrelated files ("},
		{"no cluster to join", []string{"--initial-cluster-state=existing"}, "--initial-cluster names only this member"},
		{
			"URLs of others",
			[]string{"--initial-cluster=default=http://10.0.0.1:2380,a=http://10.0.0.2:2380"},
			"--initial-cluster has default=http://10.0.0.1:2380, which is missing from --initial-advertise-peer-urls=http://localhost:2380",
		},
		{"port in use by a peer", []string{"--listen-peer-urls=http://" + taken.Addr().String()}, "cannot listen on http://127.0.0.1:"},
		{
			"port in use by a group",
			[]string{"--group-listen-client-urls=pods=http://" + taken.Addr().String()},
			"cannot listen on http://127.0.0.1:",
		},
		{"no peer certificate", []string{"--peer-cert-file=/nonexistent/peer", "--peer-key-file=/nonexistent/key"}, "members: cannot load certificate /nonexistent/peer"},
		{"no certificate", []string{"--cert-file=/nonexistent/cert", "--key-file=/nonexistent/key"}, "/nonexistent/cert"},
		{"no log", []string{"--log-outputs=/nonexistent/log"}, "cannot open log"},
		{"store", nil, "cannot start: OS user "},
	} {
		t.Run(c.name, func(t *testing.T) {
			r := runner{
				logClock: stoppedClock(),
				open: func(_ context.Context, env *Env) (server, error) {
					return nil, &os.PathError{Op: "open", Path: filepath.Join(env.Config.DataDir, "LOCK"), Err: syscall.EACCES}
				},
				clock: clock.Real{}, stdout: io.Discard, stderr: io.Discard,
			}
			require.ErrorContains(t, r.run(t.Context(), testConfig(t, c.args...)), c.want)
		})
	}
	require.NoDirExists(t, filepath.Join(crowded, "fixtures"))
}

// Some --initial-cluster* values are errors for a new member. A member that already has data must accept them.
func TestRunExistingMember(t *testing.T) {
	for _, flag := range []string{"--initial-cluster-state=existing", "--initial-cluster=default=http://10.0.0.1:2380"} {
		cfg := testConfig(t, flag)
		require.Error(t, prepareDataDir(t.Context(), cfg, slog.New(slog.DiscardHandler)))
		require.NoDirExists(t, cfg.DataDir)
		require.NoError(t, os.MkdirAll(cfg.DataDir, 0o700))
		require.NoError(t, os.WriteFile(filepath.Join(cfg.DataDir, "VERSION"), nil, 0o600))
		require.NoError(t, prepareDataDir(t.Context(), cfg, slog.New(slog.DiscardHandler)))
	}
}

// A new member may be configured to join an existing cluster. prepareDataDir does not check the URLs of the
// other members.
func TestRunJoiningMember(t *testing.T) {
	cfg := testConfig(t, "--initial-cluster-state=existing",
		"--initial-cluster=default=http://10.0.0.1:2380,a=http://10.0.0.2:2380")
	require.NoError(t, prepareDataDir(t.Context(), cfg, slog.New(slog.DiscardHandler)))
	require.DirExists(t, cfg.DataDir)
}

// Every listener is opened, logged, and closed at the end.
func TestRunListeners(t *testing.T) {
	r := startServer(t, testConfig(t, "--group-listen-client-urls=pods=http://127.0.0.1:0,events=http://127.0.0.1:0"))
	env := r.server.env
	require.Len(t, env.GroupListeners, 2)
	require.Equal(t, "events", env.GroupListeners[0].Group)
	require.Equal(t, "pods", env.GroupListeners[1].Group)
	require.Len(t, env.PeerListeners, 1)
	require.NotNil(t, env.PeerDialTLS)
	require.Contains(t, r.log.String(), "listening for other members")
	close(r.server.ready)
	require.Equal(t, "READY=1", r.nextNotification(t))
	require.Contains(t, r.log.String(), "group=pods")

	all := slices.Concat(env.ClientListeners, env.GroupListeners, env.PeerListeners, env.MetricsListeners)
	require.Len(t, all, 5)
	r.cancel()
	require.NoError(t, <-r.done)
	for _, l := range all {
		_, err := net.Dial("tcp", l.Addr().String())
		require.Error(t, err, "Run leaves no listener open")
	}
}
