//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/pebbledash/pebbledash/benchmarks/openloop"
	"github.com/pebbledash/pebbledash/benchmarks/process"
	"github.com/pebbledash/pebbledash/pkg/testing/ports"
	"github.com/pebbledash/pebbledash/pkg/testing/server/subprocess"
)

var (
	failedPuts = &metric{"failed %"}
	proxySheet = sheet{
		"proxies", "puts beside clients that have stopped reading", "proxy, unread", []*metric{p50, p99, failedPuts, memory},
	}
)

const (
	// unreadKey is the key for the gets and watches whose responses the client never reads.
	unreadKey = "/unread"
	// unreadVersions is the number of 1 MiB versions of unreadKey. Their total size exceeds the buffers of every proxy.
	unreadVersions = 12
	// callsPerConn is the number of calls on one connection. It is below the stream limit of every proxy.
	callsPerConn    = 50
	proxyPutTimeout = 2 * time.Second
	proxyRate       = 200
)

// proxy is a program in front of the server. Its args and config may contain these placeholders:
//
//	FRONT  the proxy's address
//	BACK   the server's address
//	DIR    the proxy's directory
//	FILE   the proxy's configuration file
type proxy struct{ name, args, config string }

// noProxy names the case without a proxy, in which all clients share one connection to the server.
const noProxy = "none"

var proxies = []proxy{
	{name: noProxy},
	{"nginx", "-p DIR -e stderr -c FILE", `daemon off; master_process off; pid DIR/pid;
events { worker_connections 4096; }
http {
  access_log off; client_max_body_size 0; keepalive_requests 1000000;
  client_body_temp_path DIR; proxy_temp_path DIR; fastcgi_temp_path DIR; uwsgi_temp_path DIR; scgi_temp_path DIR;
  upstream store { server BACK; keepalive 16; }
  server { listen FRONT http2; location / { grpc_pass grpc://store; } }
}
`},
	{"haproxy", "-db -f FILE", `global
  maxconn 1000
listen store
  mode http
  timeout connect 5s
  timeout client 60s
  timeout server 60s
  http-reuse always
  bind FRONT proto h2
  server member BACK proto h2
`},
	{
		"traefik",
		"--global.checkNewVersion=false --global.sendAnonymousUsage=false --entryPoints.front.address=FRONT --providers.file.filename=FILE",
		`http:
  routers: {store: {rule: 'PathPrefix("/")', service: store}}
  services: {store: {loadBalancer: {servers: [{url: "h2c://BACK"}]}}}
`,
	},
}

// unreadCalls is a benchmark case: a number of identical gRPC calls whose responses the client never reads.
type unreadCalls struct {
	name, method string
	calls        int
	request      any
}

// runProxies measures put requests that pass through each installed proxy. Meanwhile, the client makes other calls and
// never reads their responses.
func runProxies(ctx context.Context, t *turn) error {
	watch := &pb.WatchCreateRequest{Key: []byte(unreadKey), StartRevision: 1}
	for _, p := range proxies {
		if _, err := exec.LookPath(p.name); err != nil && p.name != noProxy {
			fmt.Fprintf(t.progress, "left out: %v\n", err)
			continue
		}
		for _, u := range []unreadCalls{
			{name: "nothing"},
			{"100 watches", pb.Watch_Watch_FullMethodName, 100, &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: watch}}},
			{"500 gets", pb.KV_Range_FullMethodName, 500, &pb.RangeRequest{Key: []byte(unreadKey)}},
		} {
			if err := t.measureProxy(ctx, p, u); err != nil {
				return fmt.Errorf("benchmark failed (proxy: %s, scenario: %s): %w", p.name, u.name, err)
			}
		}
	}
	return nil
}

