package gateway

import (
	"context"
	"fmt"
	"log/slog"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/gateway/admission"
	"github.com/pebbledash/pebbledash/gateway/internal/grpccodec"
	"github.com/pebbledash/pebbledash/gateway/internal/rpcerr"
	"github.com/pebbledash/pebbledash/gateway/internal/service"
	"github.com/pebbledash/pebbledash/gateway/internal/stall"
	"github.com/pebbledash/pebbledash/gateway/internal/transport"
	"github.com/pebbledash/pebbledash/pkg/tracing"
	"github.com/pebbledash/pebbledash/storage/evaluate"
)

// admitter applies admission control to calls that have their own goroutine.
type admitter struct {
	*serviceBase
	tracer *tracer
	codec  *grpccodec.Codec
	stalls *stall.Monitor
}

// admit runs a unary call when it has its seats and its memory. The call keeps the memory until the answer is sent.
func (a *admitter) admit(ctx context.Context, method string, req any, handler grpc.UnaryHandler) (resp any, err error) {
	c := a.newClaim(ctx, service.CopiesOf(ctx, req))
	err = rpcerr.ErrInternal // A panic must close the claim too.
	defer func() { resp, err = c.closeWhenSent(a.codec, resp, err) }()
	if message, _ := req.(proto.Message); !c.begin(req, proto.Size(message)) {
		return nil, a.refuseRequest()
	}
	err = c.run(func() (err error) {
		resp, err = a.runSeated(c, method, req, handler)
		return err
	})
	return resp, err
}

// runSeated acquires seats for a unary call, and then runs the handler. The seats are released when the handler returns,
// except that a wide list keeps its seats until the answer is sent.
func (a *admitter) runSeated(ctx context.Context, method string, req any, handler grpc.UnaryHandler) (any, error) {
	if a.cfg.Admission == nil {
		return handler(ctx, req)
	}
	v := a.cfg.Admission.Arrive(method, req)
	if err := a.waitForSeat(ctx, &v, req); err != nil {
		return nil, err
	}
	if v.IsList() {
		return a.serveList(ctx, v, req, handler)
	}
	defer v.Leave()
	return handler(ctx, req)
}

// waitForSeat blocks until a call is admitted or refused.
func (a *admitter) waitForSeat(ctx context.Context, v *admission.Visit, req any) error {
	if v.Admitted() {
		return nil
	}
	a.tracer.recordOf(ctx).Mark(tracing.Queued)
	err := v.Wait(ctx, req)
	a.waitEnded(ctx, req, err)
	return err
}

// waitEnded records the outcome of a call's wait for admission.
func (a *admitter) waitEnded(ctx context.Context, req any, err error) {
	if err == nil {
		a.tracer.recordOf(ctx).Mark(tracing.Admitted)
	} else if ctx.Err() == nil {
		a.refusals.add("too many requests are queued for execution", slog.String("request", fmt.Sprintf("%T", req)))
	}
}

// serveList serves an admitted list request. It takes over the request's seats, and may hold them until the answer is
// sent. The caller must not call v.Leave.
func (a *admitter) serveList(ctx context.Context, v admission.Visit, req any, handler grpc.UnaryHandler) (any, error) {
	seatsHeld := false
	defer func() {
		if !seatsHeld {
			v.Leave()
		}
	}()
	cpu := cpuSlot{visit: &v}
	defer cpu.release()
	if err := a.waitForProcessor(ctx, &cpu, req); err != nil {
		return nil, err
	}
	list, ok := req.(*pb.RangeRequest)
	mayBeLong := ok && mayBeLong(list) && transport.CanSendLong(ctx)
	if mayBeLong {
		ctx = evaluate.WithMaxAnswer(ctx, inMemoryLimit(list))
	}
	// Try to build the answer in memory, unless earlier lists suggest that it will not fit.
	var resp any
	err := rpcerr.ErrAnswerTooLong
	if !mayBeLong || !isPlain(list) || v.EstimatedBytes(list) <= maxInMemoryBytes {
		if resp, err = handler(ctx, req); err != nil {
			ctx = evaluate.WithRepeat(ctx)
		}
	}
	if mayBeLong && (err == rpcerr.ErrAnswerTooLong || claimOf(ctx).isShort(err)) { //nolint:errorlint // The sentinel is never wrapped.
		seatsHeld = true
		return a.serveLongList(ctx, v, list, &cpu, handler)
	}
	r, ok := resp.(*pb.RangeResponse)
	if err != nil || !ok {
		return resp, err
	}
	v.RecordListSize(r.Count, int64(len(r.Kvs)), bytesOf(r))
	if !v.IsWideList() {
		return resp, nil
	}
	// Encode the answer here, so that this work counts against the CPU limit for list requests. gRPC would encode it
	// later, outside that limit.
	resp = holdUntilSent(r, &a.codec.Buffers, v)
	seatsHeld = true
	return resp, nil
}

