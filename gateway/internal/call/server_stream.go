package call

import (
	"context"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/pebbledash/pebbledash/gateway/backuppb"
	"github.com/pebbledash/pebbledash/gateway/internal/stall"
	"github.com/pebbledash/pebbledash/gateway/internal/users"
)

// Stream is the gRPC interceptor for streaming calls. Keep its stack frame small, because every open watch holds one
// such frame.
func (in *Interceptor) Stream(srv any, ss grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler) (err error) {
	wrapped := in.beginStream(ss, info.FullMethod)
	defer wrapped.end(&err)
	if in.cfg.Store.IsLearner() && info.FullMethod != pb.Maintenance_Snapshot_FullMethodName && info.FullMethod != backuppb.Backup_Create_FullMethodName {
		return rpctypes.ErrGRPCNotSupportedForLearner // As in etcd.
	}
	return handler(srv, wrapped)
}

// serverStream wraps a stream and counts its messages. It has its own context, which may end before the wrapped stream
// ends.
type serverStream struct {
	grpc.ServerStream
	interceptor *Interceptor
	metrics     *methodMetrics
	ctx         context.Context
	began       time.Time
	traced      *tracedCall
	// cancel cancels ctx. This field is set only if the stream is in a streamSet.
	cancel context.CancelFunc
	// abortErr is the error of the first call of abort.
	abortErr atomic.Pointer[error]
}

func (in *Interceptor) beginStream(ss grpc.ServerStream, method string) *serverStream {
	wrapped := &serverStream{
		ServerStream: in.guardStream(method, ss), interceptor: in, metrics: in.metrics.methods[method], ctx: ss.Context(), began: in.base.Clock.Now(),
	}
	wrapped.metrics.started.Inc()
	if guarded, ok := wrapped.ServerStream.(*stall.Stream); ok && method == pb.KV_RangeStream_FullMethodName {
		wrapped.ctx = context.WithValue(wrapped.ctx, guardKey{}, &guarded.Guard)
	}
	if in.tracer != nil && method == pb.KV_RangeStream_FullMethodName {
		wrapped.ctx, wrapped.traced = in.tracer.begin(wrapped.ctx, method)
	}
	if md, ok := metadata.FromIncomingContext(wrapped.ctx); ok && requiresLeader(md) {
		in.leaderStreams.add(wrapped)
	}
	if in.cfg.CheckMethod != nil && method == pb.Watch_Watch_FullMethodName && !users.IsOwner(wrapped.ctx) {
		in.watches.add(wrapped)
		// EndWatches may have been called since the stream passed the tap.
		if err := in.cfg.CheckMethod(method); err != nil {
			wrapped.abort(err)
		}
	}
	return wrapped
}

// EndWatches ends the watch streams of all clients with err.
//
// REQUIRES: Config.CheckMethod already refuses new ones.
func (in *Interceptor) EndWatches(err error) { in.watches.end(err) }

// abort ends the stream with err. REQUIRES: the stream is in a streamSet.
func (ss *serverStream) abort(err error) {
	ss.abortErr.CompareAndSwap(nil, &err)
	ss.cancel()
}

// end must be called with defer. It records the outcome of the stream, and turns a panic into an error.
func (ss *serverStream) end(err *error) {
	in := ss.interceptor
	if p := recover(); p != nil {
		*err = in.base.PanicError(ss.metrics.method, p)
	}
	// If the stream was aborted, the handler returns only a context error. Return the real cause instead.
	if cause := ss.abortErr.Load(); *err != nil && cause != nil {
		*err = *cause
	}
	ss.metrics.finish(nil, in.base.Clock.Since(ss.began), *err)
	if ss.cancel != nil {
		in.leaderStreams.remove(ss)
		in.watches.remove(ss)
		ss.cancel()
	}
	ss.traced.end(*err)
}

func (ss *serverStream) Context() context.Context { return ss.ctx }

func (ss *serverStream) SendMsg(m any) error {
	err := ss.ServerStream.SendMsg(m)
	if err == nil {
		ss.CountSent()
	}
	return err
}

func (ss *serverStream) RecvMsg(m any) error {
	err := ss.ServerStream.RecvMsg(m)
	if err == nil {
		ss.CountReceived(m)
	}
	return err
}

// Unwrap implements watchsvc.InterceptedStream.
func (ss *serverStream) Unwrap() grpc.ServerStream { return ss.ServerStream }

// CountSent implements watchsvc.InterceptedStream.
func (ss *serverStream) CountSent() { ss.metrics.sent.Inc() }

// CountReceived implements watchsvc.InterceptedStream.
func (ss *serverStream) CountReceived(m any) {
	ss.metrics.received.Inc()
	ss.metrics.countResource(m)
}
