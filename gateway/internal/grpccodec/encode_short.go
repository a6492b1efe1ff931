package grpccodec

import (
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/pebbledash/pebbledash/gateway/internal/pbencode"
	"github.com/pebbledash/pebbledash/gateway/internal/transport"
)

// Most responses have only a key or two. This file encodes such responses straight into the output buffer of
// gateway/internal/transport.

// These protobuf tags are fixed by etcd's protocol.
const (
	putPrevious    = 2<<3 | 2
	deletedCount   = 2 << 3
	deletedKVs     = 3<<3 | 2
	txnSucceeded   = 2 << 3
	txnAnswers     = 3<<3 | 2
	opRangeAnswer  = 1<<3 | 2
	opPutAnswer    = 2<<3 | 2
	opDeleteAnswer = 3<<3 | 2
)

// AppendShort appends the encoding of the response m to b. It returns false if m is too long or of an unsupported type.
func (c *Codec) AppendShort(b []byte, m any) ([]byte, bool) {
	to := b
	ok := false
	switch m := m.(type) {
	case *pb.PutResponse:
		to, ok = appendPut(b, m)
	case *pb.RangeResponse:
		to, ok = appendRange(b, m)
	case *pb.DeleteRangeResponse:
		to, ok = appendDeleted(b, m)
	case *pb.TxnResponse:
		to, ok = appendTxn(b, m)
	}
	n := len(to) - len(b)
	if !ok || n > transport.MaxShort {
		return b, false
	}
	c.Sent.Add(int64(n))
	return to, true
}

// appendKVs appends kvs as fields with the given tag. It returns false if their total size exceeds
// transport.MaxShort.
func appendKVs(b []byte, tag byte, kvs ...*mvccpb.KeyValue) ([]byte, bool) {
	n := len(b) + transport.MaxShort
	for _, kv := range kvs {
		size := pbencode.SizeKV(kv)
		if len(b)+size > n {
			return b, false
		}
		b = pbencode.AppendKV(pbencode.AppendHead(b, tag, size), kv)
	}
	return b, true
}

func appendPut(b []byte, r *pb.PutResponse) ([]byte, bool) {
	b = AppendAnswerHeader(b, r.Header)
	if r.PrevKv == nil {
		return b, true
	}
	return appendKVs(b, putPrevious, r.PrevKv)
}

func appendRange(b []byte, r *pb.RangeResponse) ([]byte, bool) {
	b, ok := appendKVs(AppendAnswerHeader(b, r.Header), rangeKVs, r.Kvs...)
	if r.More {
		b = pbencode.AppendNum(b, rangeMore, 1)
	}
	return pbencode.AppendNum(b, RangeCount, uint64(r.Count)), ok
}

func appendDeleted(b []byte, r *pb.DeleteRangeResponse) ([]byte, bool) {
	b = pbencode.AppendNum(AppendAnswerHeader(b, r.Header), deletedCount, uint64(r.Deleted))
	return appendKVs(b, deletedKVs, r.PrevKvs...)
}

func appendTxn(b []byte, r *pb.TxnResponse) ([]byte, bool) {
	b = AppendAnswerHeader(b, r.Header)
	if r.Succeeded {
		b = pbencode.AppendNum(b, txnSucceeded, 1)
	}
	maxLen := len(b) + transport.MaxShort
	for _, op := range r.Responses {
		outer := len(b) + 2
		b = append(b, txnAnswers, 0)
		var ok bool
		if b, ok = appendOp(b, op); !ok || len(b) > maxLen {
			return b, false
		}
		b = endField(b, outer)
	}
	return b, true
}

func appendOp(b []byte, op *pb.ResponseOp) (to []byte, ok bool) {
	at := len(b) + 2
	switch r := op.Response.(type) {
	case *pb.ResponseOp_ResponsePut:
		to, ok = appendPut(append(b, opPutAnswer, 0), r.ResponsePut)
	case *pb.ResponseOp_ResponseRange:
		to, ok = appendRange(append(b, opRangeAnswer, 0), r.ResponseRange)
	case *pb.ResponseOp_ResponseDeleteRange:
		to, ok = appendDeleted(append(b, opDeleteAnswer, 0), r.ResponseDeleteRange)
	default: // Nested transactions are left to the generic encoder.
		return b, false
	}
	return endField(to, at), ok
}

// endField writes the length of the field b[at:] into the reserved byte b[at-1]. If the length needs more than one
// byte, endField shifts the field to make room.
func endField(b []byte, at int) []byte {
	n := len(b) - at
	if extraBytes := protowire.SizeVarint(uint64(n)) - 1; extraBytes > 0 {
		b = append(b, make([]byte, extraBytes)...)
		copy(b[at+extraBytes:], b[at:])
	}
	protowire.AppendVarint(b[:at-1], uint64(n))
	return b
}
