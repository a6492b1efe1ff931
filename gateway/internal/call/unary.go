package call

import (
	"context"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"

	"github.com/pebbledash/pebbledash/gateway/internal/request"
	"github.com/pebbledash/pebbledash/gateway/memberpb"
)

// Unary does the bookkeeping of a unary call: metrics, tracing, logging and panic recovery.
type Unary struct {
	// Ctx is the call's context. Begin may add a trace to it.
	Ctx context.Context //nolint:containedctx // It is the call's context.
	// Req is the decoded request. It must be set before Begin.
	Req   any
	Began time.Time

	interceptor *Interceptor
	metrics     *methodMetrics
	traced      *tracedCall
}

// NewUnary returns the bookkeeping of a call that has arrived at the given time.
func (in *Interceptor) NewUnary(ctx context.Context, method string, now time.Time) Unary {
	return Unary{Ctx: ctx, Began: now, interceptor: in, metrics: in.metrics.methods[method]}
}

// Sent is the result of a handler that has already sent its answer in parts.
type Sent struct {
	// ClientWait is the time spent waiting for the client. It does not count toward the call's duration.
	ClientWait time.Duration
}

// Unary is the interceptor of the unary calls that run on their own goroutine.
func (in *Interceptor) Unary(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (resp any, err error) {
	u := in.NewUnary(ctx, info.FullMethod, in.base.Clock.Now())
	u.Req = req
	u.Begin()
	defer func() {
		took := in.base.Clock.Since(u.Began)
		if sent, ok := resp.(Sent); ok {
			took -= sent.ClientWait
		}
		u.End(took, err)
	}()
	defer u.RecoverPanic(&err)
	if err := in.CheckAvailable(req); err != nil {
		return nil, err
	}
	return in.admit(u.Ctx, info.FullMethod, req, handler)
}

// Begin counts the call and starts its trace.
func (u *Unary) Begin() {
	u.metrics.started.Inc()
	u.metrics.received.Inc()
	u.metrics.countResource(u.Req)
	if t := u.interceptor.tracer; t != nil {
		u.Ctx, u.traced = t.begin(u.Ctx, u.metrics.method)
	}
}

// End records the outcome of the call.
func (u *Unary) End(took time.Duration, err error) {
	u.metrics.sent.Inc()
	u.metrics.finish(u.Req, took, err)
	if took >= u.interceptor.cfg.SlowRequest {
		u.interceptor.logSlow(u.metrics.method, u.Req, took, err)
	}
	u.traced.end(err)
}

// IsLogged reports whether End would write a trace or a log line, which takes longer than the rest.
func (u *Unary) IsLogged(took time.Duration) bool {
	return u.traced != nil || took >= u.interceptor.cfg.SlowRequest
}

// RecoverPanic turns a panic into the call's error. Call it with defer.
func (u *Unary) RecoverPanic(err *error) {
	if p := recover(); p != nil {
		*err = u.interceptor.base.PanicError(u.metrics.method, p)
	}
}

// CheckAvailable refuses the requests that a learner cannot serve, or that the CORRUPT alarm forbids.
func (in *Interceptor) CheckAvailable(req any) error {
	if in.cfg.Store.IsLearner() && !servedByLearner(req) {
		return rpctypes.ErrGRPCNotSupportedForLearner
	}
	if in.base.IsCorrupt() && in.refusedWhenCorrupt(req) {
		return rpctypes.ErrGRPCCorrupt
	}
	return nil
}

// servedByLearner reports whether a learner may serve req. For etcd's methods, the rule is etcd's.
func servedByLearner(req any) bool {
	switch r := req.(type) {
	case *pb.StatusRequest, *memberpb.StatusRequest:
		return true
	case *pb.RangeRequest:
		return r.Serializable
	}
	return false
}

// refusedWhenCorrupt reports whether the CORRUPT alarm forbids a request. As in etcd, the alarm forbids writes. Unlike
// in etcd, it also forbids reads on the member for which it was raised.
func (in *Interceptor) refusedWhenCorrupt(req any) bool {
	switch r := req.(type) {
	case *pb.RangeRequest:
		return in.base.IsSelfCorrupt()
	case *pb.TxnRequest:
		return in.base.IsSelfCorrupt() || !request.IsReadOnly(r)
	case *pb.PutRequest, *pb.DeleteRangeRequest, *pb.CompactionRequest, *pb.LeaseGrantRequest, *pb.LeaseRevokeRequest:
		return true
	}
	return false
}