// serveLongList answers a list that is too long to hold in memory. The list keeps its seats until its last part is
// queued for sending, or until maxSeatHoldTime has passed.
func (a *admitter) serveLongList(
	ctx context.Context, v admission.Visit, r *pb.RangeRequest, cpu *cpuSlot, handler grpc.UnaryHandler,
) (any, error) {
	h := heldVisit{visit: v}
	h.timer = time.AfterFunc(maxSeatHoldTime, h.leave)
	defer h.leave()
	defer h.timer.Stop()
	c := claimOf(ctx)
	c.Rewind()
	if err := c.Expect(listStreamBytes); err != nil {
		return nil, rpcerr.ToGRPC(err)
	}
	l, err := a.sendLongList(ctx, r, cpu)
	if err == errPaddingExceedsLimit { //nolint:errorlint // The sentinel is never wrapped.
		c.Force(2 * grpcDefaultLimit) // The list must not wait behind large requests because of its exact size.
		return handler(evaluate.WithMaxAnswer(evaluate.WithRepeat(ctx), 0), r)
	}
	if err != nil {
		return nil, err
	}
	v.RecordListSize(l.end.Count, l.keys, l.bytes)
	return l, nil
}

// waitForProcessor blocks until a wide list has a CPU slot.
func (a *admitter) waitForProcessor(ctx context.Context, cpu *cpuSlot, req any) error {
	if !cpu.visit.IsWideList() {
		return nil
	}
	// A serializable list can take a CPU slot at once. A linearizable list blocks while the cluster has no quorum, and
	// must not hold a slot while it is blocked. So it first checks for a quorum with ReadIndex.
	if r, ok := req.(*pb.RangeRequest); !ok || r.Serializable {
		return cpu.acquire(ctx)
	}
	for isFirst := true; ; isFirst = false {
		if _, err := a.store.ReadIndex(ctx); err != nil {
			return rpcerr.ToGRPC(err)
		}
		if err := cpu.acquire(ctx); err != nil || !isFirst || a.store.Leader() != 0 {
			return err
		}
		// This member lost its leader while the request waited for a CPU slot. Give the slot back, and check again for
		// a quorum.
		cpu.release()
	}
}

// bytesOf returns the total size of the keys and values in r.
func bytesOf(r *pb.RangeResponse) int64 {
	var sum int
	for _, kv := range r.Kvs {
		sum += len(kv.Key) + len(kv.Value)
	}
	return int64(sum)
}

// admitStream waits until a RangeStream call is admitted, and then runs the send function. The call holds its seats
// until that function returns, or until maxSeatHoldTime has passed.
func (a *admitter) admitStream(r *pb.RangeRequest, stream grpc.ServerStream, send func(*pb.RangeRequest, grpc.ServerStream) error) error {
	if a.cfg.Admission == nil {
		return send(r, stream)
	}
	c := a.newClaim(stream.Context(), service.CopiesOf(stream.Context(), r))
	defer c.Close()
	if !c.begin(r, proto.Size(r)) {
		return a.refuseRequest()
	}
	if guard, ok := c.Value(guardKey{}).(*stall.Guard); ok {
		guard.SetClaim(&c.Claim)
	}
	return c.run(func() error { return a.streamSeated(c, r, stream, send) })
}

// streamSeated makes one attempt at a RangeStream call. If memory is short, it fails before the first message.
func (a *admitter) streamSeated(c *claim, r *pb.RangeRequest, stream grpc.ServerStream, send func(*pb.RangeRequest, grpc.ServerStream) error) error {
	v := a.cfg.Admission.Arrive(pb.KV_RangeStream_FullMethodName, r)
	if err := a.waitForSeat(stream.Context(), &v, r); err != nil {
		return err
	}
	held := &heldStream{ServerStream: stream, claim: c, heldVisit: heldVisit{visit: v}, cpu: cpuSlot{visit: &v}}
	held.timer = time.AfterFunc(maxSeatHoldTime, held.leave)
	defer held.leave()
	defer held.timer.Stop()
	defer held.cpu.release()
	if err := a.waitForProcessor(stream.Context(), &held.cpu, r); err != nil {
		return err
	}
	if err := c.Expect(listStreamBytes); err != nil {
		return rpcerr.ToGRPC(err)
	}
	err := send(r, held)
	if err == nil {
		held.visit.RecordListSize(held.count, held.keys, held.bytes)
	}
	return err
}
