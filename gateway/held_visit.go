package gateway

import (
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/mem"

	"github.com/pebbledash/pebbledash/gateway/admission"
	"github.com/pebbledash/pebbledash/pkg/bufferpool"
)

// maxHold bounds how long a list keeps its seats while its answer is sent, so that a client that does not
// read cannot block other clients.
const maxHold = 10 * time.Second

// heldVisit is an admission.Visit that any of several goroutines may end. Its method leave takes no lock because it
// can be reentered: freeing seats starts other calls, and these may free the answer that holds this visit, which
// calls leave again.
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

// heldAnswer is the encoded answer to a list. It holds the list's seats until it is sent.
type heldAnswer struct {
	heldVisit
	buffers mem.BufferSlice
}

var _ wireMessage = (*heldAnswer)(nil)

// holdUntilSent encodes r and appends an empty buffer as a marker. gRPC frees the marker when it has sent the
// answer. Freeing the marker releases the seats of v.
func holdUntilSent(r *pb.RangeResponse, pool *bufferpool.Pool, v admission.Visit) *heldAnswer {
	h := &heldAnswer{heldVisit: heldVisit{visit: v}}
	h.buffers, _ = encodeRange(r, false, pool)
	mark := pool.Get(bufferpool.MinBytes) // gRPC does not return smaller buffers to the pool.
	*mark = (*mark)[:0]
	h.buffers = append(h.buffers, mem.NewBuffer(mark, &markPool{h, pool}))
	// NB: when a connection breaks, gRPC does not free a message that it has begun to send. In that case
	// the timer frees the seats.
	h.timer = time.AfterFunc(maxHold, h.leave)
	return h
}

// WireBuffers implements wireMessage. gRPC calls it once.
func (h *heldAnswer) WireBuffers() mem.BufferSlice { return h.buffers }

// markPool frees the seats of an answer when gRPC returns the answer's marker to the pool.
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

// heldStream wraps the stream of a RangeStream call. It counts the keys and bytes that are sent, and releases
// the list's processor during each send.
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
		s.count = max(s.count, c.count) // Only the last chunk has the count.
	}
	s.share.rest()
	err := s.ServerStreamingServer.SendMsg(m)
	if err == nil {
		err = s.share.compute(s.Context())
	}
	return err
}
