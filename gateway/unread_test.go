package gateway

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/proto"
)

// dialStaticWindow connects with stream windows that do not grow by themselves.
func dialStaticWindow(t *testing.T, addr string) *grpc.ClientConn {
	t.Helper()
	return dial(t, addr, grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithStaticStreamWindowSize(1<<16))
}

// A client sends many Range requests and leaves the answers unread. This must not block a later put. The server may
// drop unsent answers to save memory, but must compute them again later.
func TestUnreadRangesDoNotBlockPut(t *testing.T) {
	const calls, size = 100, 1 << 20
	r := newAsyncRig(t, Config{})
	cc := dialStaticWindow(t, r.addr)
	put := func() {
		_, err := pb.NewKVClient(cc).Put(testContext(t), &pb.PutRequest{Key: []byte("k"), Value: make([]byte, size)})
		require.NoError(t, err)
	}
	put()
	streams := make([]grpc.ClientStream, calls)
	for i := range streams {
		s, err := cc.NewStream(t.Context(), &grpc.StreamDesc{}, pb.KV_Range_FullMethodName)
		require.NoError(t, err)
		require.NoError(t, s.SendMsg(&pb.RangeRequest{Key: []byte("k")}))
		streams[i] = s
	}
	require.Eventually(t, func() bool { return r.server.codec.Sent.Load() > calls*size }, 2*time.Minute, time.Millisecond)
	put()
	var readers errgroup.Group
	for _, s := range streams {
		readers.Go(func() error { return s.RecvMsg(new(pb.RangeResponse)) })
	}
	if err := readers.Wait(); err != nil {
		// On a slow machine, the server may have reset the oldest streams because they were unread for too long.
		require.ErrorContains(t, err, "INTERNAL_ERROR")
	}
	require.Greater(t, r.server.codec.Sent.Load(), int64((calls+1)*size), "no read was repeated")
}

func TestIsReadOnlyAnswer(t *testing.T) {
	txn := func(ops ...*pb.ResponseOp) *pb.TxnResponse { return &pb.TxnResponse{Responses: ops} }
	nest := func(op *pb.ResponseOp) *pb.ResponseOp {
		return &pb.ResponseOp{Response: &pb.ResponseOp_ResponseTxn{ResponseTxn: txn(op)}}
	}
	read := &pb.ResponseOp{Response: &pb.ResponseOp_ResponseRange{ResponseRange: &pb.RangeResponse{}}}
	write := &pb.ResponseOp{Response: &pb.ResponseOp_ResponsePut{ResponsePut: &pb.PutResponse{}}}
	for answer, want := range map[proto.Message]bool{
		&pb.RangeResponse{}: true, txn(read, nest(read)): true,
		&pb.PutResponse{}: false, &pb.DeleteRangeResponse{}: false, txn(read, write): false, txn(read, nest(write)): false,
	} {
		require.Equal(t, want, isReadOnlyAnswer(answer), "%T %[1]v", answer)
	}
}
