//go:build linux

package process

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"math"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/pebbledash/pebbledash/pkg/testing/cgroup"
	"github.com/pebbledash/pebbledash/pkg/testing/ports"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// startTimeout limits the wait for the first response. etcd can take almost a minute to restart with a large store.
const startTimeout = 10 * time.Minute

// Server is a running server.
type Server struct {
	// Address is the host:port on which the server accepts clients.
	Address string
	// OperatorsURL is empty without Options.HasConsole.
	OperatorsURL string
	// StartupTime is the time from the start of the process until it answered its first linearizable read.
	StartupTime time.Duration

	isLearner bool
	isMirror  bool
	member    *server.Server
	options   Options

	cmd    *exec.Cmd
	dir    string
	limit  *cgroup.MemoryLimit // nil without a limit of memory
	killed bool                // set by Kill, until the server is started again
}

// newServer returns a server that has not started. Its data and its log are in dir.
func newServer(binary, name, dir string, o Options) (*Server, error) {
	addrs, err := ports.Free(3)
	if err != nil {
		return nil, err
	}
	s := &Server{Address: addrs[0], options: o, dir: dir}
	if o.HasConsole {
		s.OperatorsURL = url(o.TLS, addrs[2])
		o.Args = slices.Concat(o.Args, []string{"--listen-operators-urls=" + s.OperatorsURL, "--console"})
	}
	s.member, err = server.New(server.Config{
		Binary: binary, Name: name, DataDir: filepath.Join(dir, "data"), LogPath: filepath.Join(dir, "log"),
		ClientURL: url(o.TLS, addrs[0]), PeerURL: url(o.TLS, addrs[1]), Args: o.Args, BeforeStart: s.prepare,
	})
	return s, err
}

func (s *Server) prepare(cmd *exec.Cmd) error {
	s.cmd = cmd
	cmd.Dir = s.dir
	// Let the server write its log to the file. A pipe would make it wait for this busy process.
	cmd.Stdout = nil
	if s.isMirror {
		cmd.Args = slices.Insert(cmd.Args, 1, "mirror")
	}
	if s.options.MemoryBytes > 0 {
		return s.limitMemory(cmd)
	}
	return nil
}

// limitMemory makes cmd run in a new control group.
func (s *Server) limitMemory(cmd *exec.Cmd) (err error) {
	if s.limit, err = cgroup.NewMemoryLimit("benchmarks-", s.options.MemoryBytes); err != nil {
		return err
	}
	program := cmd.Path
	if cmd.Path, err = filepath.Abs(filepath.Join(s.dir, "limited")); err != nil {
		return err
	}
	return s.limit.WriteScript(cmd.Path, program)
}

// removeLimit removes the control group of a server that has exited.
func (s *Server) removeLimit() { _ = s.limit.Remove() }

// Start starts the server, and returns once the server responds. The server keeps any data from earlier runs, and
// appends its output to s.dir/log.
func (s *Server) Start(ctx context.Context) error {
	begin := time.Now()
	if err := s.member.StartAsync(); err != nil {
		return err
	}
	s.killed = false
	if err := s.waitReady(ctx); err != nil {
		err = fmt.Errorf("%s does not respond: %w; last log lines:\n%s", s.member.Config().Binary, err, s.member.LogTail())
		return errors.Join(err, s.Kill())
	}
	s.StartupTime = time.Since(begin)
	return nil
}

// Pid returns the ID of the server's process.
func (s *Server) Pid() int { return s.cmd.Process.Pid }

// CheckRunning returns an error, with the end of the log, if the server has exited.
func (s *Server) CheckRunning() error { return s.member.CheckRunning() }

// IsEtcd reports whether the program's name begins with "etcd".
func IsEtcd(binary string) bool { return strings.HasPrefix(filepath.Base(binary), "etcd") }

// Environ returns this process's environment without the ETCD_ variables. Both etcd and Pebbledash would read those as
// settings.
func Environ() []string {
	return slices.DeleteFunc(os.Environ(), func(kv string) bool { return strings.HasPrefix(kv, "ETCD_") })
}

func (s *Server) waitReady(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	ctx, stopWaiting := s.member.WhileRunning(ctx)
	defer stopWaiting()
	conn, err := s.Dial()
	if err != nil {
		return err
	}
	if s.isMirror {
		// A mirror refuses reads until its first copy is complete.
		_, err = pb.NewMaintenanceClient(conn).Status(ctx, &pb.StatusRequest{}, grpc.WaitForReady(true))
	} else {
		_, err = pb.NewKVClient(conn).Range(ctx, &pb.RangeRequest{Key: []byte("/"), Serializable: s.isLearner}, grpc.WaitForReady(true))
	}
	return errors.Join(err, conn.Close())
}

// Dial opens a connection with a short reconnect backoff, so that it notices a starting server quickly.
func Dial(address string) (*grpc.ClientConn, error) { return dial(address, insecure.NewCredentials()) }

// Dial is like the function Dial, but uses TLS if the server does.
func (s *Server) Dial() (*grpc.ClientConn, error) {
	if !s.options.TLS {
		return Dial(s.Address)
	}
	return DialTLS(s.Address, s.options.clientTLS)
}

// DialTLS is like the function Dial, but uses TLS.
func DialTLS(address string, config *tls.Config) (*grpc.ClientConn, error) {
	return dial(address, credentials.NewTLS(config))
}

// Get returns one of the server's HTTP pages.
func (s *Server) Get(ctx context.Context, path string) ([]byte, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, s.member.Endpoint()+path, http.NoBody)
	if err != nil {
		return nil, err
	}
	resp, err := (&http.Transport{TLSClientConfig: s.options.clientTLS, DisableKeepAlives: true, DisableCompression: true}).RoundTrip(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("%s: %s", req.URL, resp.Status)
	}
	return io.ReadAll(resp.Body)
}

func dial(address string, creds credentials.TransportCredentials) (*grpc.ClientConn, error) {
	return grpc.NewClient("passthrough:///"+address,
		grpc.WithTransportCredentials(creds),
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

// Stop sends SIGTERM and waits for the server to exit.
func (s *Server) Stop() error {
	if s.killed {
		return nil
	}
	defer s.removeLimit()
	if err := s.CheckRunning(); err != nil {
		return err
	}
	_, err := s.member.Stop()
	return err
}

// Kill kills the server and waits for it to exit. A later Stop does nothing.
func (s *Server) Kill() error {
	defer s.removeLimit()
	s.killed = true
	return s.member.Kill()
}
