package gateway

import (
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc/mem"

	"github.com/pebbledash/pebbledash/gateway/pbencode"
	"github.com/pebbledash/pebbledash/pkg/bufferpool"
)

// firstPart is the size of the buffer that a list begins with: most are short.
const firstPart = 4 << 10

// listPart is a part of a list as it is sent: keys and values as fields of a RangeResponse, in a buffer
// that was copied to once, from where the store has them. The zero listPart with a pool and a size
// is empty.
type listPart struct {
	pool *bufferpool.Pool
	// most is how many bytes it takes, unless they are one key and its value.
	most int
	// b is what was written, in the memory of buffer.
	buffer *[]byte
	b      []byte
	// keys are in it, and bytes of keys and values.
	keys, bytes int64
}

// add adds a key, or returns false if there is no room: then take comes first.
func (p *listPart) add(kv *mvccpb.KeyValue) bool {
	size := pbencode.SizeKV(kv)
	n := pbencode.SizeField(size)
	if len(p.b)+n > p.most && len(p.b) > 0 {
		return false
	}
	p.grow(n)
	p.b = pbencode.AppendKV(pbencode.AppendHead(p.b, rangeKVs, size), kv)
	p.keys++
	p.bytes += int64(len(kv.Key) + len(kv.Value))
	return true
}

// grow makes room for so many bytes more.
func (p *listPart) grow(n int) {
	if n += len(p.b); n <= cap(p.b) {
		return
	}
	// What is behind the first few keys is as a rule a long list.
	size := max(n, min(16*cap(p.b), p.most), firstPart)
	buffer := p.pool.Get(size)
	b := append((*buffer)[:0], p.b...)
	if p.buffer != nil {
		p.pool.Put(p.buffer)
	}
	p.buffer, p.b = buffer, b
}

// take returns what was written, nil if that is nothing, and empties the part. The next has room from
// the beginning.
func (p *listPart) take() mem.Buffer {
	var b mem.Buffer
	if p.buffer != nil {
		*p.buffer = p.b
		b = mem.NewBuffer(p.buffer, p.pool)
	}
	p.buffer, p.b, p.keys, p.bytes = nil, nil, 0, 0
	return b
}

// drop lets go of what was written.
func (p *listPart) drop() {
	if b := p.take(); b != nil {
		b.Free()
	}
}

// listEnd is what a RangeResponse has besides keys and values.
type listEnd struct {
	header *pb.ResponseHeader // nil for none
	more   bool
	count  int64
}

// before are the fields that come before the keys, behind those that are the list, and padding.
func (e *listEnd) before(b []byte) []byte { return appendAnswerHeader(b, e.header) }

func (e *listEnd) behind(b []byte) []byte {
	if e.more {
		b = pbencode.AppendNum(b, rangeMore, 1)
	}
	return pbencode.AppendNum(b, rangeCount, uint64(e.count))
}

// rangeChunk is an encoded RangeStreamResponse.
type rangeChunk struct {
	buffers mem.BufferSlice
	// keys, bytes and count are what it has.
	keys, bytes, count int64
}

var _ wireMessage = (*rangeChunk)(nil)

// WireBuffers implements wireMessage. gRPC asks once.
func (c *rangeChunk) WireBuffers() mem.BufferSlice { return c.buffers }

// chunk makes a message of what was written, which is taken.
func (p *listPart) chunk(end listEnd) *rangeChunk {
	c := &rangeChunk{keys: p.keys, bytes: p.bytes, count: end.count}
	before, behind := end.before(nil), end.behind(nil)
	head := pbencode.AppendHead(make([]byte, 0, 2*maxNumber+len(before)), streamRange, len(before)+len(p.b)+len(behind))
	c.buffers = append(make(mem.BufferSlice, 0, 3), mem.SliceBuffer(append(head, before...)))
	if list := p.take(); list != nil {
		c.buffers = append(c.buffers, list)
	}
	if len(behind) > 0 {
		c.buffers = append(c.buffers, mem.SliceBuffer(behind))
	}
	return c
}
