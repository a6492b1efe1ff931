package kvsvc

import (
	"context"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"

	"github.com/pebbledash/pebbledash/gateway/internal/grpccodec"
	"github.com/pebbledash/pebbledash/gateway/internal/request"
	"github.com/pebbledash/pebbledash/gateway/internal/rpcerr"
	"github.com/pebbledash/pebbledash/gateway/internal/users"
	"github.com/pebbledash/pebbledash/storage/evaluate"
)

// DefaultChunkBytes limits the size of a RangeStream message, unless the message has only one key. A stream holds at
// most two messages in memory.
const DefaultChunkBytes = 256 << 10

// partsInMemory is the memory of a streamed list, in parts: one is read, one waits, one is sent, and one is for the cursor.
const partsInMemory = 4

// listStreamBytes is the claim of a streamed list.
const listStreamBytes = partsInMemory * DefaultChunkBytes

// Range reads keys at one revision. The response header always carries the current revision.
func (s *Server) Range(ctx context.Context, r *pb.RangeRequest) (*pb.RangeResponse, error) {
	if err := request.CheckRange(r); err != nil {
		return nil, err
	}
	res, err := s.read(ctx, new(request.ToRange(r)), r.Serializable, rangeReadRule(r))
	if err != nil {
		return nil, err
	}
	s.cfg.Resources.AfterRead(r, res.Revision)
	a := new(request.RangeAnswer)
	a.Fill(&res)
	s.FillHeader(&a.Header, res.Revision)
	return &a.Resp, nil
}

// read runs a range or a read-only transaction, if the given rule permits it.
func (s *Server) read(ctx context.Context, op evaluate.Op, serializable bool, may users.Rule) (res evaluate.Result, err error) {
	err = s.guardRead(ctx, serializable, may, func(checked evaluate.TableVersion) (err error) {
		res, err = s.store.Read(ctx, op, serializable, checked)
		return err
	})
	return res, err
}

// guardRead runs the callback, unless a CORRUPT alarm or the given rule forbids reading. It returns errors as gRPC
// status errors.
func (s *Server) guardRead(ctx context.Context, serializable bool, may users.Rule, read func(evaluate.TableVersion) error) error {
	// The alarm may have been raised while the read waited for a seat or a CPU slot.
	if s.IsSelfCorrupt() {
		return rpctypes.ErrGRPCCorrupt
	}
	by, err := s.Users.Identify(ctx)
	if err == nil {
		err = s.Users.Read(ctx, by, serializable, may, read)
	}
	return rpcerr.ToGRPC(err)
}

// rangeReadRule returns the permission rule for reading the range r.
func rangeReadRule(r *pb.RangeRequest) users.Rule {
	return func(by users.Caller) error { return by.CheckRead(r) }
}

// RangeStream is like Range, but sends the answer in chunks. Only the last chunk has Header, More and Count.
func (s *Server) RangeStream(r *pb.RangeRequest, stream grpc.ServerStreamingServer[pb.RangeStreamResponse]) error {
	return s.admitStream(r, stream)
}

func (s *Server) sendChunks(r *pb.RangeRequest, stream grpc.ServerStream) error {
	if s.IsSelfCorrupt() {
		return rpctypes.ErrGRPCCorrupt
	}
	if err := request.CheckRangeStream(r); err != nil {
		return err
	}
	by, err := s.Users.CheckStream(stream.Context(), r)
	if err != nil {
		return rpcerr.ToGRPC(err)
	}
	op := request.ToRange(r)

	part := grpccodec.ListPart{Pool: &s.cfg.Codec.Buffers, MaxBytes: s.cfg.StreamChunkBytes}
	defer part.Drop()
	send := func(end grpccodec.ListEnd) error {
		if err := by.RecheckStream(r); err != nil {
			return rpcerr.StreamError{Err: rpcerr.ToGRPC(err)}
		}
		if err := stream.SendMsg(part.Chunk(end)); err != nil {
			return rpcerr.StreamError{Err: err}
		}
		return nil
	}
	sendFull := func() error { return send(grpccodec.ListEnd{}) }
	res, err := s.walk(stream.Context(), &op, r.Serializable, &evaluate.Walk{
		Take: func(kv *mvccpb.KeyValue) error { return part.Add(kv, sendFull) },
	})
	if err == nil {
		err = send(grpccodec.ListEnd{Header: s.Header(res.Revision), More: res.More, Count: res.Count})
	}
	if err == nil && by.Identity.Revision != 0 && by.Identity.Revision != s.Users.Current().Revision() {
		err = rpctypes.ErrGRPCAuthOldRevision // As in etcd, fail if users or roles changed during the stream.
	}
	return rpcerr.ToGRPC(err)
}

// walk passes the keys of a range to w. If the request sorts by anything but the key, the whole range is first loaded
// into memory.
func (s *Server) walk(ctx context.Context, op *evaluate.Range, serializable bool, w *evaluate.Walk) (evaluate.Result, error) {
	if op.SortTarget == evaluate.SortByKey {
		return s.store.RangeStream(ctx, op, serializable, evaluate.TableVersion{}, w)
	}
	res, err := s.store.Read(ctx, op, serializable, evaluate.TableVersion{})
	for i := 0; err == nil && i < len(res.KVs); i++ {
		err = w.Take(res.KVs[i])
	}
	return res, err
}
