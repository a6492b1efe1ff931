package grpccodec

import (
	"errors"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
)

// This file decodes the most common requests without copying: puts, single-key reads, and kube-apiserver's
// transactions. Others are left to protobuf.

// errNeedsGoroutine means that decoding a request would copy more than MaxAsyncBytes. Such a copy would delay the
// goroutine that reads the connection.
var errNeedsGoroutine = errors.New("gateway: the request is too large to decode inline, and needs its own goroutine")

// DecodeShort decodes a Put, DeleteRange, Txn or Range request from b. The result may share memory with b. A Put
// request is decoded into *put, which the caller provides. DecodeShort rejects any input that protobuf rejects, and may
// also return errNeedsGoroutine.
func (c *Codec) DecodeShort(method string, b []byte, put *pb.PutRequest) (req any, err error) {
	f := fieldDecoder{b: b}
	switch method {
	case pb.KV_Put_FullMethodName:
		f.put(put)
		req = put
	case pb.KV_DeleteRange_FullMethodName:
		r := new(pb.DeleteRangeRequest)
		f.delete(r)
		req = r
	case pb.KV_Txn_FullMethodName:
		t := new(shortTxn)
		f.txn(t)
		req = &t.txn
	default:
		r := new(pb.RangeRequest)
		f.get(r)
		req = r
	}
	if !f.unsupported {
		return req, nil
	}
	if len(b) > MaxAsyncBytes {
		return req, errNeedsGoroutine
	}
	return req, c.unmarshal(b, req.(proto.Message)) // Unmarshal resets the message first.
}

// UnmarshalNoCopy implements transport.Config.DecodeNoCopy. It tries to decode b into v without copying, and reports
// whether it succeeded.
func (c *Codec) UnmarshalNoCopy(b []byte, v any) bool {
	f := fieldDecoder{b: b}
	switch r := v.(type) {
	case *pb.PutRequest:
		f.put(r)
	case *pb.TxnRequest:
		t := new(shortTxn)
		f.txn(t)
		r.Compare = t.txn.Compare
		r.Success = t.txn.Success
		r.Failure = t.txn.Failure
	default: // Other requests contain no large values, so the regular decoder can copy them cheaply.
		return false
	}
	if f.unsupported {
		proto.Reset(v.(proto.Message))
		return false
	}
	c.Received.Add(int64(len(b)))
	return true
}

// shortTxn holds all parts of a typical kube-apiserver transaction, so that decoding it needs only one allocation.
type shortTxn struct {
	txn              pb.TxnRequest
	compare          pb.Compare
	mod              pb.Compare_ModRevision
	compares         [1]*pb.Compare
	success, failure shortOp
}

type shortOp struct {
	op  pb.RequestOp
	ops [1]*pb.RequestOp
	// Each pair of fields below is a request and its oneof wrapper. An operation uses only one of the three pairs.
	put      pb.PutRequest
	ofPut    pb.RequestOp_RequestPut
	get      pb.RangeRequest
	ofGet    pb.RequestOp_RequestRange
	delete   pb.DeleteRangeRequest
	ofDelete pb.RequestOp_RequestDeleteRange
}

// fieldDecoder reads a protobuf message one field at a time. It hard-codes the field numbers of etcd's requests, which
// never change.
type fieldDecoder struct {
	b []byte
	// unsupported is set if the message has a field that this file cannot decode.
	unsupported bool
}

// next returns the tag of the next field, and its value as a number or as bytes. The tag is 0 at the end.
func (f *fieldDecoder) next() (tag byte, n uint64, v []byte) {
	const (
		number          = 0
		length          = 2
		continuationBit = 0x80
	)
	if len(f.b) == 0 || f.unsupported {
		return 0, 0, nil
	}
	size := -1
	if tag = f.b[0]; tag < continuationBit {
		switch tag & 7 {
		case number:
			n, size = protowire.ConsumeVarint(f.b[1:])
		case length:
			v, size = protowire.ConsumeBytes(f.b[1:])
		}
	}
	if size < 0 || tag>>3 == 0 {
		f.unsupported = true
		return 0, 0, nil
	}
	f.b = f.b[1+size:]
	return tag, n, v[:len(v):len(v)]
}

