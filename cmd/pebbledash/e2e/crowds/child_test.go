//go:build linux

package crowds

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"net"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/pebbledash/pebbledash/benchmarks/rows"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/testing/server/subprocess"
)

const (
	// childVariable holds the task of a child process, as JSON.
	childVariable = "PEBBLEDASH_CROWDS_CHILD"
	// childStopTimeout bounds the time that a child needs to finish its calls and to write its result.
	childStopTimeout = 2 * time.Minute

	bystanderName = "bystander"
	crowdsName    = "crowds"
)

// wall is the real clock.
var wall clock.Real

// sleep waits for a duration. It returns false if ctx has ended.
func sleep(ctx context.Context, duration time.Duration) bool {
	return clock.Sleep(ctx, wall, duration) == nil
}

// A task tells a process about the cluster of a draw.
type task struct {
	// Name is bystanderName, crowdsName, or the name of the one crowd that the process runs.
	Name      string
	Seed      uint64
	Endpoints []string
	// Folder holds the certificates, the logs and the results.
	Folder string
	// StoredFrom holds, for each crowd, the first revision that its watchers have missed.
	StoredFrom []int64
	// Store and OperatorsURLs are set if the crowds send rows.
	Store         rows.Store
	OperatorsURLs []string
}

func (t task) draw() *draw { return drawOf(t.Seed, t.Store.Scale > 0) }

func (t task) resultPath() string { return filepath.Join(t.Folder, t.Name+".json") }

// A child is a process that works until it gets SIGTERM, and then writes its result to a file.
type child struct {
	*subprocess.Process
	task task
}

// firstOutput closes a channel at the first write.
type firstOutput struct {
	once sync.Once
	seen chan struct{}
}

func (f *firstOutput) Write(p []byte) (int, error) {
	f.once.Do(func() { close(f.seen) })
	return len(p), nil
}

// startChild starts a child, and waits until it prints that it is ready. The caller must kill it.
func startChild(ctx context.Context, t task) (*child, error) {
	text, err := json.Marshal(t)
	if err != nil {
		return nil, err
	}
	output := &firstOutput{seen: make(chan struct{})}
	cmd := exec.Command("/proc/self/exe")
	cmd.Env = append(os.Environ(), childVariable+"="+string(text))
	cmd.Stdout = output
	// Ctrl-C reaches only the parent, which stops everything in order.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	p, err := subprocess.Start("the process of the "+t.Name, cmd, filepath.Join(t.Folder, t.Name+".log"))
	if err != nil {
		return nil, err
	}
	select {
	case <-output.seen:
		return &child{Process: p, task: t}, nil
	case <-p.Exited:
		return nil, p.CheckRunning()
	case <-ctx.Done():
		return nil, errors.Join(context.Cause(ctx), p.Kill())
	}
}

// finish stops the child, and reads its result.
func (c *child) finish(result any) error {
	if err := c.CheckRunning(); err != nil {
		return err
	}
	if err := c.Stop(childStopTimeout); err != nil {
		return err
	}
	text, err := os.ReadFile(c.task.resultPath())
	if err != nil {
		return err
	}
	return json.Unmarshal(text, result)
}

// runChild is the main function of a child process.
func runChild(text string) error {
	var t task
	if err := json.Unmarshal([]byte(text), &t); err != nil {
		return err
	}
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	onReady := func() { fmt.Fprintln(os.Stdout, "ready") }
	var result any
	var err error
	if t.Name == bystanderName {
		result, err = runBystander(ctx, t, onReady)
	} else {
		result, err = runCrowds(ctx, t, onReady)
	}
	if err != nil {
		return err
	}
	encoded, err := json.MarshalIndent(result, "", " ")
	if err != nil {
		return err
	}
	return os.WriteFile(t.resultPath(), encoded, 0o600)
}

// An identity is a client as the members see it.
type identity struct {
	dialer net.Dialer
	// tls is nil without TLS.
	tls *tls.Config
}

// The last bytes of the loopback addresses from which clients connect. The members use 127.0.0.1.
const (
	operatorHost = iota + 2
	bystanderHost
	firstCrowdHost
)

// identity returns the client with the certificate of the given name, and the address 127.0.0.host.
func (t task) identity(name string, host int) (*identity, error) {
	id := &identity{dialer: net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, byte(host))}}}
	if !strings.HasPrefix(t.Endpoints[0], "https:") {
		return id, nil
	}
	pair, err := tls.LoadX509KeyPair(filepath.Join(t.Folder, name+".crt"), filepath.Join(t.Folder, name+".key"))
	if err != nil {
		return nil, err
	}
	authority, err := os.ReadFile(filepath.Join(t.Folder, "ca.crt"))
	if err != nil {
		return nil, err
	}
	id.tls = &tls.Config{MinVersion: tls.VersionTLS12, RootCAs: x509.NewCertPool(), Certificates: []tls.Certificate{pair}}
	id.tls.RootCAs.AppendCertsFromPEM(authority)
	return id, nil
}

func (id *identity) dial(ctx context.Context, address string) (net.Conn, error) {
	return id.dialer.DialContext(ctx, "tcp", address)
}

// connect returns a gRPC connection that repeats no request by itself.
func (id *identity) connect(endpoint string) (*grpc.ClientConn, error) {
	security := insecure.NewCredentials()
	if id.tls != nil {
		security = credentials.NewTLS(id.tls)
	}
	return grpc.NewClient("passthrough:///"+addressOf(endpoint), grpc.WithTransportCredentials(security),
		grpc.WithContextDialer(id.dial), grpc.WithDefaultCallOptions(grpc.WaitForReady(true), grpc.MaxCallRecvMsgSize(math.MaxInt32)))
}

func addressOf(endpoint string) string {
	_, address, _ := strings.Cut(endpoint, "://")
	return address
}
