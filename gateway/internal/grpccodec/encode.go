package grpccodec

import (
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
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
	rangeKVs    = 2<<3 | 2
	rangeMore   = 3 << 3
	RangeCount  = 4 << 3
	streamRange = 1<<3 | 2
)

func sizeHeaderField(h *pb.ResponseHeader) int {
	if h == nil {
		return 0
	}
	return pbencode.SizeField(SizeHeader(h))
}

func sizeKVs(kvs []*mvccpb.KeyValue) (n int) {
	for _, kv := range kvs {
		n += pbencode.SizeField(pbencode.SizeKV(kv))
	}
	return n
}

func numOf(b bool) uint64 {
	if b {
		return 1
	}
	return 0
}

// sizeRange returns the encoded size of r.
func sizeRange(r *pb.RangeResponse) int {
	return sizeHeaderField(r.Header) + sizeKVs(r.Kvs) + pbencode.SizeNum(numOf(r.More)) + pbencode.SizeNum(uint64(r.Count))
}

// EncodeRange returns the encoding of r, and its size.
func EncodeRange(r *pb.RangeResponse, pool *bufferpool.Pool) (mem.BufferSlice, int) {
	size := sizeRange(r)
	w := listWriter{pool: pool, bytesLeft: size}
	if len(r.Kvs) > 0 && len(r.Kvs[0].Value) >= minAliasBytes {
		w.out = make(mem.BufferSlice, 0, 2*len(r.Kvs)+2)
	}
	w.rangeAnswer(r)
	w.flush()
	return w.out, size
}

// encodeLongWrite encodes the response of a put, a delete or a transaction like a list, so that its values are not copied. It
// returns nil if m fits into one chunk, or is of an unsupported type.
func encodeLongWrite(m any, pool *bufferpool.Pool) mem.BufferSlice {
	size, ok := sizeAnswer(m)
	if !ok || size <= listChunkBytes {
		return nil
	}
	w := listWriter{pool: pool, bytesLeft: size}
	w.answer(m)
	w.flush()
	return w.out
}

// answerOf returns the response of a transaction's operation, and its tag. It returns nil for a nested transaction, which is
// left to the generic encoder.
func answerOf(op *pb.ResponseOp) (m any, tag byte) {
	switch r := op.Response.(type) {
	case *pb.ResponseOp_ResponsePut:
		return r.ResponsePut, opPutAnswer
	case *pb.ResponseOp_ResponseRange:
		return r.ResponseRange, opRangeAnswer
	case *pb.ResponseOp_ResponseDeleteRange:
		return r.ResponseDeleteRange, opDeleteAnswer
	}
	return nil, 0
}

// sizeAnswer returns the encoded size of m, or false if listWriter.answer cannot encode m.
func sizeAnswer(m any) (n int, ok bool) {
	switch r := m.(type) {
	case *pb.RangeResponse:
		n = sizeRange(r)
	case *pb.PutResponse:
		n = sizeHeaderField(r.Header)
		if r.PrevKv != nil {
			n += pbencode.SizeField(pbencode.SizeKV(r.PrevKv))
		}
	case *pb.DeleteRangeResponse:
		n = sizeHeaderField(r.Header) + pbencode.SizeNum(uint64(r.Deleted)) + sizeKVs(r.PrevKvs)
	case *pb.TxnResponse:
		n = sizeHeaderField(r.Header) + pbencode.SizeNum(numOf(r.Succeeded))
		for _, op := range r.Responses {
			answer, _ := answerOf(op)
			size, ok := sizeAnswer(answer)
			if !ok {
				return 0, false
			}
			n += pbencode.SizeField(pbencode.SizeField(size))
		}
	default:
		return 0, false
	}
	return n, true
}

// answer encodes m. REQUIRES: sizeAnswer accepts m.
func (w *listWriter) answer(m any) {
	switch r := m.(type) {
	case *pb.RangeResponse:
		w.rangeAnswer(r)
	case *pb.PutResponse:
		w.header(r.Header)
		if r.PrevKv != nil {
			w.kvs(putPrevious, []*mvccpb.KeyValue{r.PrevKv})
		}
	case *pb.DeleteRangeResponse:
		w.header(r.Header)
		w.num(deletedCount, uint64(r.Deleted))
		w.kvs(deletedKVs, r.PrevKvs)
	case *pb.TxnResponse:
		w.header(r.Header)
		w.num(txnSucceeded, numOf(r.Succeeded))
		for _, op := range r.Responses {
			answer, tag := answerOf(op)
			size, _ := sizeAnswer(answer)
			w.begin(txnAnswers, pbencode.SizeField(size))
			w.begin(tag, size)
			w.answer(answer)
		}
	}
}

func (w *listWriter) rangeAnswer(r *pb.RangeResponse) {
	w.header(r.Header)
	w.kvs(rangeKVs, r.Kvs)
	w.num(rangeMore, numOf(r.More))
	w.num(RangeCount, uint64(r.Count))
}

func (w *listWriter) header(h *pb.ResponseHeader) {
	if h != nil {
		w.begin(respHeader, SizeHeader(h))
		w.num(headCluster, h.ClusterId)
		w.num(headMember, h.MemberId)
		w.num(headRevision, uint64(h.Revision))
		w.num(headTerm, h.RaftTerm)
	}
}

func (w *listWriter) kvs(tag byte, kvs []*mvccpb.KeyValue) {
	for i, kv := range kvs {
		evaluate.Yield(i)
		w.begin(tag, pbencode.SizeKV(kv))
		w.bytes(pbencode.KVKey, kv.Key)
		w.num(pbencode.KVCreate, uint64(kv.CreateRevision))
		w.num(pbencode.KVMod, uint64(kv.ModRevision))
		w.num(pbencode.KVVersion, uint64(kv.Version))
		w.bytes(pbencode.KVValue, kv.Value)
		w.num(pbencode.KVLease, uint64(kv.Lease))
	}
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
