package requests

import pb "go.etcd.io/etcd/api/v3/etcdserverpb"

// Create returns a transaction that creates an object if it does not exist.
func Create(key, value []byte, lease int64) *pb.TxnRequest {
	return &pb.TxnRequest{Compare: ifMod(key, 0), Success: put(key, value, lease)}
}

// Update returns a transaction that replaces an object if the object still has modRevision. Otherwise the transaction
// reads the object.
func Update(key []byte, modRevision int64, value []byte) *pb.TxnRequest {
	return &pb.TxnRequest{Compare: ifMod(key, modRevision), Success: put(key, value, 0), Failure: read(key)}
}

// Delete returns a transaction that deletes an object if the object still has modRevision. Otherwise the transaction
// reads the object.
func Delete(key []byte, modRevision int64) *pb.TxnRequest {
	return &pb.TxnRequest{
		Compare: ifMod(key, modRevision),
		Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{Key: key}}}},
		Failure: read(key),
	}
}

func ifMod(key []byte, mod int64) []*pb.Compare {
	return []*pb.Compare{{
		Key: key, Result: pb.Compare_EQUAL, Target: pb.Compare_MOD, TargetUnion: &pb.Compare_ModRevision{ModRevision: mod},
	}}
}

func put(key, value []byte, lease int64) []*pb.RequestOp {
	return []*pb.RequestOp{{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: key, Value: value, Lease: lease}}}}
}

func read(key []byte) []*pb.RequestOp {
	return []*pb.RequestOp{{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: key}}}}
}
