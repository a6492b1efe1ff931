package request

import (
	"slices"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/pkg/testing/kvreq"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/lease"
)

// The fuzzers generate arbitrary requests. Validating a request must never panic. If a request is valid, the
// gateway must be able to translate and answer it.

func seed(f *testing.F, messages ...proto.Message) {
	f.Helper()
	for _, m := range messages {
		b, err := proto.Marshal(m)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(b)
	}
	f.Add([]byte{})
	f.Add([]byte("\xff\xff\xff\xff"))
}

// Unknown fields never reach the log, so they do not count toward a request's size.
var discardUnknown = proto.UnmarshalOptions{DiscardUnknown: true}

func FuzzRange(f *testing.F) {
	seed(f,
		&pb.RangeRequest{Key: []byte("k")},
		&pb.RangeRequest{Key: []byte("k"), RangeEnd: []byte("\x00"), Limit: -1, Revision: -1, SortOrder: 2, SortTarget: 4},
		&pb.RangeRequest{Key: []byte("k"), SortOrder: -1, SortTarget: 99, MinModRevision: 3, CountOnly: true},
	)
	f.Fuzz(func(t *testing.T, data []byte) {
		r := new(pb.RangeRequest)
		if proto.Unmarshal(data, r) != nil {
			return
		}
		if CheckRangeStream(r) == nil && CheckRange(r) != nil {
			t.Fatal("RangeStream accepts a request that Range refuses")
		}
		if CheckRange(r) != nil {
			return
		}
		op := ToRange(r)
		if len(op.Key) == 0 || op.Limit < 0 ||
			op.SortOrder < 0 || op.SortOrder > evaluate.SortDescend || op.SortTarget < 0 || op.SortTarget > evaluate.SortByValue {
			t.Fatalf("an invalid request passed the check: %+v", op)
		}
	})
}

func FuzzPut(f *testing.F) {
	seed(f,
		&pb.PutRequest{Key: []byte("k"), Value: []byte("v"), Lease: 1, PrevKv: true},
		&pb.PutRequest{Key: []byte("k"), IgnoreValue: true, IgnoreLease: true},
	)
	f.Fuzz(func(t *testing.T, data []byte) {
		r := new(pb.PutRequest)
		if discardUnknown.Unmarshal(data, r) != nil || CheckPut(r) != nil {
			return
		}
		if (CheckPutSize(r, 100) == nil) != (CheckSize(r, 100) == nil) {
			t.Fatal("the quick size check disagrees with checkSize")
		}
		if op := ToPut(r); len(op.Key) == 0 || (op.IgnoreValue && len(op.Value) > 0) || (op.IgnoreLease && op.Lease != 0) {
			t.Fatalf("an invalid request passed the check: %+v", op)
		}
	})
}

func FuzzDelete(f *testing.F) {
	seed(f, &pb.DeleteRangeRequest{Key: []byte("k"), RangeEnd: []byte("a"), PrevKv: true})
	f.Fuzz(func(t *testing.T, data []byte) {
		r := new(pb.DeleteRangeRequest)
		if proto.Unmarshal(data, r) != nil || CheckDelete(r) != nil {
			return
		}
		if op := ToDelete(r); len(op.Key) == 0 {
			t.Fatalf("an invalid request passed the check: %+v", op)
		}
	})
}

