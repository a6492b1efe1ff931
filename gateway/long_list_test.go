package gateway

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/encoding/gzip"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/gateway/admission"
	"github.com/pebbledash/pebbledash/gateway/internal/pbencode"
	"github.com/pebbledash/pebbledash/gateway/internal/service/kvsvc"
	"github.com/pebbledash/pebbledash/gateway/internal/stall"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/evaluate"
)

// longStore returns a store that answers a range with kvs, and claims that the answer is too long to build in memory.
func longStore(kvs []*mvccpb.KeyValue) *fakeStore {
	store := newFakeStore()
	res := evaluate.Result{Revision: fakeRevision, Count: int64(len(kvs)) + 5, More: true}
	store.read = func(ctx context.Context, _ evaluate.Op, _ bool) (evaluate.Result, error) {
		if evaluate.MaxAnswer(ctx) < evaluate.MaxAnswer(context.Background()) {
			return evaluate.Result{}, evaluate.ErrAnswerTooLong
		}
		whole := res
		whole.KVs = kvs
		return whole, nil
	}
	store.extent = evaluate.Extent{Revision: fakeRevision, Keys: int64(len(kvs)), Count: res.Count}
	for _, kv := range kvs {
		store.extent.Bytes += int64(proto.Size(kv)) + 111
	}
	store.stream = func(_ context.Context, _ *evaluate.Range, emit func(...*mvccpb.KeyValue) error) (evaluate.Result, error) {
		return res, emit(kvs...)
	}
	return store
}

func manyKVs(n, bytes int) (kvs []*mvccpb.KeyValue) {
	for i := range n {
		kvs = append(kvs, &mvccpb.KeyValue{
			Key: fmt.Appendf(nil, "%06d", i), Value: make([]byte, bytes), CreateRevision: 1 + int64(i), ModRevision: 2 + int64(i), Version: 2,
		})
	}
	return kvs
}

// The client gets the same answer, whether a list is sent in parts or built in memory.
func TestLongLists(t *testing.T) {
	kvs := manyKVs(3000, 1000)
	kvs[7].Value = nil
	kvs[8].Value = make([]byte, 3*kvsvc.DefaultChunkBytes)
	store := longStore(kvs)
	l, err := admission.New(admission.Config{MaxInflight: 16})
	require.NoError(t, err)
	s, addr := serve(t, Config{Admission: l}, store)
	kv := pb.NewKVClient(dial(t, addr))
	all := &pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte("b")}
	want := &pb.RangeResponse{Header: s.Header(fakeRevision), Kvs: kvs, More: true, Count: int64(len(kvs)) + 5}
	list := func(r *pb.RangeRequest, streamed bool, options ...grpc.CallOption) {
		t.Helper()
		before := store.streams.Load()
		got, err := kv.Range(testContext(t), r, append(options, grpc.MaxCallRecvMsgSize(1<<30))...)
		require.NoError(t, err)
		require.True(t, proto.Equal(want, got))
		require.Equal(t, streamed, store.streams.Load() > before)
	}
	for range 3 {
		list(all, true)
	}
	// Compressed lists, and those that are sorted by value, are built in memory.
	list(all, false, grpc.UseCompressor(gzip.Name))
	list(&pb.RangeRequest{Key: all.Key, RangeEnd: all.RangeEnd, SortTarget: pb.RangeRequest_VALUE}, false)
	list(&pb.RangeRequest{Key: all.Key, RangeEnd: all.RangeEnd, SortOrder: pb.RangeRequest_DESCEND}, true)
	list(&pb.RangeRequest{Key: all.Key, RangeEnd: all.RangeEnd, KeysOnly: true, MinModRevision: 1}, true)
	list(&pb.RangeRequest{Key: all.Key, RangeEnd: all.RangeEnd, MinModRevision: 1}, true)

	// The client never mistakes a truncated list for a complete list.
	stream := store.stream
	res := evaluate.Result{Revision: fakeRevision, Count: want.Count, More: true}
	for _, sent := range []int{0, 10, 2500, 2999} {
		for fault, code := range map[error]codes.Code{errors.New("a disk that does not answer"): codes.Unavailable, nil: codes.Internal} {
			store.stream = func(_ context.Context, _ *evaluate.Range, emit func(...*mvccpb.KeyValue) error) (evaluate.Result, error) {
				return res, errors.Join(emit(kvs[:sent]...), fault)
			}
			_, err := kv.Range(testContext(t), all, grpc.MaxCallRecvMsgSize(1<<30))
			require.Equal(t, code, status.Code(err), err)
		}
	}
	// If the store fails in the middle of a list, the error has a code that makes clients retry.
	var failed atomic.Bool
	store.stream = func(ctx context.Context, r *evaluate.Range, emit func(...*mvccpb.KeyValue) error) (evaluate.Result, error) {
		if !failed.Swap(true) {
			return res, errors.Join(emit(kvs[:2500]...), errors.New("a disk that does not answer"))
		}
		return stream(ctx, r, emit)
	}
	list(all, true)
	require.True(t, failed.Load())
	store.stream = stream
	list(all, true)
}

// A list that is expected to be long may turn out to be empty.
func TestLongListIsEmpty(t *testing.T) {
	store := longStore(nil)
	store.extent = evaluate.Extent{Revision: fakeRevision}
	store.stream = func(context.Context, *evaluate.Range, func(...*mvccpb.KeyValue) error) (evaluate.Result, error) {
		return evaluate.Result{Revision: fakeRevision}, nil
	}
	l, err := admission.New(admission.Config{MaxInflight: 16})
	require.NoError(t, err)
	s, addr := serve(t, Config{Admission: l}, store)
	got, err := pb.NewKVClient(dial(t, addr)).Range(testContext(t), &pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte("b")})
	require.NoError(t, err)
	require.EqualValues(t, 1, store.streams.Load())
	require.True(t, proto.Equal(&pb.RangeResponse{Header: s.Header(fakeRevision)}, got), got)
}

