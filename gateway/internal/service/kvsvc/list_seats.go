package kvsvc

import (
	"context"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/mem"

	"github.com/pebbledash/pebbledash/gateway/admission"
	"github.com/pebbledash/pebbledash/gateway/internal/call"
	"github.com/pebbledash/pebbledash/gateway/internal/grpccodec"
	"github.com/pebbledash/pebbledash/pkg/bufferpool"
)

// maxSeatHoldTime limits how long a list keeps its seats while its answer is sent, so that a stalled client cannot
// block others.
const maxSeatHoldTime = 10 * time.Second

// heldVisit holds a request's admission seats. Several goroutines may try to release the seats, and only the first
// attempt takes effect.
type heldVisit struct {
	visit admission.Visit
	left  atomic.Bool
	timer *time.Timer
}

// leave releases the admission seats, unless they are already released.
func (h *heldVisit) leave() {
	// NB: a mutex would deadlock here, because this function can be reentered. Releasing the seats runs other requests
	// on this goroutine. If one of those requests flushes the rest of our response, h.leave is called again.
	if !h.left.Swap(true) {
		h.visit.Leave()
	}
}

// heldAnswer is the encoded response to a list request. The request keeps its admission seats until the response is
// sent.
type heldAnswer struct {
	heldVisit
	buffers mem.BufferSlice
}

var _ grpccodec.WireMessage = (*heldAnswer)(nil)

// holdUntilSent encodes r, and keeps v's seats until r is sent or maxSeatHoldTime has passed.
func holdUntilSent(r *pb.RangeResponse, pool *bufferpool.Pool, v admission.Visit) *heldAnswer {
	h := &heldAnswer{heldVisit: heldVisit{visit: v}}
	h.buffers, _ = grpccodec.EncodeRange(r, pool)
	h.buffers = append(h.buffers, grpccodec.NewSentinel(pool, func() {
		h.timer.Stop()
		h.leave()
	}))
	// Release the seats after maxSeatHoldTime at the latest. This timer is essential if the connection breaks, because
	// gRPC then never returns the buffer.
	h.timer = time.AfterFunc(maxSeatHoldTime, h.leave)
	return h
}

// WireBuffers implements grpccodec.WireMessage. gRPC calls it once.
func (h *heldAnswer) WireBuffers() mem.BufferSlice { return h.buffers }

// heldStream wraps the stream of a RangeStream call, and counts the keys and bytes sent.
//
// Wide lists share a limited number of CPU slots. heldStream gives up the call's slot during each send, because a send
// may block on a slow client.
type heldStream struct {
	grpc.ServerStream
	heldVisit
	claim              *call.Claim
	cpu                cpuSlot
	count, keys, bytes int64
}

// Context implements grpc.ServerStream.
func (s *heldStream) Context() context.Context { return s.claim }

// SendMsg implements grpc.ServerStream.
func (s *heldStream) SendMsg(m any) error {
	if c, ok := m.(*grpccodec.RangeChunk); ok {
		s.claim.Force(partsInMemory * int(c.Bytes))
		s.claim.Sent(int(c.Bytes))
		s.keys += c.Keys
		s.bytes += c.Bytes
		s.count = max(s.count, c.Count) // Only the last chunk has the count.
	}
	s.cpu.release()
	err := s.ServerStream.SendMsg(m)
	if err == nil {
		err = s.cpu.acquire(s.Context())
	}
	return err
}

// cpuSlot tracks whether a list holds a CPU slot. See [admission.Visit.AcquireProcessor].
type cpuSlot struct {
	visit   *admission.Visit
	hasSlot bool
}

// release frees the list's CPU slot, if it holds one.
func (s *cpuSlot) release() {
	if s.hasSlot {
		s.hasSlot = false
		s.visit.ReleaseProcessor()
	}
}

// acquire makes sure that a wide list holds a CPU slot, and waits for a free slot if necessary. Other lists need no
// slot.
func (s *cpuSlot) acquire(ctx context.Context) error {
	if s.hasSlot || !s.visit.IsWideList() {
		return nil
	}
	err := s.visit.AcquireProcessor(ctx)
	s.hasSlot = err == nil
	return err
}
