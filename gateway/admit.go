package gateway

import (
	"context"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/mem"

	"github.com/pebbledash/pebbledash/gateway/admission"
	"github.com/pebbledash/pebbledash/gateway/transport"
	"github.com/pebbledash/pebbledash/pkg/bufferpool"
	"github.com/pebbledash/pebbledash/pkg/tracing"
	"github.com/pebbledash/pebbledash/storage/evaluate"
)

// What waits for [2] is here: calls of one answer in admit, and RangeStream, of
// which the request is not known before its handler runs, in admittedKV.

// maxHold is how long a list's seats are held while its answer is sent. A client
// that does not read shall not keep others out for longer.
const maxHold = 10 * time.Second

// admit runs a call when it may come in. Its seats are held until it has been
// answered, and those of a list until the answer has been sent.
func (s *Server) admit(ctx context.Context, method string, req any, handler grpc.UnaryHandler) (any, error) {
	if s.cfg.Admission == nil {
		return handler(ctx, req)
	}
	v := s.cfg.Admission.Arrive(method, req)
	if !v.Inside() {
		if err := s.waitForSeat(ctx, &v, req); err != nil {
			return nil, err
		}
	}
	if v.IsList() {
		return s.serveList(ctx, v, req, handler)
	}
	defer v.Leave()
	return handler(ctx, req)
}

// waitForSeat blocks until a call is admitted or refused.
func (s *Server) waitForSeat(ctx context.Context, v *admission.Visit, req any) error {
	s.trace(ctx).Mark(tracing.Queued)
	err := v.Wait(ctx, req)
	s.waitEnded(ctx, req, err)
	return err
}

// waitEnded traces that a waiting call was admitted, or logs that it was refused.
func (s *Server) waitEnded(ctx context.Context, req any, err error) {
	if err == nil {
		s.trace(ctx).Mark(tracing.Admitted)
	} else if ctx.Err() == nil {
		s.logRefusal("too many wait for their turn", slog.String("request", fmt.Sprintf("%T", req)))
	}
}

// refused logs that something was refused because a bound was reached.
func (s *Server) logRefusal(why string, what slog.Attr) {
	if skipped, ok := s.refusals.Allow(s.clock.Now()); ok {
		s.log.Warn("a request was refused", slog.String("why", why), what, slog.Int("suppressed", skipped))
	}
}

// list answers a list. v is its own. A long one is encoded here, where it may use a
// processor.
func (s *Server) serveList(ctx context.Context, v admission.Visit, req any, handler grpc.UnaryHandler) (any, error) {
	held := false
	defer func() {
		if !held {
			v.Leave()
		}
	}()
	long := v.Long()
	share := cpuShare{visit: &v, resting: true}
	if long {
		if err := s.compute(ctx, &v, req); err != nil {
			return nil, err
		}
		share.resting = false
		defer share.rest()
	}
	list, ok := req.(*pb.RangeRequest)
	mayBeLong := ok && mayBeLong(list) && transport.CanSendLong(ctx)
	if mayBeLong {
		ctx = evaluate.WithMaxAnswer(ctx, maxAtOnce)
	}
	// Whether an answer is too long for memory is known once so much was read, or before.
	var resp any
	err := errAnswerTooLong
	if !mayBeLong || v.Expected(list) <= maxAtOnce {
		if resp, err = handler(ctx, req); err != nil {
			ctx = evaluate.Again(ctx)
		}
	}
	if mayBeLong && err == errAnswerTooLong { //nolint:errorlint // It is our own.
		held = true
		return s.serveLongList(ctx, v, list, &share, handler)
	}
	r, ok := resp.(*pb.RangeResponse)
	if err != nil || !ok {
		return resp, err
	}
	v.Learn(r.Count, int64(len(r.Kvs)), bytesOf(r))
	if !long {
		return resp, nil
	}
	held = true
	return holdUntilSent(r, &s.codec.buffers, v), nil
}

// hold answers a list that is too long for memory. Its seats are held until it has been sent, but for
// the last of it.
func (s *Server) serveLongList(
	ctx context.Context, v admission.Visit, r *pb.RangeRequest, share *cpuShare, handler grpc.UnaryHandler,
) (any, error) {
	h := heldVisit{visit: v}
	h.timer = time.AfterFunc(maxHold, h.leave)
	defer h.leave()
	defer h.timer.Stop()
	l, err := s.sendLong(ctx, r, share)
	if err == errPadded { //nolint:errorlint // It is our own.
		return handler(evaluate.WithMaxAnswer(evaluate.Again(ctx), 0), r)
	}
	if err != nil {
		return nil, err
	}
	v.Learn(l.end.count, l.keys, l.bytes)
	return l, nil
}

// share is a long list's share of the processors.
type cpuShare struct {
	visit *admission.Visit
	// resting says that it uses none now, or is no long list.
	resting bool
}

