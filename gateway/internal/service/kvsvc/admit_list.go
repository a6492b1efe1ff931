package kvsvc

import (
	"context"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/gateway/admission"
	"github.com/pebbledash/pebbledash/gateway/internal/call"
	"github.com/pebbledash/pebbledash/gateway/internal/rpcerr"
	"github.com/pebbledash/pebbledash/gateway/internal/service"
	"github.com/pebbledash/pebbledash/gateway/internal/transport"
	"github.com/pebbledash/pebbledash/storage/evaluate"
)

// ServeList serves an admitted list request. It takes over the request's seats, and may hold them until the answer is
// sent. The caller must not call v.Leave.
func (s *Server) ServeList(ctx context.Context, v admission.Visit, req any, handler grpc.UnaryHandler) (any, error) {
	seatsHeld := false
	defer func() {
		if !seatsHeld {
			v.Leave()
		}
	}()
	cpu := cpuSlot{visit: &v}
	defer cpu.release()
	if err := s.waitForProcessor(ctx, &cpu, req); err != nil {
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
	if mayBeLong && (err == rpcerr.ErrAnswerTooLong || call.ClaimOf(ctx).IsShort(err)) { //nolint:errorlint // The sentinel is never wrapped.
		seatsHeld = true
		return s.serveLongList(ctx, v, list, &cpu, handler)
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
	resp = holdUntilSent(r, &s.cfg.Codec.Buffers, v)
	seatsHeld = true
	return resp, nil
}

// serveLongList answers a list that is too long to hold in memory. The list keeps its seats until its last part is
// queued for sending, or until maxSeatHoldTime has passed.
func (s *Server) serveLongList(
	ctx context.Context, v admission.Visit, r *pb.RangeRequest, cpu *cpuSlot, handler grpc.UnaryHandler,
) (any, error) {
	h := heldVisit{visit: v}
	h.timer = time.AfterFunc(maxSeatHoldTime, h.leave)
	defer h.leave()
	defer h.timer.Stop()
	c := call.ClaimOf(ctx)
	c.EndTurn()
	c.Rewind()
	if err := c.Expect(listStreamBytes); err != nil {
		return nil, rpcerr.ToGRPC(err)
	}
	l, err := s.sendLongList(ctx, r, cpu)
	if err == errPaddingExceedsLimit { //nolint:errorlint // The sentinel is never wrapped.
		c.Force(2 * grpcDefaultLimit) // The list must not wait behind large requests because of its exact size.
		return handler(evaluate.WithMaxAnswer(evaluate.WithRepeat(ctx), 0), r)
	}
	if err != nil {
		return nil, err
	}
	v.RecordListSize(l.end.Count, l.keys, l.bytes)
	return call.Sent{ClientWait: l.waitTime}, nil
}

// waitForProcessor blocks until a wide list has a CPU slot.
func (s *Server) waitForProcessor(ctx context.Context, cpu *cpuSlot, req any) error {
	if !cpu.visit.IsWideList() {
		return nil
	}
	// A serializable list can take a CPU slot at once. A linearizable list blocks while the cluster has no quorum, and
	// must not hold a slot while it is blocked. So it first checks for a quorum with ReadIndex.
	if r, ok := req.(*pb.RangeRequest); !ok || r.Serializable {
		return cpu.acquire(ctx)
	}
	for isFirst := true; ; isFirst = false {
		if _, err := s.store.ReadIndex(ctx); err != nil {
			return rpcerr.ToGRPC(err)
		}
		if err := cpu.acquire(ctx); err != nil || !isFirst || s.store.Leader() != 0 {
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

// admitStream waits until a RangeStream call is admitted, and then sends the answer. The call holds its seats until
// the answer is sent, or until maxSeatHoldTime has passed.
func (s *Server) admitStream(r *pb.RangeRequest, stream grpc.ServerStream) error {
	if s.cfg.Admission == nil {
		return s.sendChunks(r, stream)
	}
	c := s.cfg.Claims.New(stream.Context(), service.CopiesOf(stream.Context(), r))
	defer c.Close()
	if !c.Begin(r, proto.Size(r)) {
		return s.cfg.Claims.Refuse()
	}
	if guard := call.GuardOf(c); guard != nil {
		guard.SetClaim(&c.Claim)
	}
	return c.Run(func() error { return s.streamSeated(c, r, stream) })
}

// streamSeated makes one attempt at a RangeStream call. If memory is short, it fails before the first message.
func (s *Server) streamSeated(c *call.Claim, r *pb.RangeRequest, stream grpc.ServerStream) error {
	v := s.cfg.Admission.Arrive(pb.KV_RangeStream_FullMethodName, r)
	if err := s.cfg.Interceptor.WaitForSeat(stream.Context(), &v, r); err != nil {
		return err
	}
	held := &heldStream{ServerStream: stream, claim: c, heldVisit: heldVisit{visit: v}, cpu: cpuSlot{visit: &v}}
	held.timer = time.AfterFunc(maxSeatHoldTime, held.leave)
	defer held.leave()
	defer held.timer.Stop()
	defer held.cpu.release()
	if err := s.waitForProcessor(stream.Context(), &held.cpu, r); err != nil {
		return err
	}
	if err := c.Expect(listStreamBytes); err != nil {
		return rpcerr.ToGRPC(err)
	}
	c.EndTurn()
	err := s.sendChunks(r, held)
	if err == nil {
		held.visit.RecordListSize(held.count, held.keys, held.bytes)
	}
	return err
}
