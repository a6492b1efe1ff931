package gateway

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
)

// dialStaticWindow connects with stream windows that do not grow by themselves.
func dialStaticWindow(t *testing.T, addr string) *grpc.ClientConn {
	t.Helper()
	return dial(t, addr, grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithStaticStreamWindowSize(1<<16))
}

// A client sends many Range requests and leaves the answers unread. This must not block a later put. The reads beyond
// the connection's part of the memory wait.
func TestUnreadRangesDoNotBlockPut(t *testing.T) {
	const (
		calls = 100
		size  = 1 << 20
	)
	r := newAsyncRig(t, Config{RequestMemoryBytes: 256 << 20})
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
	require.Eventually(t, r.server.memory.HasWaiters, 2*time.Minute, time.Millisecond)
	put()
	var readers errgroup.Group
	for _, s := range streams {
		readers.Go(func() error { return s.RecvMsg(new(pb.RangeResponse)) })
	}
	if err := readers.Wait(); err != nil {
		// On a slow machine, the server may have reset the oldest streams because they were unread for too long.
		require.ErrorContains(t, err, "INTERNAL_ERROR")
	}
	awaitNoClaims(t, r.server)
}
