package kvsvc

import (
	"context"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/pebbledash/pebbledash/gateway/internal/request"
	"github.com/pebbledash/pebbledash/gateway/internal/users"
)

// Txn runs a transaction. A read-only transaction bypasses the raft log. Any other transaction is handled as a
// write (write.go).
func (s *Server) Txn(ctx context.Context, r *pb.TxnRequest) (*pb.TxnResponse, error) {
	if !request.IsReadOnly(r) {
		return typed[*pb.TxnResponse](s.writer.write(ctx, r))
	}
	if err := request.CheckTxn(r, s.cfg.MaxTxnOps); err != nil {
		return nil, err
	}
	call := request.ToTxn(r)
	res, err := s.read(ctx, &call.Txn, call.Serializable, func(by users.Caller) error { return s.Users.CheckRequest(ctx, by, r) })
	if err != nil {
		return nil, err
	}
	a := new(request.TxnAnswer)
	s.FillHeader(&a.Header, res.Revision)
	return a.Fill(&call.Txn, &res), nil
}
