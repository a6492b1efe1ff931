package grpccodec

import (
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc/mem"

	"github.com/pebbledash/pebbledash/gateway/internal/pbencode"
	"github.com/pebbledash/pebbledash/pkg/bufferpool"
)

// FirstPartBytes is the size of a list's first buffer. Most lists are short.
const FirstPartBytes = 4 << 10

// ListPart holds a part of a list, encoded as the key-value fields of a RangeResponse. To create one, set only pool and
// MaxBytes.
type ListPart struct {
	Pool *bufferpool.Pool
	// MaxBytes limits the size of a part. A part with a single key may be larger.
	MaxBytes int
	buffer   *[]byte // from the pool
	B        []byte  // the used part of *buffer
	Keys     int64   // the number of keys in the part
	Bytes    int64   // the total size of the part's keys and values
}

// Add appends kv. If the part is full, add first calls send, which must empty the part or fail.
func (p *ListPart) Add(kv *mvccpb.KeyValue, send func() error) error {
	size := pbencode.SizeKV(kv)
	n := pbencode.SizeField(size)
	if len(p.B)+n > p.MaxBytes && len(p.B) > 0 {
		if err := send(); err != nil {
			return err
		}
	}
	p.Grow(n)
	p.B = pbencode.AppendKV(pbencode.AppendHead(p.B, rangeKVs, size), kv)
	p.Keys++
	p.Bytes += int64(len(kv.Key) + len(kv.Value))
	return nil
}

// Grow makes room for n more bytes.
func (p *ListPart) Grow(n int) {
	if n += len(p.B); n <= cap(p.B) {
		return
	}
	// A list that outgrows its first buffer is usually long, so grow by a large factor.
	size := max(n, min(16*cap(p.B), p.MaxBytes), FirstPartBytes)
	buffer := p.Pool.Get(size)
	b := append((*buffer)[:0], p.B...)
	if p.buffer != nil {
		p.Pool.Put(p.buffer)
	}
	p.buffer = buffer
	p.B = b
}

// Take returns the encoded keys and values, and empties p. It returns nil if p has no buffer.
func (p *ListPart) Take() mem.Buffer {
	var b mem.Buffer
	if p.buffer != nil {
		*p.buffer = p.B
		b = mem.NewBuffer(p.buffer, p.Pool)
	}
	p.buffer = nil
	p.B = nil
	p.Keys = 0
	p.Bytes = 0
	return b
}

// Drop empties p and returns its buffer to the pool.
func (p *ListPart) Drop() {
	if b := p.Take(); b != nil {
		b.Free()
	}
}

// ListEnd holds the Header, More and Count fields of a RangeResponse.
type ListEnd struct {
	Header *pb.ResponseHeader // may be nil
	More   bool
	Count  int64
}

// AppendSuffix appends the part of a RangeResponse that follows the key-value pairs: More and Count.
func (e *ListEnd) AppendSuffix(b []byte) []byte {
	if e.More {
		b = pbencode.AppendNum(b, rangeMore, 1)
	}
	return pbencode.AppendNum(b, RangeCount, uint64(e.Count))
}

// RangeChunk is an encoded RangeStreamResponse.
type RangeChunk struct {
	buffers mem.BufferSlice
	// Keys is the number of key-value pairs in this chunk, and bytes is their total size. count is the value of
	// RangeResponse.Count in this chunk.
	Keys, Bytes, Count int64
}

var _ WireMessage = (*RangeChunk)(nil)

// WireBuffers implements WireMessage. gRPC calls it once.
func (c *RangeChunk) WireBuffers() mem.BufferSlice { return c.buffers }

// Chunk builds one RangeStream message from the keys in p, and empties p.
func (p *ListPart) Chunk(end ListEnd) *RangeChunk {
	c := &RangeChunk{Keys: p.Keys, Bytes: p.Bytes, Count: end.Count}
	prefix := AppendAnswerHeader(nil, end.Header)
	suffix := end.AppendSuffix(nil)
	head := pbencode.AppendHead(make([]byte, 0, 2*MaxVarintFieldBytes+len(prefix)), streamRange, len(prefix)+len(p.B)+len(suffix))
	c.buffers = append(make(mem.BufferSlice, 0, 3), mem.SliceBuffer(append(head, prefix...)))
	if list := p.Take(); list != nil {
		c.buffers = append(c.buffers, list)
	}
	if len(suffix) > 0 {
		c.buffers = append(c.buffers, mem.SliceBuffer(suffix))
	}
	return c
}
