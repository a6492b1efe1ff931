package kvreq

import pb "go.etcd.io/etcd/api/v3/etcdserverpb"

// PutOf returns a request that writes a key.
func PutOf(key string) *pb.PutRequest { return &pb.PutRequest{Key: []byte(key), Value: []byte("v")} }

// KubeTxn returns an update as kube-apiserver sends it.
func KubeTxn(key string, mod int64) *pb.TxnRequest {
	return &pb.TxnRequest{
		Compare: []*pb.Compare{{Key: []byte(key), Target: pb.Compare_MOD, TargetUnion: &pb.Compare_ModRevision{ModRevision: mod}}},
		Success: Ops{Put(key)},
		Failure: Ops{Range(key, "")},
	}
}

// These constructors keep the test tables short.

// Range returns an operation that reads keys.
func Range(key, end string) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestRange{
		RequestRange: &pb.RangeRequest{Key: []byte(key), RangeEnd: []byte(end)},
	}}
}

// Put returns an operation that writes a key.
func Put(key string) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{
		RequestPut: &pb.PutRequest{Key: []byte(key), Value: []byte("v")},
	}}
}

// Del returns an operation that deletes keys.
func Del(key, end string) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{
		RequestDeleteRange: &pb.DeleteRangeRequest{Key: []byte(key), RangeEnd: []byte(end)},
	}}
}

// Txn returns a nested transaction.
func Txn(success, failure []*pb.RequestOp) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{
		RequestTxn: &pb.TxnRequest{Success: success, Failure: failure},
	}}
}

// Ops is a branch of a transaction.
type Ops = []*pb.RequestOp
