package grpccodec

import (
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/encoding/protowire"
)

// The numbers of the fields that lead to a request's first key.
const (
	// keyField is the key in a range, a put and a delete.
	keyField        = 1
	compareField    = 1
	compareKeyField = 3
	// failureField is the last field of a transaction.
	failureField = 3
	// nestedTxnField is the transaction in an operation.
	nestedTxnField = 4
)

// PeekKey returns the first key that a request of the KV service names, from the beginning of its encoding. It returns as
// much of the key as has arrived, or nil. Encoders write the fields in order, so the key comes before any value.
func PeekKey(method string, start []byte) []byte {
	switch method {
	case pb.KV_Put_FullMethodName, pb.KV_Range_FullMethodName, pb.KV_DeleteRange_FullMethodName:
		return peekField(start, keyField)
	case pb.KV_Txn_FullMethodName:
		field, content := peekFirst(start)
		if field == compareField {
			return peekField(content, compareKeyField)
		}
		if field, content = peekFirst(content); field != nestedTxnField {
			return peekField(content, keyField)
		}
	}
	return nil
}

// peekField returns the content of the first field of bytes, if it has the given number.
func peekField(start []byte, want protowire.Number) []byte {
	if field, content := peekFirst(start); field == want {
		return content
	}
	return nil
}

// peekFirst returns the first field of bytes, or its beginning. It skips the varints before it.
func peekFirst(start []byte) (field protowire.Number, content []byte) {
	for {
		field, kind, n := protowire.ConsumeTag(start)
		if n < 0 || (kind != protowire.VarintType && kind != protowire.BytesType) {
			return 0, nil
		}
		value, m := protowire.ConsumeVarint(start[n:])
		if m < 0 {
			return 0, nil
		}
		start = start[n+m:]
		if kind == protowire.BytesType {
			return field, start[:min(value, uint64(len(start)))]
		}
	}
}

// FirstKey is like PeekKey, for a decoded request.
func FirstKey(req any) []byte {
	switch r := req.(type) {
	case interface{ GetKey() []byte }:
		return r.GetKey()
	case *pb.TxnRequest:
		if len(r.Compare) > 0 {
			return r.Compare[0].GetKey()
		}
		ops := r.Success
		if len(ops) == 0 {
			ops = r.Failure
		}
		if len(ops) == 0 {
			return nil
		}
		switch op := ops[0].GetRequest().(type) {
		case *pb.RequestOp_RequestPut:
			return op.RequestPut.GetKey()
		case *pb.RequestOp_RequestRange:
			return op.RequestRange.GetKey()
		case *pb.RequestOp_RequestDeleteRange:
			return op.RequestDeleteRange.GetKey()
		}
	}
	return nil
}
