package gateway

import (
	"context"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// Txn runs a transaction. A read-only transaction bypasses the raft log. Any other transaction is handled as a
// write (write.go).
func (s *kvServer) Txn(ctx context.Context, r *pb.TxnRequest) (*pb.TxnResponse, error) {
	if !isReadOnly(r) {
		return typed[*pb.TxnResponse](s.writer.write(ctx, r))
	}
	if err := checkTxn(r, s.cfg.MaxTxnOps); err != nil {
		return nil, err
	}
	call := toTxn(r)
	res, err := s.read(ctx, &call.txn, call.serializable, func(by Caller) error { return s.users.CheckRequest(ctx, by, r) })
	if err != nil {
		return nil, err
	}
	a := new(txnAnswer)
	s.fillHeader(&a.header, res.Revision)
	return a.fill(&call.txn, &res), nil
}

// isReadOnly reports whether a transaction has only reads, in both branches and in all nested transactions.
func isReadOnly(r *pb.TxnRequest) bool {
	for _, branch := range [...][]*pb.RequestOp{r.GetSuccess(), r.GetFailure()} {
		for _, op := range branch {
			switch u := op.GetRequest().(type) {
			case *pb.RequestOp_RequestPut, *pb.RequestOp_RequestDeleteRange:
				return false
			case *pb.RequestOp_RequestTxn:
				if !isReadOnly(u.RequestTxn) {
					return false
				}
			}
		}
	}
	return true
}
