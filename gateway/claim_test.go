package gateway

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/gateway/admission"
	"github.com/pebbledash/pebbledash/gateway/internal/memory"
	"github.com/pebbledash/pebbledash/gateway/internal/service/kvsvc"
	"github.com/pebbledash/pebbledash/storage/evaluate"
)

const (
	claimBudget = 16 << 20
	claimKeys   = 60
)

var anySize = grpc.MaxCallRecvMsgSize(1 << 30)

func claimKey(i int) []byte { return fmt.Appendf(nil, "k%02d", i) }

// newClaimRig starts a server with one seat for each class, and 15 MiB of values.
func newClaimRig(t *testing.T) *asyncRig {
	t.Helper()
	l, err := admission.New(admission.Config{MaxInflight: 2, MaxMutatingInflight: 2})
	require.NoError(t, err)
	r := newAsyncRig(t, Config{RequestMemoryBytes: claimBudget, Admission: l})
	for i := range claimKeys + 10 {
		_, err := r.Put(testContext(t), &pb.PutRequest{Key: claimKey(i * 7 % claimKeys), Value: make([]byte, 256<<10+i)})
		require.NoError(t, err)
	}
	t.Cleanup(func() { awaitNoClaims(t, r.server) })
	return r
}

func awaitNoClaims(t *testing.T, s *Server) {
	t.Helper()
	require.Eventually(t, func() bool { return s.memory.UsedBytes() == 0 }, time.Minute, time.Millisecond)
}

// hog takes memory as a large claim, or as a small one.
func hog(s *Server, bytes, maxSmallBytes int) (release func()) {
	c := new(memory.Claim)
	c.Open(s.memory, 1, maxSmallBytes)
	c.Force(bytes)
	return c.Close
}

func claimTxn(keys int, isWrite bool) *pb.TxnRequest {
	ops := []*pb.RequestOp{{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: claimKey(0), RangeEnd: claimKey(keys)}}}}
	if isWrite {
		ops = append([]*pb.RequestOp{{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte("written")}}}}, ops...)
	}
	return &pb.TxnRequest{Success: ops}
}

func TestAnswerThatNeverFitsIsRefused(t *testing.T) {
	r := newClaimRig(t)
	ctx := testContext(t)
	before := r.member.Revision()
	for _, isWrite := range []bool{false, true} {
		_, err := r.Txn(ctx, claimTxn(claimKeys, isWrite))
		require.ErrorIs(t, err, errAnswerTooLong)
	}
	_, err := r.DeleteRange(ctx, &pb.DeleteRangeRequest{Key: claimKey(0), RangeEnd: claimKey(claimKeys), PrevKv: true})
	require.ErrorIs(t, err, errAnswerTooLong)
	defer hog(r.server, claimBudget, 0)()
	putCtx, leave := context.WithCancel(ctx)
	defer leave()
	go func() { _, _ = r.Put(putCtx, &pb.PutRequest{Key: claimKey(0), Value: make([]byte, 1<<20)}) }()
	require.Eventually(t, r.server.memory.HasWaitingUploads, time.Minute, time.Millisecond)
	leave()
	require.Eventually(t, func() bool { return r.server.memory.NumWaiting() == 0 }, time.Minute, time.Millisecond)
	require.Equal(t, before, r.member.Revision())
}

// Snapshots whose clients do not read hold little, so a hash finds its memory.
func TestStalledSnapshotsLeaveRoom(t *testing.T) {
	r := newAsyncRig(t, Config{RequestMemoryBytes: 40 << 20})
	ctx, leave := context.WithCancel(testContext(t))
	defer leave()
	for i := range 40 {
		_, err := r.Put(ctx, &pb.PutRequest{Key: claimKey(i), Value: make([]byte, 256<<10)})
		require.NoError(t, err)
	}
	maintenance := pb.NewMaintenanceClient(dialStaticWindow(t, r.addr))
	for range 2 {
		snapshot, err := maintenance.Snapshot(ctx, &pb.SnapshotRequest{})
		require.NoError(t, err)
		_, err = snapshot.Recv()
		require.NoError(t, err)
	}
	_, err := maintenance.HashKV(ctx, &pb.HashKVRequest{})
	require.NoError(t, err)
	leave()
	awaitNoClaims(t, r.server)
}