func (f *fieldDecoder) put(r *pb.PutRequest) {
	for {
		switch tag, n, v := f.next(); tag {
		case 0:
			return
		case 1<<3 | 2:
			r.Key = v
		case 2<<3 | 2:
			r.Value = v
		case 3 << 3:
			r.Lease = int64(n)
		case 4 << 3:
			r.PrevKv = n != 0
		case 5 << 3:
			r.IgnoreValue = n != 0
		case 6 << 3:
			r.IgnoreLease = n != 0
		default:
			f.unsupported = true
		}
	}
}

func (f *fieldDecoder) get(r *pb.RangeRequest) {
	for {
		switch tag, n, v := f.next(); tag {
		case 0:
			return
		case 1<<3 | 2:
			r.Key = v
		case 2<<3 | 2:
			r.RangeEnd = v
		case 3 << 3:
			r.Limit = int64(n)
		case 4 << 3:
			r.Revision = int64(n)
		case 7 << 3:
			r.Serializable = n != 0
		case 8 << 3:
			r.KeysOnly = n != 0
		case 9 << 3:
			r.CountOnly = n != 0
		default:
			f.unsupported = true
		}
	}
}

func (f *fieldDecoder) delete(r *pb.DeleteRangeRequest) {
	for {
		switch tag, n, v := f.next(); tag {
		case 0:
			return
		case 1<<3 | 2:
			r.Key = v
		case 2<<3 | 2:
			r.RangeEnd = v
		case 3 << 3:
			r.PrevKv = n != 0
		default:
			f.unsupported = true
		}
	}
}

func (f *fieldDecoder) txn(t *shortTxn) {
	for {
		tag, _, v := f.next()
		in := fieldDecoder{b: v}
		switch {
		case tag == 0:
			return
		case tag == 1<<3|2 && t.txn.Compare == nil:
			t.compares[0] = &t.compare
			t.txn.Compare = t.compares[:]
			in.compare(t)
		case tag == 2<<3|2 && t.txn.Success == nil:
			t.txn.Success = in.op(&t.success)
		case tag == 3<<3|2 && t.txn.Failure == nil:
			t.txn.Failure = in.op(&t.failure)
		default:
			in.unsupported = true
		}
		f.unsupported = f.unsupported || in.unsupported
	}
}

func (f *fieldDecoder) compare(t *shortTxn) {
	c := &t.compare
	for {
		switch tag, n, v := f.next(); tag {
		case 0:
			return
		case 1 << 3:
			c.Result = pb.Compare_CompareResult(n)
		case 2 << 3:
			c.Target = pb.Compare_CompareTarget(n)
		case 3<<3 | 2:
			c.Key = v
		case 6 << 3:
			t.mod.ModRevision = int64(n)
			c.TargetUnion = &t.mod
		default:
			f.unsupported = true
		}
	}
}

// op decodes a transaction's success or failure branch. This decoder supports only branches with a single operation.
func (f *fieldDecoder) op(o *shortOp) []*pb.RequestOp {
	o.ops[0] = &o.op
	tag, _, v := f.next()
	in := fieldDecoder{b: v}
	switch tag {
	case 1<<3 | 2:
		o.ofGet.RequestRange = &o.get
		o.op.Request = &o.ofGet
		in.get(&o.get)
	case 2<<3 | 2:
		o.ofPut.RequestPut = &o.put
		o.op.Request = &o.ofPut
		in.put(&o.put)
	case 3<<3 | 2:
		o.ofDelete.RequestDeleteRange = &o.delete
		o.op.Request = &o.ofDelete
		in.delete(&o.delete)
	default:
		f.unsupported = true
	}
	f.unsupported = f.unsupported || in.unsupported || len(f.b) > 0
	return o.ops[:]
}

// MaxAsyncBytes limits the size of the requests that a batch of calls copies, and of the responses that it encodes. The
// calls of a batch share one goroutine, so a larger message would delay them all.
const MaxAsyncBytes = 32 << 10