func FuzzTxn(f *testing.F) {
	cmp := func(c *pb.Compare) *pb.Compare { c.Key = []byte("k"); return c }
	seed(f,
		&pb.TxnRequest{},
		&pb.TxnRequest{
			Compare: []*pb.Compare{cmp(&pb.Compare{Target: pb.Compare_MOD, TargetUnion: &pb.Compare_ModRevision{ModRevision: 3}})},
			Success: kvreq.Ops{kvreq.Put("k")}, Failure: kvreq.Ops{kvreq.Range("k", "")},
		},
		&pb.TxnRequest{Compare: []*pb.Compare{cmp(&pb.Compare{Target: 9, Result: 9}), cmp(&pb.Compare{Target: pb.Compare_VALUE, Result: -1})}},
		&pb.TxnRequest{Success: kvreq.Ops{kvreq.Del("a", "\x00"), kvreq.Put("k")}},
		&pb.TxnRequest{Success: kvreq.Ops{kvreq.Txn(kvreq.Ops{kvreq.Put("a"), kvreq.Range("a", "z")}, kvreq.Ops{kvreq.Del("a", "b")}), kvreq.Txn(nil, kvreq.Ops{kvreq.Put("b")}), kvreq.Del("c", "\x00")}},
		&pb.TxnRequest{Failure: kvreq.Ops{kvreq.Txn(kvreq.Ops{kvreq.Txn(kvreq.Ops{kvreq.Txn(nil, nil)}, nil)}, kvreq.Ops{{}})}},
	)
	f.Fuzz(func(t *testing.T, data []byte) {
		r := new(pb.TxnRequest)
		if discardUnknown.Unmarshal(data, r) != nil {
			return
		}
		const maxOps = 16
		if CheckTxn(r, maxOps) != nil {
			return
		}
		for _, branch := range []kvreq.Ops{r.Success, r.Failure} {
			if overlapsByDefinition(branch) {
				t.Fatalf("a key can change twice: %v", r)
			}
		}
		if (CheckTxnSize(r, 100) == nil) != (CheckSize(r, 100) == nil) {
			t.Fatal("the quick size check disagrees with checkSize")
		}
		call := ToTxn(r)
		if IsReadOnly(r) != readsOnly(&call.Txn) {
			t.Fatalf("read-only: %t: %v", IsReadOnly(r), r)
		}
		for _, succeeded := range []bool{true, false} {
			res := fakeTxnResult(&call.Txn, succeeded)
			a := new(TxnAnswer)
			resp := a.Fill(&call.Txn, &res)
			if _, err := proto.Marshal(resp); err != nil {
				t.Fatal(err)
			}
			if len(resp.Responses) != len(res.Responses) {
				t.Fatal("an operation has no answer")
			}
		}
	})
}

// readsOnly reports whether a translated transaction has only ranges, at any depth.
func readsOnly(txn *evaluate.Txn) bool {
	for _, op := range slices.Concat(txn.Success, txn.Failure) {
		_, isRange := op.(*evaluate.Range)
		if nested, ok := op.(*evaluate.Txn); !isRange && (!ok || !readsOnly(nested)) {
			return false
		}
	}
	return true
}

// fakeTxnResult returns a fake result that matches the structure of txn.
func fakeTxnResult(txn *evaluate.Txn, succeeded bool) evaluate.Result {
	res := evaluate.Result{Revision: 5, Succeeded: succeeded}
	list := txn.Failure
	if succeeded {
		list = txn.Success
	}
	kvs := []*mvccpb.KeyValue{{Key: []byte("k")}}
	for _, op := range list {
		r := evaluate.Result{Revision: 5}
		switch op := op.(type) {
		case *evaluate.Range:
			r.KVs = kvs
			r.Count = 1
		case *evaluate.Put, *evaluate.DeleteRange:
			r.PrevKVs = kvs
		case *evaluate.Txn:
			r = fakeTxnResult(op, succeeded)
		}
		res.Responses = append(res.Responses, r)
	}
	return res
}

func FuzzLeaseGrant(f *testing.F) {
	seed(f, &pb.LeaseGrantRequest{TTL: -1, ID: -1}, &pb.LeaseGrantRequest{TTL: lease.MaxTTL + 1})
	f.Fuzz(func(t *testing.T, data []byte) {
		r := new(pb.LeaseGrantRequest)
		if proto.Unmarshal(data, r) == nil && CheckLeaseGrant(r) == nil && r.TTL > lease.MaxTTL {
			t.Fatal("a TTL above lease.MaxTTL passed the check")
		}
	})
}
