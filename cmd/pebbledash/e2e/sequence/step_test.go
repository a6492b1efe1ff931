package sequence

import (
	"context"
	"errors"
	"fmt"
	"io"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/sim"
	"github.com/pebbledash/pebbledash/storage/sim/etcdop"
)

// A step is one request of a sequence.
type step struct {
	// member is the index of the member that receives the request.
	member int
	// req is a WatchCreateRequest, a WatchCancelRequest, or any request type that send() supports.
	req proto.Message
	// op is the same request in the model's form, or nil if the model does not need it.
	op evaluate.Op
	// stream is set if a RangeRequest is to be sent as a RangeStream.
	stream bool
	// watch is the number of the watch to create or cancel. streamIndex is the index of its stream.
	watch, streamIndex int
}

// local reports whether a member answers the step from its own state, without asking the leader.
func (s step) local() bool {
	switch r := s.req.(type) {
	case *pb.RangeRequest:
		return r.Serializable
	case *pb.TxnRequest:
		return serializable(r)
	case *pb.LeaseTimeToLiveRequest, *pb.LeaseLeasesRequest, *pb.LeaseKeepAliveRequest, *pb.HashKVRequest,
		*pb.WatchCreateRequest, *pb.WatchCancelRequest:
		return true
	default:
		return false
	}
}

// serializable reports whether etcd serves a transaction locally: it has only serializable reads.
func serializable(t *pb.TxnRequest) bool {
	for _, ops := range [][]*pb.RequestOp{t.Success, t.Failure} {
		for _, op := range ops {
			if r := op.GetRequestRange(); r == nil || !r.Serializable {
				return false
			}
		}
	}
	return true
}

func (s step) String() string {
	text := fmt.Sprintf("%T{%s}", s.req, prototext.MarshalOptions{}.Format(s.req))
	if s.op != nil {
		text = sim.FormatOp(s.op)
	}
	switch r := s.req.(type) {
	case *pb.RangeRequest:
		if s.stream {
			text += " as RangeStream"
		}
		if r.Serializable {
			text += " serializable"
		}
	case *pb.TxnRequest:
		if serializable(r) {
			text += " serializable"
		}
	case *pb.WatchCreateRequest, *pb.WatchCancelRequest:
		text = fmt.Sprintf("watch number %d on stream %d: %s", s.watch, s.streamIndex, text)
	}
	return fmt.Sprintf("at m%d: %s", s.member+1, text)
}

// answer is a response or an error.
type answer struct {
	resp proto.Message
	err  error
}

func (a answer) String() string {
	if a.err != nil {
		st := status.Convert(a.err)
		return fmt.Sprintf("%v: %s", st.Code(), st.Message())
	}
	return prototext.MarshalOptions{}.Format(a.resp)
}

// equal compares two answers. Errors are compared by code and text.
func (a answer) equal(b answer) bool {
	if a.err != nil || b.err != nil {
		return a.err != nil && b.err != nil && a.String() == b.String()
	}
	return proto.Equal(a.resp, b.resp)
}

// toAnswer converts a call's results to an answer.
func toAnswer[R proto.Message](r R, err error) answer {
	if err != nil {
		return answer{err: err}
	}
	return answer{resp: r}
}

// send sends a request that has one answer.
func send(ctx context.Context, conn *grpc.ClientConn, s step) answer {
	kv := pb.NewKVClient(conn)
	lease := pb.NewLeaseClient(conn)
	switch r := s.req.(type) {
	case *pb.RangeRequest:
		if s.stream {
			return rangeStream(ctx, kv, r)
		}
		return toAnswer(kv.Range(ctx, r))
	case *pb.PutRequest:
		return toAnswer(kv.Put(ctx, r))
	case *pb.DeleteRangeRequest:
		return toAnswer(kv.DeleteRange(ctx, r))
	case *pb.TxnRequest:
		return toAnswer(kv.Txn(ctx, r))
	case *pb.CompactionRequest:
		return toAnswer(kv.Compact(ctx, r))
	case *pb.LeaseGrantRequest:
		return toAnswer(lease.LeaseGrant(ctx, r))
	case *pb.LeaseRevokeRequest:
		return toAnswer(lease.LeaseRevoke(ctx, r))
	case *pb.LeaseTimeToLiveRequest:
		return toAnswer(lease.LeaseTimeToLive(ctx, r))
	case *pb.LeaseLeasesRequest:
		return toAnswer(lease.LeaseLeases(ctx, r))
	case *pb.LeaseKeepAliveRequest:
		return keepAlive(ctx, lease, r)
	case *pb.HashKVRequest:
		return toAnswer(pb.NewMaintenanceClient(conn).HashKV(ctx, r))
	default:
		return answer{err: fmt.Errorf("%T can not be sent", r)}
	}
}

// rangeStream calls RangeStream and joins the chunks into one response, as a client does.
func rangeStream(ctx context.Context, kv pb.KVClient, r *pb.RangeRequest) answer {
	stream, err := kv.RangeStream(ctx, r)
	if err != nil {
		return answer{err: err}
	}
	whole := &pb.RangeResponse{}
	for {
		chunk, err := stream.Recv()
		switch {
		case errors.Is(err, io.EOF):
			return answer{resp: whole}
		case err != nil:
			return answer{err: err}
		case whole.Header != nil:
			return answer{err: errors.New("a chunk follows the one with the header")}
		}
		proto.Merge(whole, chunk.RangeResponse)
	}
}

func keepAlive(ctx context.Context, lease pb.LeaseClient, r *pb.LeaseKeepAliveRequest) answer {
	stream, err := lease.LeaseKeepAlive(ctx)
	if err != nil {
		return answer{err: err}
	}
	if err := stream.Send(r); err != nil {
		return answer{err: err}
	}
	a := toAnswer(stream.Recv())
	if err := stream.CloseSend(); err != nil && a.err == nil {
		a.err = err
	}
	return a
}

// request translates an op into etcd's protocol.
func request(op evaluate.Op) proto.Message {
	switch op := op.(type) {
	case *evaluate.Compact:
		return &pb.CompactionRequest{Revision: op.Revision, Physical: true}
	case *evaluate.LeaseGrant:
		return &pb.LeaseGrantRequest{ID: op.ID, TTL: op.TTL}
	case *evaluate.LeaseRevoke:
		return &pb.LeaseRevokeRequest{ID: op.ID}
	case *evaluate.Range:
		return etcdop.Request(op).GetRequestRange()
	case *evaluate.Put:
		return etcdop.Request(op).GetRequestPut()
	case *evaluate.DeleteRange:
		return etcdop.Request(op).GetRequestDeleteRange()
	default:
		return etcdop.Request(op).GetRequestTxn()
	}
}
