package gateway

import (
	"cmp"
	"context"
	"hash/maphash"
	"math/bits"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/tap"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/gateway/internal/memory"
	"github.com/pebbledash/pebbledash/gateway/internal/rpcerr"
)

// grpc-go tells neither the size nor the key of a request before it has all of it. So a write takes these steps:
//
//  1. Its header arrives. It counts as a stream's window, which the client may fill unasked. The connections
//     share the memory for that fairly.
//  2. It waits for its connection's turn, and for memory. It is expected to be as large as the connection's last one.
//  3. It is received. From then on it counts with its real size, like any other.

const (
	// minStreamWindow is the least window that grpc-go allows. It widens the window for a message that is being received.
	minStreamWindow = 64 << 10
	// maxReceivers is the number of writes that a connection receives at a time.
	maxReceivers = 4
	// numSizeHints is the number of connections whose last sizes are told apart.
	numSizeHints = 4096
	// receiveTimeout is how long a write may take to arrive while others wait for memory.
	receiveTimeout = 5 * time.Second
)

// grpcGoServer is a grpc-go server that counts writes before they are received.
type grpcGoServer struct {
	*grpc.Server
	base *serviceBase
	// windows is the memory of the first step.
	windows *memory.Budget
	// lastBytes holds the size of the last write of a connection, by its hash, or 0.
	lastBytes [numSizeHints]atomic.Int64

	mu sync.Mutex // guards the fields below, and each upload.window. The lock of windows is taken under it
	// conns holds the connections that have uploads.
	conns map[*peer.Peer]*uploadConn
}

type uploadConn struct {
	receivers  chan struct{}
	numUploads int
}

// upload is a write that has not been received yet.
type upload struct {
	conn   *uploadConn
	window memory.Request
	// lastBytes points to the hint of the connection.
	lastBytes *atomic.Int64
	cancel    context.CancelFunc
	// end releases the window.
	end func()
}

type uploadKey struct{}

func (s *Server) newGRPCGoServer() *grpcGoServer {
	g := &grpcGoServer{base: s.serviceBase, windows: memory.NewBudget(s.memory.TotalBytes() / 2), conns: map[*peer.Peer]*uploadConn{}}
	g.Server = grpc.NewServer(append(s.options(s.mux),
		grpc.InTapHandle(func(ctx context.Context, info *tap.Info) (context.Context, error) {
			ctx, err := s.tap(ctx, info)
			if err != nil || !isUpload(info.FullMethodName) {
				return ctx, err
			}
			return g.beginUpload(ctx)
		}),
		grpc.StaticStreamWindowSize(minStreamWindow), grpc.MaxHeaderListSize(maxHeaderBytes),
		grpc.MaxConcurrentStreams(s.cfg.MaxConcurrentStreams), grpc.NumStreamWorkers(s.cfg.StreamWorkers))...)
	return g
}

func isUpload(method string) bool {
	return method == pb.KV_Put_FullMethodName || method == pb.KV_Txn_FullMethodName
}

// beginUpload is the first step. It must not block.
func (g *grpcGoServer) beginUpload(ctx context.Context) (context.Context, error) {
	from, _ := peer.FromContext(ctx) // grpc-go has one value for each connection.
	hash := maphash.Comparable(g.base.flowSeed, from)
	u := &upload{lastBytes: &g.lastBytes[hash%numSizeHints]}
	g.mu.Lock()
	defer g.mu.Unlock()
	if !u.window.Take(g.windows, hash, minStreamWindow) {
		return ctx, g.base.refuseRequest()
	}
	if u.conn = g.conns[from]; u.conn == nil {
		u.conn = &uploadConn{receivers: make(chan struct{}, maxReceivers)}
		g.conns[from] = u.conn
	}
	u.conn.numUploads++
	u.end = sync.OnceFunc(func() {
		g.mu.Lock()
		defer g.mu.Unlock()
		u.window.Release()
		u.conn.numUploads--
		if u.conn.numUploads == 0 {
			delete(g.conns, from)
		}
	})
	// grpc-go may drop the call without running its handler.
	context.AfterFunc(ctx, u.end)
	ctx, u.cancel = context.WithCancel(ctx)
	return context.WithValue(ctx, uploadKey{}, u), nil
}

// RegisterService implements grpc.ServiceRegistrar.
func (g *grpcGoServer) RegisterService(desc *grpc.ServiceDesc, impl any) {
	counted := *desc
	counted.Methods = slices.Clone(desc.Methods)
	for i, m := range desc.Methods {
		if !isUpload("/" + desc.ServiceName + "/" + m.MethodName) {
			continue
		}
		counted.Methods[i].Handler = func(srv any, ctx context.Context, decode func(any) error, in grpc.UnaryServerInterceptor) (any, error) {
			return m.Handler(srv, ctx, func(req any) error { return g.receive(ctx, decode, req) }, in)
		}
	}
	g.Server.RegisterService(&counted, impl)
}

// receive takes the second and the third step.
func (g *grpcGoServer) receive(ctx context.Context, decode func(any) error, req any) error {
	u := ctx.Value(uploadKey{}).(*upload)
	defer u.end()
	select {
	case u.conn.receivers <- struct{}{}:
		defer func() { <-u.conn.receivers }()
	case <-ctx.Done():
		return status.FromContextError(ctx.Err()).Err()
	}
	c := g.base.newClaim(ctx, 1)
	defer c.Close()
	bytes := min(cmp.Or(int(u.lastBytes.Load()), g.base.cfg.MaxRequestBytes), g.base.memory.MaxLightBytes())
	// Each order of magnitude is a flow, so that a write waits for neither readers nor larger writes.
	c.SetFlow(uint64(bits.Len(uint(bytes))))
	if err := c.run(func() error { return c.Expect(bytes) }); err != nil {
		return rpcerr.ToGRPC(err)
	}
	done := make(chan struct{})
	defer close(done)
	defer time.AfterFunc(receiveTimeout, func() { g.yield(u, done) }).Stop()
	if err := decode(req); err != nil {
		return err
	}
	message, _ := req.(proto.Message)
	u.lastBytes.Store(int64(proto.Size(message)))
	return nil
}

// yield cancels a slow upload as soon as others wait for memory, unless it is done first.
func (g *grpcGoServer) yield(u *upload, done <-chan struct{}) {
	ticker := g.base.Clock.NewTicker(time.Second)
	defer ticker.Stop()
	for {
		select {
		case <-done:
			return
		case <-ticker.C():
		}
		if g.base.memory.HasSmallWaiters() {
			u.cancel()
			return
		}
	}
}