// rest gives the processor to the next list, while this one is sent.
func (s *cpuShare) rest() {
	if !s.resting {
		s.resting = true
		s.visit.Rest()
	}
}

// compute waits until a list that rests may go on.
func (s *cpuShare) compute(ctx context.Context) error {
	if !s.resting || !s.visit.Long() {
		return nil
	}
	err := s.visit.Compute(ctx)
	s.resting = err != nil
	return err
}

// compute waits until a long list may use a processor. What it waits for without one, a
// quorum, comes before: where there is none, serializable lists, which need none, would
// stand behind others that wait for it in vain.
func (s *Server) compute(ctx context.Context, v *admission.Visit, req any) error {
	if r, ok := req.(*pb.RangeRequest); ok && !r.Serializable {
		if _, err := s.store.ReadIndex(ctx); err != nil {
			return toGRPC(err)
		}
	}
	return v.Compute(ctx)
}

// bytesOf is about how much of an answer's encoding is keys and values.
func bytesOf(r *pb.RangeResponse) int64 {
	var sum int
	for _, kv := range r.Kvs {
		sum += len(kv.Key) + len(kv.Value)
	}
	return int64(sum)
}

// heldVisit is one that several may end. Nobody waits for who is about to: that one tells others
// of the seats, who may have come by the same way.
type heldVisit struct {
	visit admission.Visit
	left  atomic.Bool
	timer *time.Timer
}

func (h *heldVisit) leave() {
	if !h.left.Swap(true) {
		h.visit.Leave()
	}
}

// heldAnswer is an encoded answer to a list that has its seats until it has been
// sent.
type heldAnswer struct {
	heldVisit
	buffers mem.BufferSlice
}

var _ wireMessage = (*heldAnswer)(nil)

// holdUntilSent encodes r, and puts a buffer without bytes behind: when gRPC frees
// it, the answer has been sent.
func holdUntilSent(r *pb.RangeResponse, pool *bufferpool.Pool, v admission.Visit) *heldAnswer {
	h := &heldAnswer{heldVisit: heldVisit{visit: v}}
	h.buffers, _ = encodeRange(r, false, pool)
	mark := pool.Get(bufferpool.MinBytes) // Smaller ones are not given back.
	*mark = (*mark)[:0]
	h.buffers = append(h.buffers, mem.NewBuffer(mark, &markPool{h, pool}))
	// NB: gRPC does not free what it has begun to send when the connection
	// breaks, so there is no other end to wait for.
	h.timer = time.AfterFunc(maxHold, h.leave)
	return h
}

// WireBuffers implements wireMessage. gRPC asks once.
func (h *heldAnswer) WireBuffers() mem.BufferSlice { return h.buffers }

// markPool gets the mark back.
type markPool struct {
	answer *heldAnswer
	pool   *bufferpool.Pool
}

func (p *markPool) Get(length int) *[]byte { return p.pool.Get(length) }

func (p *markPool) Put(b *[]byte) {
	p.pool.Put(b)
	p.answer.timer.Stop()
	p.answer.leave()
}

// admittedKV is the KV service behind [2].
type admittedKV struct{ *kvServer }

// RangeStream holds its seats until the last chunk has been handed on.
func (s admittedKV) RangeStream(r *pb.RangeRequest, stream grpc.ServerStreamingServer[pb.RangeStreamResponse]) error {
	if s.cfg.Admission == nil {
		return s.kvServer.RangeStream(r, stream)
	}
	v := s.cfg.Admission.Arrive(pb.KV_RangeStream_FullMethodName, r)
	if !v.Inside() {
		if err := s.waitForSeat(stream.Context(), &v, r); err != nil {
			return err
		}
	}
	held := &heldStream{ServerStreamingServer: stream, heldVisit: heldVisit{visit: v}}
	held.share = cpuShare{visit: &v, resting: true}
	held.timer = time.AfterFunc(maxHold, held.leave)
	defer held.leave()
	defer held.timer.Stop()
	if v.Long() {
		if err := s.compute(stream.Context(), &v, r); err != nil {
			return err
		}
		held.share.resting = false
		defer held.share.rest()
	}
	err := s.kvServer.RangeStream(r, held)
	if err == nil {
		held.visit.Learn(held.count, held.keys, held.bytes)
	}
	return err
}

// heldStream counts what is sent.
type heldStream struct {
	grpc.ServerStreamingServer[pb.RangeStreamResponse]
	heldVisit
	share              cpuShare
	count, keys, bytes int64
}

// SendMsg implements grpc.ServerStream.
func (s *heldStream) SendMsg(m any) error {
	if c, ok := m.(*rangeChunk); ok {
		s.keys += c.keys
		s.bytes += c.bytes
		s.count = max(s.count, c.count) // The last one has it.
	}
	s.share.rest()
	err := s.ServerStreamingServer.SendMsg(m)
	if err == nil {
		err = s.share.compute(s.Context())
	}
	return err
}
