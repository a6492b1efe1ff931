package peer

import (
	"fmt"
	"math/bits"
	"sync"

	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/mem"
)

// message is an opaque gRPC message.
type message struct {
	// The message holds one reference to each buffer. Sending consumes the references; a receiver
	// must free them.
	buffers mem.BufferSlice
}

// outgoing wraps b, which must not be modified afterwards.
func outgoing(b []byte) *message {
	return &message{buffers: mem.BufferSlice{mem.SliceBuffer(b)}}
}

// take returns the bytes of a received message, and frees it.
func (m *message) take() []byte {
	b := m.buffers.Materialize()
	m.free()
	return b
}

func (m *message) free() {
	m.buffers.Free()
	clear(m.buffers)
	m.buffers = m.buffers[:0]
}

// codec passes messages through unchanged.
type codec struct{}

var _ encoding.CodecV2 = codec{}

// Name returns the content subtype.
func (codec) Name() string { return "pebbledash-peer" }

// Marshal passes the message's references to gRPC.
func (codec) Marshal(v any) (mem.BufferSlice, error) {
	m, ok := v.(*message)
	if !ok {
		return nil, fmt.Errorf("peer: %T is not a message", v)
	}
	return m.buffers, nil
}

// Unmarshal takes its own references, because gRPC owns data and its array.
func (codec) Unmarshal(data mem.BufferSlice, v any) error {
	m, ok := v.(*message)
	if !ok {
		return fmt.Errorf("peer: %T is not a message", v)
	}
	data.Ref()
	m.buffers = append(m.buffers[:0], data...)
	return nil
}

// minPooled and maxPooled are the binary logarithms of the smallest and the largest pooled size.
// gRPC does not return smaller buffers, and larger ones are rare.
const (
	minPooled = 11
	maxPooled = 21
)

// bufferPool keeps buffers in tiers of powers of two. Unlike gRPC's pool it does not zero them,
// because every user overwrites its buffer.
type bufferPool struct {
	tiers [maxPooled + 1]sync.Pool
}

var _ mem.BufferPool = (*bufferPool)(nil)

// Get returns a buffer of the given length, with undefined contents.
func (p *bufferPool) Get(length int) *[]byte {
	tier := bits.Len(uint(max(length, 1) - 1))
	if tier < minPooled || tier > maxPooled {
		b := make([]byte, length)
		return &b
	}
	if b, ok := p.tiers[tier].Get().(*[]byte); ok {
		*b = (*b)[:length]
		return b
	}
	b := make([]byte, length, 1<<tier)
	return &b
}

// Put takes a buffer back, if it is the pool's.
func (p *bufferPool) Put(b *[]byte) {
	tier := bits.Len(uint(cap(*b))) - 1
	if tier >= minPooled && tier <= maxPooled && cap(*b) == 1<<tier {
		p.tiers[tier].Put(b)
	}
}
