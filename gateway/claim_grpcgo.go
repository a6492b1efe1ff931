package gateway

import (
	"cmp"
	"container/list"
	"context"
	"hash/maphash"
	"math/bits"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/tap"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/gateway/internal/memory"
	"github.com/pebbledash/pebbledash/gateway/internal/rpcerr"
)

// grpc-go tells neither the size nor the key of a request before it has all of it. So a unary request is expected to be as
// large as the last one of its method and connection, and takes these steps:
//
//  1. Its header arrives. If it must wait for its turn, it counts as an upload, up to the window that the client may fill unasked.
//  2. It waits for its connection's turn, and for the memory of the rest.
//  3. It is received. From then on it counts with its real size, like any other.
//
// If the expectation is wrong, the backstop ends the uploads that take long.

const (
	// minStreamWindow is the least window that grpc-go allows. It widens the window for a message that is being received.
	minStreamWindow = 64 << 10
	// firstUploadBytes is the expectation in the first step if there is no last request.
	firstUploadBytes = 14 << 10
	// maxReceivers is the number of requests that a connection receives at a time.
	maxReceivers = 4
	// numSizeHints is the number of last sizes that are told apart.
	numSizeHints = 4096
	// receiveTimeout is how long a request may take to arrive while others wait for memory.
	receiveTimeout = 5 * time.Second
	// minShedAge is how long it may take at a critical pressure.
	minShedAge = 50 * time.Millisecond
)

// errNoMemoryForStream has the code with which etcd's clients try again.
var errNoMemoryForStream = status.Error(codes.Unavailable, "pebbledash: the member's memory is nearly full; try again")

// grpcGoServer is a grpc-go server that counts requests before they are received.
type grpcGoServer struct {
	*grpc.Server
	base *serviceBase
	// isUnary holds the unary methods. It does not change after the registration of the services.
	isUnary map[string]bool
	// lastBytes holds the size of the last request by the hash of its method and connection, or 0.
	lastBytes [numSizeHints]atomic.Int64

	mu sync.Mutex // guards the fields below, and each upload.window. The lock of the budget is taken under it
	// conns holds the connections that have uploads.
	conns map[*peer.Peer]*uploadConn
	// uploads holds each *upload, the oldest first.
	uploads list.List
}

type uploadConn struct {
	receivers  chan struct{}
	numUploads int
}

// upload is a request that has not been received yet.
type upload struct {
	conn   *uploadConn
	began  time.Time
	window memory.Request
	// lastBytes points into grpcGoServer.lastBytes.
	lastBytes *atomic.Int64
	cancel    context.CancelFunc
	// end forgets the upload.
	end func()
}

type uploadKey struct{}

func (s *Server) newGRPCGoServer() *grpcGoServer {
	g := &grpcGoServer{base: s.serviceBase, isUnary: map[string]bool{}, conns: map[*peer.Peer]*uploadConn{}}
	g.Server = grpc.NewServer(append(s.options(s.mux),
		grpc.InTapHandle(func(ctx context.Context, info *tap.Info) (context.Context, error) {
			ctx, err := s.tap(ctx, info)
			switch {
			case err != nil:
				return ctx, err
			case g.isUnary[info.FullMethodName]:
				return g.beginUpload(ctx, info.FullMethodName)
			case s.memory.Pressure() == memory.PressureCritical:
				return ctx, errNoMemoryForStream
			}
			return ctx, nil
		}),
		grpc.StaticStreamWindowSize(minStreamWindow), grpc.MaxHeaderListSize(maxHeaderBytes),
		grpc.MaxConcurrentStreams(s.cfg.MaxConcurrentStreams), grpc.NumStreamWorkers(s.cfg.StreamWorkers))...)
	return g
}

// RegisterService implements grpc.ServiceRegistrar.
func (g *grpcGoServer) RegisterService(desc *grpc.ServiceDesc, impl any) {
	counted := *desc
	counted.Methods = slices.Clone(desc.Methods)
	for i, m := range desc.Methods {
		g.isUnary["/"+desc.ServiceName+"/"+m.MethodName] = true
		counted.Methods[i].Handler = func(srv any, ctx context.Context, decode func(any) error, in grpc.UnaryServerInterceptor) (any, error) {
			return m.Handler(srv, ctx, func(req any) error { return g.receive(ctx, decode, req) }, in)
		}
	}
	g.Server.RegisterService(&counted, impl)
}

// beginUpload is the first step. It must not block.
func (g *grpcGoServer) beginUpload(ctx context.Context, method string) (context.Context, error) {
	from, _ := peer.FromContext(ctx) // grpc-go has one value for each connection.
	sender := maphash.Comparable(g.base.flowSeed, from)
	u := &upload{began: g.base.Clock.Now(), lastBytes: &g.lastBytes[(sender^maphash.String(g.base.flowSeed, method))%numSizeHints]}
	g.mu.Lock()
	defer g.mu.Unlock()
	u.conn = g.conns[from]
	// The first uploads of a connection do not wait for their turn, so no crowd can get them refused.
	bytes := min(cmp.Or(int(u.lastBytes.Load()), firstUploadBytes)+callBytes, minStreamWindow)
	if u.conn != nil && u.conn.numUploads >= maxReceivers && !u.window.TakeUpload(g.base.memory, sender, bytes) {
		return ctx, g.base.refuseRequest()
	}
	if u.conn == nil {
		u.conn = &uploadConn{receivers: make(chan struct{}, maxReceivers)}
		g.conns[from] = u.conn
	}
	u.conn.numUploads++
	element := g.uploads.PushBack(u)
	u.end = sync.OnceFunc(func() {
		g.mu.Lock()
		defer g.mu.Unlock()
		u.window.Release()
		g.uploads.Remove(element)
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
	maxBytes := min(g.base.cfg.MaxRequestBytes, g.base.memory.MaxLightBytes())
	bytes := min(cmp.Or(int(u.lastBytes.Load()), maxBytes), maxBytes)
	// Each order of magnitude is a flow, so that a request waits for neither readers nor larger requests.
	c.SetFlow(uint64(bits.Len(uint(bytes))))
	if g.base.memory.Pressure() >= memory.PressureHigh {
		bytes = maxBytes
	}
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
	u.lastBytes.Store(int64(max(proto.Size(message), 1)))
	return nil
}

// yield cancels a slow upload as soon as others wait for memory, unless it is done first.
func (g *grpcGoServer) yield(u *upload, done <-chan struct{}) {
	ticker := g.base.Clock.NewTicker(time.Second)
	defer ticker.Stop()
	for !g.base.memory.HasSmallWaiters() {
		select {
		case <-done:
			return
		case <-ticker.C():
		}
	}
	u.cancel()
}

// Shed implements grpcServer. The sizes of the uploads are unknown, so it ends all that take long. A connection's only
// upload stays for longer, because it is probably that of a quiet client.
func (g *grpcGoServer) Shed(int) {
	now := g.base.Clock.Now()
	g.mu.Lock()
	defer g.mu.Unlock()
	for e := g.uploads.Front(); e != nil; e = e.Next() {
		u := e.Value.(*upload)
		if age := now.Sub(u.began); age >= time.Second || (age >= minShedAge && u.conn.numUploads > 1) {
			u.cancel()
		}
	}
}
