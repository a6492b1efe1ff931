//go:build linux

package process

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials/insecure"
)

const (
	// startTimeout limits the wait for the first response. etcd can take almost a minute to restart with a large store.
	startTimeout = 10 * time.Minute
	// stopTimeout limits the wait for the exit after SIGTERM.
	stopTimeout = 30 * time.Second
)

// Server is a running server.
type Server struct {
	// Address is the host:port on which the server accepts clients.
	Address string
	// StartupTime is the time from the start of the process until it answered its first linearizable read.
	StartupTime time.Duration

	binary string
	member memberConfig
	args   []string

	cmd    *exec.Cmd
	dir    string
	exited chan struct{}
	killed bool // set by Kill, until the server is started again
}

// memberConfig holds a member's name, its addresses, and its --initial-cluster.
type memberConfig struct{ name, client, peer, initial string }

// Start starts the server, and returns once the server responds. The server keeps any data from earlier runs, and
// appends its output to s.dir/log.
func (s *Server) Start(ctx context.Context) error {
	log, err := os.OpenFile(s.log(), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()
	cmd := exec.Command(s.binary, append(arguments(s.binary, s.dir, s.member), s.args...)...)
	cmd.Dir = s.dir
	cmd.Env = Environ()
	cmd.Stdout, cmd.Stderr = log, log
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	s.cmd, s.killed = cmd, false
	begin := time.Now()
	if s.exited, err = Launch(cmd); err != nil {
		return err
	}
	if err := s.waitReady(ctx); err != nil {
		err = fmt.Errorf("%s does not respond: %w; last log lines:\n%s", s.binary, err, LogTail(s.log()))
		return errors.Join(err, s.Kill())
	}
	s.StartupTime = time.Since(begin)
	return nil
}

func (s *Server) log() string { return filepath.Join(s.dir, "log") }

// IsKine reports whether the program's name begins with "kine". kine has different flags than etcd, and supports only
// some requests.
func IsKine(binary string) bool { return strings.HasPrefix(filepath.Base(binary), "kine") }

// IsEtcd reports whether the program's name begins with "etcd".
func IsEtcd(binary string) bool { return strings.HasPrefix(filepath.Base(binary), "etcd") }

// arguments returns the flags for a program's addresses and data directory.
func arguments(binary, dir string, member memberConfig) []string {
	data := filepath.Join(dir, "data")
	if IsKine(binary) {
		// _sync=FULL makes kine as durable as etcd and Pebbledash. By default kine does not sync each commit.
		return []string{
			"--listen-address=" + member.client, "--metrics-bind-address=0",
			"--endpoint=sqlite://" + filepath.Join(data, "state.db") +
				"?_journal=WAL&cache=shared&_busy_timeout=30000&_txlock=immediate&_sync=FULL",
		}
	}
	client, peer := "http://"+member.client, "http://"+member.peer
	return []string{
		"--name=" + member.name, "--data-dir=" + data,
		"--listen-client-urls=" + client, "--advertise-client-urls=" + client,
		"--listen-peer-urls=" + peer, "--initial-advertise-peer-urls=" + peer, "--initial-cluster=" + member.initial,
	}
}

// Environ returns this process's environment without the ETCD_ variables. Both etcd and Pebbledash would read those as
// settings.
func Environ() []string {
	return slices.DeleteFunc(os.Environ(), func(kv string) bool { return strings.HasPrefix(kv, "ETCD_") })
}

// Launch starts a process, and returns a channel that is closed when the process exits. If the process cannot be
// started, Launch returns an error and closes the channel.
func Launch(cmd *exec.Cmd) (exited chan struct{}, err error) {
	exited = make(chan struct{})
	started := make(chan error)
	go func() {
		// Keep this thread alive. With Pdeathsig, the kernel kills the child process as soon as this thread exits.
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		err := cmd.Start()
		started <- err
		if err == nil {
			_ = cmd.Wait() // The result is in cmd.ProcessState.
		}
		close(exited)
	}()
	return exited, <-started
}

func (s *Server) waitReady(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	go func() {
		select {
		case <-s.exited:
			cancel()
		case <-ctx.Done():
		}
	}()
	conn, err := Dial(s.Address)
	if err != nil {
		return err
	}
	_, err = pb.NewKVClient(conn).Range(ctx, &pb.RangeRequest{Key: []byte("/")}, grpc.WaitForReady(true))
	return errors.Join(err, conn.Close())
}

// Dial opens a connection with a short reconnect backoff, so that it notices a starting server quickly.
func Dial(address string) (*grpc.ClientConn, error) {
	return grpc.NewClient("passthrough:///"+address,
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDisableRetry(),
		// Accept messages of any size, as etcd's client does. A slow watcher gets all missed events in one message.
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(math.MaxInt32)),
		grpc.WithConnectParams(grpc.ConnectParams{
			Backoff:           backoff.Config{BaseDelay: 5 * time.Millisecond, Multiplier: 1, MaxDelay: 5 * time.Millisecond},
			MinConnectTimeout: time.Second,
		}))
}

// DialMany opens n connections, and distributes them round-robin over the addresses.
func DialMany(n int, addresses ...string) ([]*grpc.ClientConn, error) {
	var conns []*grpc.ClientConn
	for i := range n {
		conn, err := Dial(addresses[i%len(addresses)])
		if err != nil {
			CloseAll(conns)
			return nil, err
		}
		conns = append(conns, conn)
	}
	return conns, nil
}

// CloseAll closes the connections.
func CloseAll(conns []*grpc.ClientConn) {
	for _, conn := range conns {
		_ = conn.Close() // An error is harmless, because all calls have finished.
	}
}

// maxTailBytes is the maximum number of bytes that LogTail returns from a log file.
const maxTailBytes = 2 << 10

// LogTail returns the end of a log file, or the error text if the file cannot be read.
func LogTail(name string) string {
	log, err := os.ReadFile(name)
	if err != nil {
		return err.Error()
	}
	return string(log[max(0, len(log)-maxTailBytes):])
}

// Stop sends SIGTERM and waits for the server to exit.
func (s *Server) Stop() error {
	if s.killed {
		return nil
	}
	if err := s.cmd.Process.Signal(syscall.SIGTERM); err != nil {
		return fmt.Errorf("the server exited unexpectedly: %w; last log lines:\n%s", err, LogTail(s.log()))
	}
	select {
	case <-s.exited:
		return nil
	case <-time.After(stopTimeout):
		return errors.Join(fmt.Errorf("process %d did not exit within %v of SIGTERM",
			s.cmd.Process.Pid, stopTimeout), s.Kill())
	}
}

// Kill kills the server and waits for it to exit. A later Stop does nothing.
func (s *Server) Kill() error {
	s.killed = true
	err := s.cmd.Process.Kill()
	if errors.Is(err, os.ErrProcessDone) {
		err = nil
	}
	<-s.exited
	return err
}