// measureProxy starts a server, and measures puts that reach it through the proxy p. Meanwhile the client also calls
// the gRPC method u.method, and never reads the responses to those calls.
func (t *turn) measureProxy(ctx context.Context, p proxy, u unreadCalls) (err error) {
	server, stop, err := t.start(ctx)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, stop()) }()
	ctx, cancel := context.WithCancel(ctx) // cancel stops the proxy and closes the connections
	defer cancel()
	address, err := p.start(ctx, t.dir, server[0].Address)
	if err != nil {
		return err
	}
	conn, err := dialNarrow(ctx, address)
	if err != nil {
		return err
	}
	kv := pb.NewKVClient(conn)
	for range unreadVersions {
		if _, err := kv.Put(ctx, &pb.PutRequest{Key: []byte(unreadKey), Value: make([]byte, 1<<20)}); err != nil {
			return err
		}
	}
	for i := range u.calls {
		if i%callsPerConn == 0 && p.name != noProxy {
			if conn, err = dialNarrow(ctx, address); err != nil {
				return err
			}
		}
		s, err := conn.NewStream(ctx, &grpc.StreamDesc{ClientStreams: u.method == pb.Watch_Watch_FullMethodName}, u.method)
		if err != nil {
			return err
		}
		if err := s.SendMsg(u.request); err != nil {
			return err
		}
	}
	one := t.measurePutsWithTimeout(ctx, kv)
	peak, err := server.PeakBytes()
	one[memory] = mib(peak)
	t.add(proxySheet, p.name+", "+u.name, one)
	return errors.Join(err, ctx.Err())
}

// measurePutsWithTimeout sends puts at a fixed rate after the warm-up. A failed put counts as having taken
// proxyPutTimeout.
func (t *turn) measurePutsWithTimeout(ctx context.Context, kv pb.KVClient) sample {
	begin := time.Now().Add(t.warmup)
	end := begin.Add(t.measure)
	times := openloop.NewRecorder(begin, end)
	var failed atomic.Int64
	openloop.Run(ctx, proxyRate, 1, begin, end, func(i int, due time.Time) {
		ctx, cancel := context.WithDeadline(ctx, due.Add(proxyPutTimeout))
		defer cancel()
		if _, err := kv.Put(ctx, &pb.PutRequest{Key: storeKey(i, false), Value: make([]byte, 1<<10)}); err != nil {
			failed.Add(1)
			times.Record(due, proxyPutTimeout)
			return
		}
		times.Done(due)
	})
	all := times.Latencies()
	return sample{p50: milliseconds(all, 0.5), p99: milliseconds(all, 0.99), failedPuts: 100 * float64(failed.Load()) / float64(len(all))}
}

// start runs the proxy until ctx is done. It returns the proxy's address once a call through it succeeds.
func (p proxy) start(ctx context.Context, dir, backend string) (string, error) {
	if p.name == noProxy {
		return backend, nil
	}
	freeAddresses, err := ports.Free(1)
	if err != nil {
		return "", err
	}
	file := filepath.Join(dir, "proxy.yml") // Only Traefik requires the .yml suffix.
	fill := strings.NewReplacer("FRONT", freeAddresses[0], "BACK", backend, "DIR", dir, "FILE", file).Replace
	if err := os.WriteFile(file, []byte(fill(p.config)), 0o600); err != nil {
		return "", err
	}
	cmd := exec.CommandContext(ctx, p.name, strings.Fields(fill(p.args))...)
	cmd.Stderr, cmd.SysProcAttr = os.Stderr, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if _, err := subprocess.Launch(cmd); err != nil {
		return "", err
	}
	conn, err := process.Dial(freeAddresses[0])
	if err != nil {
		return "", err
	}
	defer conn.Close()
	startCtx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	for {
		_, err := pb.NewKVClient(conn).Range(startCtx, &pb.RangeRequest{Key: []byte(unreadKey)})
		if err == nil || openloop.Sleep(startCtx, 50*time.Millisecond) != nil {
			return freeAddresses[0], err
		}
	}
}

// dialNarrow opens a connection with a stream window of 64 KiB. The connection is closed when ctx is done.
func dialNarrow(ctx context.Context, address string) (*grpc.ClientConn, error) {
	conn, err := grpc.NewClient(address, grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithStaticStreamWindowSize(64<<10), grpc.WithStaticConnWindowSize(4<<20))
	if err == nil {
		context.AfterFunc(ctx, func() { _ = conn.Close() })
	}
	return conn, err
}
