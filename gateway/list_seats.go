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

// maxHold limits how long a list keeps its seats (its share of the concurrency limit) while its answer is sent. Without
// maxHold, a client that stops reading would block other clients.
const maxHold = 10 * time.Second

// heldVisit holds a request's admission seats. Several goroutines may try to release the seats, and only the first
// attempt takes effect.
type heldVisit struct {
	visit admission.Visit
	left  atomic.Bool
	timer *time.Timer
}

// leave releases the admission seats, unless they are already released.
func (h *heldVisit) leave() {
	// NB: a mutex would deadlock here, because this method can be re-entered. h.visit.Leave resumes waiting requests,
	// and one of them may flush this list's connection. That frees the list's answer, so [markPool.Put] calls this
	// method again.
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

var _ wireMessage = (*heldAnswer)(nil)

// holdUntilSent encodes the response r. The request keeps its admission seats until gRPC has sent the response, but
// at most for maxHold.
func holdUntilSent(r *pb.RangeResponse, pool *bufferpool.Pool, v admission.Visit) *heldAnswer {
	h := &heldAnswer{heldVisit: heldVisit{visit: v}}
	h.buffers, _ = encodeRange(r, false, pool)
	// Append an empty buffer to detect when the answer has been sent. After sending, gRPC calls [markPool.Put] with
	// this buffer, and Put releases the request's seats.
	mark := pool.Get(bufferpool.MinBytes) // The buffer must exceed 1 KiB, or gRPC would not call Put with it.
	*mark = (*mark)[:0]
	h.buffers = append(h.buffers, mem.NewBuffer(mark, &markPool{h, pool}))
	// NB: if the connection breaks, gRPC never frees a partly sent message. The timer then releases the admission
	// seats.
	h.timer = time.AfterFunc(maxHold, h.leave)
	return h
}

// WireBuffers implements wireMessage. gRPC calls it once.
func (h *heldAnswer) WireBuffers() mem.BufferSlice { return h.buffers }

// markPool releases a list's seats once gRPC has sent the list's answer. The answer ends with an empty marker buffer,
// whose pool is a markPool (see [holdUntilSent]). gRPC returns each buffer to the buffer's pool after sending it, so a
// call of Put shows that the answer is sent.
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

// heldStream wraps the stream of a RangeStream call, and counts the keys and bytes sent. During each send it gives up
// the list's share of the CPU (see [cpuShare]), so that another list can run.
type heldStream struct {
	grpc.ServerStream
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
	s.share.release()
	err := s.ServerStream.SendMsg(m)
	if err == nil {
		err = s.share.acquire(s.Context())
	}
	return err
}
