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

// maxHold limits how long a list keeps its seats while its answer is sent. Without the limit, a client that stops
// reading would block other clients.
const maxHold = 10 * time.Second

// heldVisit is an admission.Visit that any of several goroutines may end.
type heldVisit struct {
	visit admission.Visit
	left  atomic.Bool
	timer *time.Timer
}

// leave releases the seats, unless they are already released.
func (h *heldVisit) leave() {
	// NB: guarding this code with a mutex would deadlock, because leave can be re-entered. Releasing the seats
	// starts other requests. They may free this list's answer, and freeing the answer calls leave again.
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

// holdUntilSent encodes r, and holds the seats of v until gRPC has sent the answer.
func holdUntilSent(r *pb.RangeResponse, pool *bufferpool.Pool, v admission.Visit) *heldAnswer {
	h := &heldAnswer{heldVisit: heldVisit{visit: v}}
	h.buffers, _ = encodeRange(r, false, pool)
	// Append an empty buffer as a marker. gRPC frees the marker after sending, and markPool then releases the seats.
	mark := pool.Get(bufferpool.MinBytes) // gRPC never puts a smaller buffer back into its pool.
	*mark = (*mark)[:0]
	h.buffers = append(h.buffers, mem.NewBuffer(mark, &markPool{h, pool}))
	// NB: if the connection breaks, gRPC never frees a partly sent message. The timer then releases the seats.
	h.timer = time.AfterFunc(maxHold, h.leave)
	return h
}

// WireBuffers implements wireMessage. gRPC calls it once.
func (h *heldAnswer) WireBuffers() mem.BufferSlice { return h.buffers }

// markPool is the buffer pool for an answer's marker (see holdUntilSent). When gRPC puts the marker back into
// this pool, the pool frees the answer's seats.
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

// heldStream wraps the stream of a RangeStream call. It counts the keys and bytes that are sent. During each send it
// gives up its processor (see cpuShare), so that another list can run.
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
