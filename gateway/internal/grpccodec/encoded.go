package grpccodec

import (
	"google.golang.org/grpc/mem"

	"github.com/pebbledash/pebbledash/pkg/bufferpool"
)

// Encoded is a response that is already encoded. It can be sent only once.
type Encoded mem.BufferSlice

// WireBuffers implements WireMessage.
func (e Encoded) WireBuffers() mem.BufferSlice { return mem.BufferSlice(e) }

// NewSentinel returns an empty buffer for the end of a message. gRPC frees it after sending, which calls onSent.
func NewSentinel(pool *bufferpool.Pool, onSent func()) mem.Buffer {
	b := pool.Get(bufferpool.MinBytes) // gRPC does not recycle tiny buffers.
	*b = (*b)[:0]
	return mem.NewBuffer(b, &sentinelPool{pool, onSent})
}

type sentinelPool struct {
	*bufferpool.Pool
	onSent func()
}

func (p *sentinelPool) Put(b *[]byte) {
	p.Pool.Put(b)
	p.onSent()
}