// Padding never pushes a list over the default limit of gRPC clients.
func TestPaddingFits(t *testing.T) {
	const grpcDefaultLimit = 4 << 20
	kvs := manyKVs(20, 210_000)
	store := longStore(kvs)
	l, err := admission.New(admission.Config{MaxInflight: 16})
	require.NoError(t, err)
	s, addr := serve(t, Config{Admission: l}, store)
	want := &pb.RangeResponse{Header: s.Header(fakeRevision), Kvs: kvs, More: true, Count: int64(len(kvs)) + 5}
	kvs[0].Value = kvs[0].Value[proto.Size(want)-grpcDefaultLimit:]
	require.Equal(t, grpcDefaultLimit, proto.Size(want))
	kv := pb.NewKVClient(dial(t, addr))
	for excess := range int64(evaluate.MaxOverestimatePerKey + 1) {
		store.extent.Bytes = excess * int64(len(kvs))
		for _, kv := range kvs {
			store.extent.Bytes += int64(pbencode.SizeField(proto.Size(kv)))
		}
		got, err := kv.Range(testContext(t), &pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte("b")})
		require.NoError(t, err)
		require.True(t, proto.Equal(want, got))
	}
}

// If the client does not read a list, the server must end the call and stop reading from the store.
func TestUnreadLongListIsAborted(t *testing.T) {
	store := longStore(manyKVs(600, 64<<10))
	manual := clock.NewManual(time.Unix(1, 0))
	l, err := admission.New(admission.Config{MaxInflight: 16})
	require.NoError(t, err)
	s, addr := serve(t, Config{Admission: l, Clock: manual}, store)
	conn := dial(t, addr)
	stream, err := conn.NewStream(testContext(t), &grpc.StreamDesc{ServerStreams: true}, pb.KV_Range_FullMethodName)
	require.NoError(t, err)
	require.NoError(t, stream.SendMsg(&pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte("b")}))
	require.NoError(t, stream.CloseSend())
	for late := testContext(t).Done(); testutil.ToFloat64(s.metrics.stalledStreams) == 0; {
		select {
		case <-late:
			t.Fatal("the stalled call did not release the store")
		case <-clock.Real{}.After(time.Millisecond):
			manual.Advance(stall.Credit)
		}
	}
	require.Error(t, stream.RecvMsg(new(pb.RangeResponse)))
}

// An unread list occupies only a few buffers, however long it is.
func TestUnreadListsUseBoundedMemory(t *testing.T) {
	const (
		lists = 16
		keys  = 1000
		most  = 4 * kvsvc.DefaultChunkBytes
	)
	store := longStore(nil)
	manual := clock.NewManual(time.Unix(1, 0))
	kv := manyKVs(1, 64<<10)[0]
	store.extent = evaluate.Extent{Revision: fakeRevision, Keys: keys, Bytes: keys * (65 << 10), Count: keys}
	store.stream = func(_ context.Context, _ *evaluate.Range, emit func(...*mvccpb.KeyValue) error) (evaluate.Result, error) {
		for range keys {
			if err := emit(kv); err != nil {
				return evaluate.Result{}, err
			}
		}
		return evaluate.Result{Revision: fakeRevision, Count: keys}, nil
	}
	l, err := admission.New(admission.Config{MaxInflight: admission.DefaultMaxInflight})
	require.NoError(t, err)
	_, addr := serve(t, Config{Admission: l, Clock: manual}, store)
	heap := func() int64 {
		runtime.GC()
		runtime.GC()
		var stats runtime.MemStats
		runtime.ReadMemStats(&stats)
		return int64(stats.HeapAlloc)
	}
	conn := dial(t, addr, grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithStaticStreamWindowSize(64<<10))
	_, err = pb.NewKVClient(conn).Range(testContext(t), &pb.RangeRequest{Key: []byte("a")}) // Warm up the server and the connection.
	require.NoError(t, err)
	timers := manual.Timers()
	before := heap()
	for range lists {
		stream, err := conn.NewStream(testContext(t), &grpc.StreamDesc{ServerStreams: true}, pb.KV_Range_FullMethodName)
		require.NoError(t, err)
		require.NoError(t, stream.SendMsg(&pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte("b")}))
		require.NoError(t, stream.CloseSend())
	}
	manual.WaitForTimers(timers + lists) // Each list is now blocked on its client.
	require.Less(t, heap()-before, int64(lists*most))
}

// A list obeys a CORRUPT alarm that was raised after its admission, while it waited for a CPU slot.
func TestCorruptAlarmBeforeListIsRead(t *testing.T) {
	for name, bytes := range map[string]int64{"in memory": 256 << 10, "in parts": 1 << 20} {
		t.Run(name, func(t *testing.T) {
			l, err := admission.New(admission.Config{MaxInflight: 16})
			require.NoError(t, err)
			all := &pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte("b")}
			v := l.Arrive("", all)
			v.RecordListSize(1, 1, bytes)
			v.Leave()
			store := longStore(manyKVs(3, 10))
			servers := make(chan *Server, 1)
			store.onReadIndex = func(context.Context) error {
				setCorruptAlarm(<-servers)
				return nil
			}
			store.leader.Store(fakeMember)
			s, addr := serve(t, Config{Admission: l}, store)
			servers <- s
			_, err = pb.NewKVClient(dial(t, addr)).Range(testContext(t), all)
			requireRPC(t, rpctypes.ErrGRPCCorrupt, err)
			require.Zero(t, store.streams.Load())
		})
	}
}
