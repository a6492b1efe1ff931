package gateway

import (
	"context"
	"errors"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/pebbledash/pebbledash/gateway/backuppb"
	"github.com/pebbledash/pebbledash/gateway/internal/service/watchsvc"
	"github.com/pebbledash/pebbledash/gateway/internal/stall"
)

// stream is the gRPC interceptor for streaming calls. Keep its stack frame small, because every open watch holds one
// such frame.
func (s *Server) stream(srv any, ss grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler) (err error) {
	wrapped := s.beginStream(ss, info.FullMethod)
	defer wrapped.end(&err)
	if s.store.IsLearner() && info.FullMethod != pb.Maintenance_Snapshot_FullMethodName && info.FullMethod != backuppb.Backup_Create_FullMethodName {
		return rpctypes.ErrGRPCNotSupportedForLearner // As in etcd.
	}
	return handler(srv, wrapped)
}

// serverStream wraps a stream and counts its messages. It has its own context, which may end before the wrapped stream
// ends.
type serverStream struct {
	grpc.ServerStream
	server  *Server
	metrics *methodMetrics
	ctx     context.Context
	began   time.Time
	traced  *tracedCall
	// cancel cancels ctx. This field is set only if the stream is in a streamSet.
	cancel context.CancelCauseFunc
}

var _ watchsvc.InterceptedStream = (*serverStream)(nil)

func (s *Server) beginStream(ss grpc.ServerStream, method string) *serverStream {
	wrapped := &serverStream{
		ServerStream: s.guardStream(method, ss), server: s, metrics: s.metrics.methods[method], ctx: ss.Context(), began: s.Clock.Now(),
	}
	wrapped.metrics.started.Inc()
	if guarded, ok := wrapped.ServerStream.(*stall.Stream); ok && method == pb.KV_RangeStream_FullMethodName {
		wrapped.ctx = context.WithValue(wrapped.ctx, guardKey{}, &guarded.Guard)
	}
	if s.tracer != nil && method == pb.KV_RangeStream_FullMethodName {
		wrapped.ctx, wrapped.traced = s.tracer.begin(wrapped.ctx, method)
	}
	if md, ok := metadata.FromIncomingContext(wrapped.ctx); ok && requiresLeader(md) {
		s.leaderStreams.add(wrapped)
	}
	if s.cfg.Mirror != nil && method == pb.Watch_Watch_FullMethodName {
		s.addMirrorWatch(wrapped)
	}
	return wrapped
}

// end must be called with defer. It records the outcome of the stream, and turns a panic into an error.
func (ss *serverStream) end(err *error) {
	s := ss.server
	if p := recover(); p != nil {
		*err = s.PanicError(ss.metrics.method, p)
	}
	// If a streamSet has ended the stream, the handler returns only a context error. Return the real cause instead.
	if cause := context.Cause(ss.ctx); *err != nil && (errors.Is(cause, rpctypes.ErrGRPCNoLeader) || errors.Is(cause, errIncompleteCopy)) {
		*err = cause
	}
	ss.metrics.finish(nil, s.Clock.Since(ss.began), *err)
	if ss.cancel != nil {
		s.leaderStreams.remove(ss)
		s.mirrorWatches.remove(ss)
		ss.cancel(nil)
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
