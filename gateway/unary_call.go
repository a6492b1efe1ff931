package gateway

import (
	"context"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"

	"github.com/pebbledash/pebbledash/gateway/internal/request"
)

// unaryCall does the bookkeeping of a unary call: metrics, tracing, logging and panic recovery.
type unaryCall struct {
	server  *Server
	ctx     context.Context //nolint:containedctx // It is the call's context.
	metrics *methodMetrics
	req     any
	traced  *tracedCall
	began   time.Time
}

// unary is the interceptor of the unary calls that run on their own goroutine.
func (s *Server) unary(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (resp any, err error) {
	c := unaryCall{server: s, ctx: ctx, metrics: s.metrics.methods[info.FullMethod], req: req, began: s.Clock.Now()}
	c.begin()
	defer func() {
		took := s.Clock.Since(c.began)
		if l, ok := resp.(*longList); ok {
			took -= l.waitTime
		}
		c.end(took, err)
	}()
	defer c.recoverPanic(&err)
	if err := s.checkAvailable(req); err != nil {
		return nil, err
	}
	return s.admitter.admit(c.ctx, info.FullMethod, req, handler)
}

// begin counts the call and starts its trace.
func (c *unaryCall) begin() {
	c.metrics.started.Inc()
	c.metrics.received.Inc()
	c.metrics.countResource(c.req)
	if t := c.server.tracer; t != nil {
		c.ctx, c.traced = t.begin(c.ctx, c.metrics.method)
	}
}

// end records the outcome of the call.
func (c *unaryCall) end(took time.Duration, err error) {
	c.metrics.sent.Inc()
	c.metrics.finish(c.req, took, err)
	if took >= c.server.cfg.SlowRequest {
		c.server.logSlow(c.metrics.method, c.req, took, err)
	}
	c.traced.end(err)
}

// recoverPanic turns a panic into the call's error. Call it with defer.
func (c *unaryCall) recoverPanic(err *error) {
	if p := recover(); p != nil {
		*err = c.server.PanicError(c.metrics.method, p)
	}
}

// checkAvailable refuses the requests that a learner cannot serve, or that the CORRUPT alarm forbids.
func (s *Server) checkAvailable(req any) error {
	if s.store.IsLearner() && !servedByLearner(req) {
		return rpctypes.ErrGRPCNotSupportedForLearner
	}
	if s.IsCorrupt() && s.refusedWhenCorrupt(req) {
		return rpctypes.ErrGRPCCorrupt
	}
	return nil
}

// servedByLearner reports whether a learner may serve req. The rule is etcd's.
func servedByLearner(req any) bool {
	switch r := req.(type) {
	case *pb.StatusRequest:
		return true
	case *pb.RangeRequest:
		return r.Serializable
	}
	return false
}

// refusedWhenCorrupt reports whether the CORRUPT alarm forbids a request. As in etcd, the alarm forbids writes. Unlike
// in etcd, it also forbids reads on the member for which it was raised.
func (s *Server) refusedWhenCorrupt(req any) bool {
	switch r := req.(type) {
	case *pb.RangeRequest:
		return s.IsSelfCorrupt()
	case *pb.TxnRequest:
		return s.IsSelfCorrupt() || !request.IsReadOnly(r)
	case *pb.PutRequest, *pb.DeleteRangeRequest, *pb.CompactionRequest, *pb.LeaseGrantRequest, *pb.LeaseRevokeRequest:
		return true
	}
	return false
}
