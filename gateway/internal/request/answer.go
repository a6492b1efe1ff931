package request

import (
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/pebbledash/pebbledash/storage/evaluate"
)

// This file turns the store's results into responses. Each response is allocated together with its header.

// RangeAnswer is a RangeResponse with its header.
type RangeAnswer struct {
	Resp   pb.RangeResponse
	Header pb.ResponseHeader
}

// Fill builds the response from res. The caller must fill in the header.
func (a *RangeAnswer) Fill(res *evaluate.Result) *pb.RangeResponse {
	a.Resp.Header = &a.Header
	a.Resp.Kvs = res.KVs
	a.Resp.More = res.More
	a.Resp.Count = res.Count
	return &a.Resp
}

type putAnswer struct {
	resp   pb.PutResponse
	Header pb.ResponseHeader
}

func (a *putAnswer) Fill(res *evaluate.Result) *pb.PutResponse {
	a.resp.Header = &a.Header
	if len(res.PrevKVs) > 0 {
		a.resp.PrevKv = res.PrevKVs[0]
	}
	return &a.resp
}

// DeleteAnswer is a DeleteRangeResponse with its header.
type DeleteAnswer struct {
	resp   pb.DeleteRangeResponse
	Header pb.ResponseHeader
}

// Fill builds the response from res. The caller must fill in the header.
func (a *DeleteAnswer) Fill(res *evaluate.Result) *pb.DeleteRangeResponse {
	a.resp.Header = &a.Header
	a.resp.Deleted = res.Deleted
	a.resp.PrevKvs = res.PrevKVs
	return &a.resp
}

// TxnAnswer is a TxnResponse with its header.
type TxnAnswer struct {
	resp   pb.TxnResponse
	Header pb.ResponseHeader
	// ops and opPtrs provide the memory for resp.Responses if the transaction ran only one operation. This saves
	// allocations.
	ops    [1]pb.ResponseOp
	opPtrs [1]*pb.ResponseOp
}

// Fill builds the response to txn from res. The caller must fill in the top-level header. As in etcd, the header of
// each operation holds only the revision, and the header of a nested transaction is empty.
func (a *TxnAnswer) Fill(txn *evaluate.Txn, res *evaluate.Result) *pb.TxnResponse {
	a.resp.Header = &a.Header
	a.resp.Succeeded = res.Succeeded
	ops := txn.Failure
	if res.Succeeded {
		ops = txn.Success
	}
	switch n := len(res.Responses); n {
	case 0:
	case 1:
		a.opPtrs[0] = &a.ops[0]
		a.resp.Responses = a.opPtrs[:]
	default:
		answers := make([]pb.ResponseOp, n)
		ptrs := make([]*pb.ResponseOp, n)
		for i := range answers {
			ptrs[i] = &answers[i]
		}
		a.resp.Responses = ptrs
	}
	for i, to := range a.resp.Responses {
		fillOp(to, ops[i], &res.Responses[i])
	}
	return &a.resp
}

func fillOp(to *pb.ResponseOp, op evaluate.Op, res *evaluate.Result) {
	switch op := op.(type) {
	case *evaluate.Range:
		a := &struct {
			op pb.ResponseOp_ResponseRange
			RangeAnswer
		}{}
		a.op.ResponseRange = a.Fill(res)
		a.Header.Revision = res.Revision
		to.Response = &a.op
	case *evaluate.Put:
		a := &struct {
			op pb.ResponseOp_ResponsePut
			putAnswer
		}{}
		a.op.ResponsePut = a.Fill(res)
		a.Header.Revision = res.Revision
		to.Response = &a.op
	case *evaluate.DeleteRange:
		a := &struct {
			op pb.ResponseOp_ResponseDeleteRange
			DeleteAnswer
		}{}
		a.op.ResponseDeleteRange = a.Fill(res)
		a.Header.Revision = res.Revision
		to.Response = &a.op
	case *evaluate.Txn:
		a := &struct {
			op pb.ResponseOp_ResponseTxn
			TxnAnswer
		}{}
		a.op.ResponseTxn = a.Fill(op, res)
		to.Response = &a.op
	default:
		// ToTxn produces only the operations above.
		panic("gateway: unknown operation in a transaction")
	}
}

// ReusedAnswers holds response structs for reuse. Building a response overwrites the previous response, so encode each
// response right away.
type ReusedAnswers struct {
	Put *putAnswer
	Txn *TxnAnswer
}

// ResetOrNew zeroes the value that *p points to, and returns *p. If *p is nil, it allocates a new value.
func ResetOrNew[A any](p **A) *A {
	if *p == nil {
		*p = new(A)
	} else {
		var zero A
		**p = zero
	}
	return *p
}
