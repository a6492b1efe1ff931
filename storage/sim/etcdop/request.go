package etcdop

import (
	"fmt"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/pebbledash/pebbledash/storage/evaluate"
)

// Request converts a Range, Put, DeleteRange or Txn to etcd's RequestOp. It panics on any other operation.
func Request(op evaluate.Op) *pb.RequestOp {
	switch op := op.(type) {
	case *evaluate.Range:
		return &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{
			Key: op.Key, RangeEnd: op.End, Limit: op.Limit, Revision: op.Revision,
			SortTarget: pb.RangeRequest_SortTarget(op.SortTarget), SortOrder: pb.RangeRequest_SortOrder(op.SortOrder),
			KeysOnly: op.KeysOnly, CountOnly: op.CountOnly,
			MinModRevision: op.MinMod, MaxModRevision: op.MaxMod,
			MinCreateRevision: op.MinCreate, MaxCreateRevision: op.MaxCreate,
		}}}
	case *evaluate.Put:
		return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{
			Key: op.Key, Value: op.Value, Lease: op.Lease, PrevKv: op.PrevKV,
			IgnoreValue: op.IgnoreValue, IgnoreLease: op.IgnoreLease,
		}}}
	case *evaluate.DeleteRange:
		return &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{
			Key: op.Key, RangeEnd: op.End, PrevKv: op.PrevKV,
		}}}
	case *evaluate.Txn:
		t := &pb.TxnRequest{}
		for _, c := range op.Compare {
			t.Compare = append(t.Compare, compare(c))
		}
		for _, o := range op.Success {
			t.Success = append(t.Success, Request(o))
		}
		for _, o := range op.Failure {
			t.Failure = append(t.Failure, Request(o))
		}
		return &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: t}}
	default:
		panic(fmt.Sprintf("%T", op))
	}
}

func compare(c evaluate.Compare) *pb.Compare {
	p := &pb.Compare{
		Key: c.Key, RangeEnd: c.End,
		Target: []pb.Compare_CompareTarget{
			pb.Compare_VERSION, pb.Compare_CREATE, pb.Compare_MOD, pb.Compare_VALUE, pb.Compare_LEASE,
		}[c.Target],
		Result: []pb.Compare_CompareResult{
			pb.Compare_EQUAL, pb.Compare_GREATER, pb.Compare_LESS, pb.Compare_NOT_EQUAL,
		}[c.Result],
	}
	switch c.Target {
	case evaluate.CompareVersion:
		p.TargetUnion = &pb.Compare_Version{Version: c.Number}
	case evaluate.CompareCreate:
		p.TargetUnion = &pb.Compare_CreateRevision{CreateRevision: c.Number}
	case evaluate.CompareMod:
		p.TargetUnion = &pb.Compare_ModRevision{ModRevision: c.Number}
	case evaluate.CompareLease:
		p.TargetUnion = &pb.Compare_Lease{Lease: c.Number}
	case evaluate.CompareValue:
		p.TargetUnion = &pb.Compare_Value{Value: c.Value}
	}
	return p
}