// A list whose client reads steadily, but too slowly, gives up its small claim.
func TestSlowListsGiveWay(t *testing.T) {
	r := newClaimRig(t)
	r.server.stalls.EvictAfter = time.Hour
	defer hog(r.server, claimBudget/4*3, 0)()
	ctx, leave := context.WithCancel(testContext(t))
	defer leave()
	all := &pb.RangeRequest{Key: claimKey(0), RangeEnd: claimKey(claimKeys)}
	list, err := pb.NewKVClient(dialStaticWindow(t, r.addr)).RangeStream(ctx, all)
	require.NoError(t, err)
	_, err = list.Recv()
	require.NoError(t, err)
	const freeBytes = 400 << 10 // This is too little for the read.
	const listBytes = 4 * kvsvc.DefaultChunkBytes
	defer hog(r.server, claimBudget/4-listBytes-freeBytes, claimBudget)()
	_, err = r.Range(ctx, &pb.RangeRequest{Key: claimKey(0)})
	require.NoError(t, err)
}

// Large requests wait without their seats, so kube-apiserver's requests pass them. A write that has waited runs once.
func TestOrdinaryRequestsPassThoseThatWaitForMemory(t *testing.T) {
	r := newClaimRig(t)
	ctx := testContext(t)
	before := r.member.Revision()
	release := hog(r.server, claimBudget/4*3, 0)
	done := make(chan error)
	for _, isWrite := range []bool{false, true} {
		go func() {
			_, err := r.Txn(ctx, claimTxn(20, isWrite), anySize)
			done <- err
		}()
	}
	require.Eventually(t, func() bool { return r.server.memory.NumWaiting() == 2 }, time.Minute, time.Millisecond)
	list, err := r.Range(ctx, &pb.RangeRequest{Key: claimKey(0), RangeEnd: claimKey(claimKeys)}, anySize)
	require.NoError(t, err)
	require.Len(t, list.Kvs, claimKeys)
	_, err = r.Put(ctx, &pb.PutRequest{Key: claimKey(0), Value: make([]byte, 1<<20), PrevKv: true})
	require.NoError(t, err)
	_, err = r.Range(ctx, &pb.RangeRequest{Key: claimKey(0)})
	require.NoError(t, err)
	release()
	require.NoError(t, <-done)
	require.NoError(t, <-done)
	require.Equal(t, before+2, r.member.Revision())
}

func TestUnreadAnswerKeepsItsMemory(t *testing.T) {
	r := newClaimRig(t)
	conn := dialStaticWindow(t, r.addr)
	stream, err := conn.NewStream(testContext(t), &grpc.StreamDesc{}, pb.KV_Txn_FullMethodName)
	require.NoError(t, err)
	require.NoError(t, stream.SendMsg(claimTxn(20, false)))
	_, err = stream.Header()
	require.NoError(t, err)
	require.Greater(t, r.server.memory.UsedBytes(), 10<<20)
	if !testing.Short() {
		_, err = r.Txn(testContext(t), claimTxn(20, false), anySize)
		require.NoError(t, err, "the stalled call must give way")
	}
	require.NoError(t, conn.Close())
}

// A streamed range equals the range that is built in memory.
func TestStreamedRangesEqualBuiltOnes(t *testing.T) {
	r := newClaimRig(t)
	for i := range 4 * 3 * 2 * 3 * 2 {
		ctx := testContext(t)
		req := &pb.RangeRequest{
			Key: claimKey(0), RangeEnd: claimKey(claimKeys), SortTarget: pb.RangeRequest_SortTarget(i % 4), SortOrder: pb.RangeRequest_SortOrder(i / 4 % 3),
			MinModRevision: int64(i / 12 % 2 * 20), Limit: [...]int64{0, 7, 52}[i/24%3], KeysOnly: i/72 == 1,
		}
		op := toRange(req)
		want, err := r.member.Read(ctx, &op, true, evaluate.TableVersion{})
		require.NoError(t, err)
		rest := want.KVs
		take := func(kv *mvccpb.KeyValue) error {
			require.True(t, proto.Equal(rest[0], kv), req)
			rest = rest[1:]
			return nil
		}
		_, err = r.member.RangeStream(ctx, &op, true, evaluate.TableVersion{}, &evaluate.Walk{Take: take, Begin: func(e evaluate.Extent) error {
			require.Equal(t, []any{want.More, want.Count, len(want.KVs)}, []any{e.HasMore(), e.Count, int(e.Keys)}, req)
			slack := e.Bytes - int64(proto.Size(&pb.RangeResponse{Kvs: want.KVs}))
			require.True(t, slack >= 0 && slack <= e.Keys*evaluate.MaxOverestimatePerKey, req)
			return nil
		}})
		require.NoError(t, err)
		require.Empty(t, rest)
		if i%11 == 0 {
			got, err := r.Range(ctx, req, anySize)
			require.NoError(t, err)
			require.True(t, proto.Equal(&pb.RangeResponse{Header: got.Header, Kvs: want.KVs, More: want.More, Count: want.Count}, got), req)
		}
	}
}
