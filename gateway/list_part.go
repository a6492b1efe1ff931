package gateway

import (
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc/mem"

	"github.com/pebbledash/pebbledash/gateway/internal/pbencode"
	"github.com/pebbledash/pebbledash/pkg/bufferpool"
)

// firstPartBytes is the size of a list's first buffer. Most lists are short.
const firstPartBytes = 4 << 10

// listPart holds a part of a list, encoded as the key-value fields of a RangeResponse. To create one, set only pool and
// maxBytes.
type listPart struct {
	pool *bufferpool.Pool
	// maxBytes limits the size of a part. A part with a single key may be larger.
	maxBytes int
	buffer   *[]byte // from the pool
	b        []byte  // the used part of *buffer
	keys     int64   // the number of keys in the part
	bytes    int64   // the total size of the part's keys and values
}

// add appends kv. If the part is full, add first calls send, which must empty the part or fail.
func (p *listPart) add(kv *mvccpb.KeyValue, send func() error) error {
	size := pbencode.SizeKV(kv)
	n := pbencode.SizeField(size)
	if len(p.b)+n > p.maxBytes && len(p.b) > 0 {
		if err := send(); err != nil {
			return err
		}
	}
	p.grow(n)
	p.b = pbencode.AppendKV(pbencode.AppendHead(p.b, rangeKVs, size), kv)
	p.keys++
	p.bytes += int64(len(kv.Key) + len(kv.Value))
	return nil
}

// grow makes room for n more bytes.
func (p *listPart) grow(n int) {
	if n += len(p.b); n <= cap(p.b) {
		return
	}
	// A list that outgrows its first buffer is usually long, so grow by a large factor.
	size := max(n, min(16*cap(p.b), p.maxBytes), firstPartBytes)
	buffer := p.pool.Get(size)
	b := append((*buffer)[:0], p.b...)
	if p.buffer != nil {
		p.pool.Put(p.buffer)
	}
	p.buffer, p.b = buffer, b
}

// take returns the encoded keys and values, and empties p. It returns nil if p has no buffer.
func (p *listPart) take() mem.Buffer {
	var b mem.Buffer
	if p.buffer != nil {
		*p.buffer = p.b
		b = mem.NewBuffer(p.buffer, p.pool)
	}
	p.buffer, p.b, p.keys, p.bytes = nil, nil, 0, 0
	return b
}

// drop empties p and returns its buffer to the pool.
func (p *listPart) drop() {
	if b := p.take(); b != nil {
		b.Free()
	}
}

// listEnd holds the Header, More and Count fields of a RangeResponse.
type listEnd struct {
	header *pb.ResponseHeader // may be nil
	more   bool
	count  int64
}

// appendSuffix appends the part of a RangeResponse that follows the key-value pairs: More and Count.
func (e *listEnd) appendSuffix(b []byte) []byte {
	if e.more {
		b = pbencode.AppendNum(b, rangeMore, 1)
	}
	return pbencode.AppendNum(b, rangeCount, uint64(e.count))
}

// rangeChunk is an encoded RangeStreamResponse.
type rangeChunk struct {
	buffers mem.BufferSlice
	// keys is the number of key-value pairs in this chunk, and bytes is their total size. count is the value of
	// RangeResponse.Count in this chunk.
	keys, bytes, count int64
}

var _ wireMessage = (*rangeChunk)(nil)

// WireBuffers implements wireMessage. gRPC calls it once.
func (c *rangeChunk) WireBuffers() mem.BufferSlice { return c.buffers }

// chunk builds one RangeStream message from the keys in p, and empties p.
func (p *listPart) chunk(end listEnd) *rangeChunk {
	c := &rangeChunk{keys: p.keys, bytes: p.bytes, count: end.count}
	prefix, suffix := appendAnswerHeader(nil, end.header), end.appendSuffix(nil)
	head := pbencode.AppendHead(make([]byte, 0, 2*maxVarintFieldBytes+len(prefix)), streamRange, len(prefix)+len(p.b)+len(suffix))
	c.buffers = append(make(mem.BufferSlice, 0, 3), mem.SliceBuffer(append(head, prefix...)))
	if list := p.take(); list != nil {
		c.buffers = append(c.buffers, list)
	}
	if len(suffix) > 0 {
		c.buffers = append(c.buffers, mem.SliceBuffer(suffix))
	}
	return c
}
