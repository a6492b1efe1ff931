package bufferpool

import (
	"cmp"
	"math/bits"
	"sync"
)

const (
	// MinBytes is the size of the smallest pooled buffer. gRPC gives back only buffers larger than 1 KiB, and MinBytes
	// is the next power of two.
	MinBytes = 2 << 10

	defaultMaxBytes = 1 << 20
)

// A Pool keeps buffers whose capacities are powers of two. It implements gRPC's mem.BufferPool. The
// zero value is ready to use.
type Pool struct {
	// MaxBytes is the size of the largest pooled buffer; 0 means 1 MiB.
	MaxBytes int

	tiers [bits.UintSize]sync.Pool
}

func (p *Pool) keeps(size int) bool {
	return size >= MinBytes && size <= cmp.Or(p.MaxBytes, defaultMaxBytes)
}

// Get returns a buffer of the given length. It may contain old data, so the caller must fill it.
func (p *Pool) Get(length int) *[]byte {
	tier := bits.Len(uint(max(length, 1) - 1))
	if !p.keeps(1 << tier) {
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

// Put returns a buffer to the pool. Buffers of unsuitable capacity are dropped.
func (p *Pool) Put(b *[]byte) {
	if size := cap(*b); p.keeps(size) && size&(size-1) == 0 {
		p.tiers[bits.TrailingZeros(uint(size))].Put(b)
	}
}
