package grpccodec

import (
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/pebbledash/pebbledash/gateway/internal/pbencode"
	"github.com/pebbledash/pebbledash/pkg/bufferpool"
	"github.com/pebbledash/pebbledash/storage/evaluate"
)

// This file has a hand-written protobuf encoder for list responses. The encoder's speed matters, because lists make up
// most of the bytes that a server sends. A response is encoded into many small buffers, so that each buffer can be
// freed as soon as it is sent.

const (
	// listChunkBytes is the size of the buffers into which a list response is encoded.
	listChunkBytes = 64 << 10
	// minAliasBytes is a size threshold. A value of at least this size is passed to gRPC without a copy. All responses
	// that come from the same cached list then share the value's memory.
	minAliasBytes = 1 << 10
)

// These protobuf tags are fixed by etcd's protocol.
const (
	rangeHeader = 1<<3 | 2
	rangeKVs    = 2<<3 | 2
	rangeMore   = 3 << 3
	RangeCount  = 4 << 3
	streamRange = 1<<3 | 2
)

// sizeRange returns the encoded size of r.
func sizeRange(r *pb.RangeResponse) int {
	n := pbencode.SizeNum(uint64(r.Count))
	if r.Header != nil {
		n += pbencode.SizeField(SizeHeader(r.Header))
	}
	if r.More {
		n += 2
	}
	for _, kv := range r.Kvs {
		n += pbencode.SizeField(pbencode.SizeKV(kv))
	}
	return n
}

// EncodeRange returns the encoding of r, and its size.
func EncodeRange(r *pb.RangeResponse, pool *bufferpool.Pool) (mem.BufferSlice, int) {
	size := sizeRange(r)
	w := listWriter{pool: pool, bytesLeft: size}
	if len(r.Kvs) > 0 && len(r.Kvs[0].Value) >= minAliasBytes {
		w.out = make(mem.BufferSlice, 0, 2*len(r.Kvs)+2)
	}
	if h := r.Header; h != nil {
		w.begin(rangeHeader, SizeHeader(h))
		w.num(headCluster, h.ClusterId)
		w.num(headMember, h.MemberId)
		w.num(headRevision, uint64(h.Revision))
		w.num(headTerm, h.RaftTerm)
	}
	for i, kv := range r.Kvs {
		evaluate.Yield(i)
		w.begin(rangeKVs, pbencode.SizeKV(kv))
		w.bytes(pbencode.KVKey, kv.Key)
		w.num(pbencode.KVCreate, uint64(kv.CreateRevision))
		w.num(pbencode.KVMod, uint64(kv.ModRevision))
		w.num(pbencode.KVVersion, uint64(kv.Version))
		w.bytes(pbencode.KVValue, kv.Value)
		w.num(pbencode.KVLease, uint64(kv.Lease))
	}
	if r.More {
		w.num(rangeMore, 1)
	}
	w.num(RangeCount, uint64(r.Count))
	w.flush()
	return w.out, size
}

// MaxVarintFieldBytes is the maximum size of a tag followed by a varint.
const MaxVarintFieldBytes = 1 + 10

// listWriter encodes the protobuf fields of a list response into a sequence of pooled buffers, called chunks.
type listWriter struct {
	pool *bufferpool.Pool
	out  mem.BufferSlice
	// chunk is the current buffer, taken from the pool. The slice b is the filled part of chunk.
	chunk *[]byte
	b     []byte
	// aliases holds the large values that were not copied into the chunk. [listWriter.flush] inserts them into the
	// output.
	aliases []alias
	// bytesLeft is the number of response bytes that are not yet in w.out.
	bytesLeft int
}

// An alias refers to a large value that is passed to gRPC as is, instead of being copied into listWriter's buffer.
type alias struct {
	// offset is the number of bytes in the buffer that are sent before the value.
	offset int
	value  []byte
}

// ensureRoom ensures that MaxVarintFieldBytes bytes can be appended to w.b.
func (w *listWriter) ensureRoom() {
	if cap(w.b)-len(w.b) < MaxVarintFieldBytes {
		w.flush()
		// Add MaxVarintFieldBytes of slack, so that the last few bytes of the list do not trigger another flush.
		w.chunk = w.pool.Get(min(w.bytesLeft+MaxVarintFieldBytes, listChunkBytes))
		w.b = (*w.chunk)[:0]
	}
}

// flush moves the current chunk to the output, w.out. The chunk lacks the large values, which are held in w.aliases to
// avoid a copy. So flush splits the chunk where each large value belongs, and puts the value between the parts.
func (w *listWriter) flush() {
	if w.chunk == nil {
		return
	}
	w.bytesLeft -= len(w.b)
	*w.chunk = w.b
	rest := mem.NewBuffer(w.chunk, w.pool)
	at := 0
	for _, a := range w.aliases {
		if a.offset > at {
			var before mem.Buffer
			before, rest = mem.SplitUnsafe(rest, a.offset-at)
			w.out = append(w.out, before)
			at = a.offset
		}
		w.out = append(w.out, mem.SliceBuffer(a.value))
		w.bytesLeft -= len(a.value)
	}
	if at < len(w.b) || at == 0 {
		w.out = append(w.out, rest)
	} else {
		rest.Free()
	}
	w.chunk = nil
	w.b = nil
	w.aliases = w.aliases[:0]
}

func (w *listWriter) begin(tag byte, size int) {
	w.ensureRoom()
	w.b = protowire.AppendVarint(append(w.b, tag), uint64(size))
}

func (w *listWriter) num(tag byte, v uint64) {
	if v != 0 {
		w.ensureRoom()
		w.b = protowire.AppendVarint(append(w.b, tag), v)
	}
}

func (w *listWriter) bytes(tag byte, v []byte) {
	if len(v) == 0 {
		return
	}
	w.begin(tag, len(v))
	if len(v) >= minAliasBytes && tag == pbencode.KVValue {
		w.aliases = append(w.aliases, alias{len(w.b), v})
		return
	}
	for {
		n := min(len(v), cap(w.b)-len(w.b))
		w.b = append(w.b, v[:n]...)
		if v = v[n:]; len(v) == 0 {
			return
		}
		w.ensureRoom()
	}
}
