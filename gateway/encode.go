package gateway

import (
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/pebbledash/pebbledash/gateway/pbencode"
	"github.com/pebbledash/pebbledash/pkg/bufferpool"
	"github.com/pebbledash/pebbledash/storage/evaluate"
)

// Lists make up most of the bytes that a server sends, so this file encodes them without reflection. It encodes
// into chunks: a large list needs no large buffer, and each chunk is freed as soon as it is sent.

const (
	// listChunk is the size of a chunk.
	listChunk = 64 << 10
	// aliasValue is the minimum size of a value that is passed to gRPC without a copy. So the answers to all clients
	// that read a cached list share the memory of its large values.
	aliasValue = 1 << 10
)

// These are the protobuf tags of the fields that this file writes. They are part of etcd's protocol, and should
// not be changed.
const (
	rangeHeader, rangeKVs, rangeMore, rangeCount = 1<<3 | 2, 2<<3 | 2, 3 << 3, 4 << 3
	streamRange                                  = 1<<3 | 2
)

// sizeRange returns the encoded size of r.
func sizeRange(r *pb.RangeResponse) int {
	n := pbencode.SizeNum(uint64(r.Count))
	if r.Header != nil {
		n += pbencode.SizeField(sizeHeader(r.Header))
	}
	if r.More {
		n += 2
	}
	for _, kv := range r.Kvs {
		n += pbencode.SizeField(pbencode.SizeKV(kv))
	}
	return n
}

// encodeRange encodes r. If stream is set, r is wrapped in a RangeStreamResponse.
func encodeRange(r *pb.RangeResponse, stream bool, pool *bufferpool.Pool) (mem.BufferSlice, int) {
	size := sizeRange(r)
	total := size
	if stream {
		total = pbencode.SizeField(size)
	}
	w := listWriter{pool: pool, left: total}
	if len(r.Kvs) > 0 && len(r.Kvs[0].Value) >= aliasValue {
		w.out = make(mem.BufferSlice, 0, 2*len(r.Kvs)+2)
	}
	if stream {
		w.begin(streamRange, size)
	}
	if h := r.Header; h != nil {
		w.begin(rangeHeader, sizeHeader(h))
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
	w.num(rangeCount, uint64(r.Count))
	w.cut()
	return w.out, total
}

// maxNumber is the maximum size of a varint field, or of the tag and length of a bytes field.
const maxNumber = 1 + 10

// listWriter writes fields into chunks.
type listWriter struct {
	pool *bufferpool.Pool
	out  mem.BufferSlice
	// chunk is the current buffer from the pool. b is the part of it that has been written.
	chunk *[]byte
	b     []byte
	// aliases are the uncopied values that must be inserted between the bytes of b.
	aliases []alias
	// left counts the bytes of the message that have not been appended to listWriter.out yet.
	left int
}

// An alias is a value that is sent without being copied. alias.at is the offset in the current chunk where the value
// belongs.
type alias struct {
	at    int
	value []byte
}

// room ensures that maxNumber bytes can be appended to b.
func (w *listWriter) room() {
	if cap(w.b)-len(w.b) < maxNumber {
		w.cut()
		// Ask for maxNumber spare bytes. Without them, the check above would start another chunk just before the end
		// of a message that fits into this one.
		w.chunk = w.pool.Get(min(w.left+maxNumber, listChunk))
		w.b = (*w.chunk)[:0]
	}
}

// cut ends the current chunk and appends it to w.out. It splits the chunk wherever an uncopied value from w.aliases
// belongs, and inserts that value.
func (w *listWriter) cut() {
	if w.chunk == nil {
		return
	}
	w.left -= len(w.b)
	*w.chunk = w.b
	rest := mem.NewBuffer(w.chunk, w.pool)
	at := 0
	for _, a := range w.aliases {
		if a.at > at {
			var before mem.Buffer
			before, rest = mem.SplitUnsafe(rest, a.at-at)
			w.out = append(w.out, before)
			at = a.at
		}
		w.out = append(w.out, mem.SliceBuffer(a.value))
		w.left -= len(a.value)
	}
	if at < len(w.b) || at == 0 {
		w.out = append(w.out, rest)
	} else {
		rest.Free()
	}
	w.chunk, w.b, w.aliases = nil, nil, w.aliases[:0]
}

func (w *listWriter) begin(tag byte, size int) {
	w.room()
	w.b = protowire.AppendVarint(append(w.b, tag), uint64(size))
}

func (w *listWriter) num(tag byte, v uint64) {
	if v != 0 {
		w.room()
		w.b = protowire.AppendVarint(append(w.b, tag), v)
	}
}

func (w *listWriter) bytes(tag byte, v []byte) {
	if len(v) == 0 {
		return
	}
	w.begin(tag, len(v))
	if len(v) >= aliasValue && tag == pbencode.KVValue {
		w.aliases = append(w.aliases, alias{len(w.b), v})
		return
	}
	for {
		n := min(len(v), cap(w.b)-len(w.b))
		w.b = append(w.b, v[:n]...)
		if v = v[n:]; len(v) == 0 {
			return
		}
		w.room()
	}
}
