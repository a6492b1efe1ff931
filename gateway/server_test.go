package gateway

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/internal/request"
	"github.com/pebbledash/pebbledash/gateway/internal/rpcerr"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/testing/kvreq"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// requireRPC checks that the two errors have the same gRPC code and message.
func requireRPC(t *testing.T, want, err error) {
	t.Helper()
	require.Error(t, err)
	require.Equal(t, status.Convert(want).Code(), status.Code(err), "%v", err)
	require.Equal(t, status.Convert(want).Message(), status.Convert(err).Message())
}

func requireHeader(t *testing.T, h *pb.ResponseHeader) {
	t.Helper()
	want := &pb.ResponseHeader{ClusterId: fakeCluster, MemberId: fakeMember, Revision: fakeRevision, RaftTerm: fakeTerm}
	require.Equal(t, want.String(), h.String())
}

func TestKVMethods(t *testing.T) {
	store := newFakeStore()
	_, addr := serve(t, Config{}, store)
	cc := dial(t, addr)
	ctx := testContext(t)
	kv := pb.NewKVClient(cc)
	key := []byte("k")

	var asked evaluate.Op
	store.do = func(_ context.Context, op evaluate.Op) (evaluate.Result, error) {
		asked = op
		return evaluate.Result{
			Revision: fakeRevision, PrevKVs: []*mvccpb.KeyValue{{Key: key}}, Deleted: 1,
			Succeeded: true, Responses: []evaluate.Result{{Revision: fakeRevision}}[:len(responsesOf(op))],
		}, nil
	}
	put, err := kv.Put(ctx, &pb.PutRequest{Key: key, Value: []byte("v")})
	require.NoError(t, err)
	requireHeader(t, put.Header)
	require.Equal(t, key, put.PrevKv.Key)
	require.Equal(t, &evaluate.Put{Key: key, Value: []byte("v")}, asked)

	del, err := kv.DeleteRange(ctx, &pb.DeleteRangeRequest{Key: key, RangeEnd: []byte("z"), PrevKv: true})
	require.NoError(t, err)
	requireHeader(t, del.Header)
	require.EqualValues(t, 1, del.Deleted)
	require.Equal(t, &evaluate.DeleteRange{Key: key, End: []byte("z"), PrevKV: true}, asked)

	txn, err := kv.Txn(ctx, &pb.TxnRequest{Success: kvreq.Ops{kvreq.Put("k")}})
	require.NoError(t, err)
	requireHeader(t, txn.Header)
	require.True(t, txn.Succeeded)
	require.EqualValues(t, fakeRevision, txn.Responses[0].GetResponsePut().Header.Revision)

	compact, err := kv.Compact(ctx, &pb.CompactionRequest{Revision: 5, Physical: true})
	require.NoError(t, err)
	requireHeader(t, compact.Header)
	require.Equal(t, &evaluate.Compact{Revision: 5}, asked)

	var serializable bool
	store.read = func(_ context.Context, op evaluate.Op, s bool) (evaluate.Result, error) {
		asked = op
		serializable = s
		return evaluate.Result{Revision: fakeRevision, KVs: []*mvccpb.KeyValue{{Key: key}}, More: true, Count: 9}, nil
	}
	rng, err := kv.Range(ctx, &pb.RangeRequest{Key: key, Serializable: true})
	require.NoError(t, err)
	requireHeader(t, rng.Header)
	require.Equal(t, &evaluate.Range{Key: key}, asked)
	require.True(t, serializable)
	require.True(t, rng.More)
	require.EqualValues(t, 9, rng.Count)
	require.Len(t, rng.Kvs, 1)

	txn, err = kv.Txn(ctx, &pb.TxnRequest{})
	require.NoError(t, err)
	requireHeader(t, txn.Header)
	require.False(t, serializable, "a transaction that only compares is linearizable")
	require.IsType(t, &evaluate.Txn{}, asked)

	store.do = func(context.Context, evaluate.Op) (evaluate.Result, error) {
		return evaluate.Result{}, fmt.Errorf("compact: %w", mvcc.ErrCompacted)
	}
	_, err = kv.Compact(ctx, &pb.CompactionRequest{Revision: 5})
	requireRPC(t, rpctypes.ErrGRPCCompacted, err)
	_, err = kv.Txn(ctx, &pb.TxnRequest{Success: kvreq.Ops{kvreq.Put("k"), kvreq.Put("k")}})
	requireRPC(t, rpctypes.ErrGRPCDuplicateKey, err)
}

func responsesOf(op evaluate.Op) []evaluate.Op {
	if txn, ok := op.(*evaluate.Txn); ok {
		return txn.Success
	}
	return nil
}

func TestRequestTooLarge(t *testing.T) {
	_, addr := serve(t, Config{MaxRequestBytes: 1000}, newFakeStore())
	kv := pb.NewKVClient(dial(t, addr))
	ctx := testContext(t)
	key := []byte("k")
	_, err := kv.Put(ctx, &pb.PutRequest{Key: key, Value: make([]byte, 900)})
	require.NoError(t, err)
	_, err = kv.Put(ctx, &pb.PutRequest{Key: key, Value: make([]byte, 1000)})
	requireRPC(t, rpctypes.ErrGRPCRequestTooLarge, err)
	_, err = kv.DeleteRange(ctx, &pb.DeleteRangeRequest{Key: make([]byte, 1000)})
	requireRPC(t, rpctypes.ErrGRPCRequestTooLarge, err)
	_, err = kv.Txn(ctx, &pb.TxnRequest{Success: kvreq.Ops{kvreq.Del(string(make([]byte, 1000)), "")}})
	requireRPC(t, rpctypes.ErrGRPCRequestTooLarge, err)
	_, err = kv.Range(ctx, &pb.RangeRequest{Key: make([]byte, 1000)})
	require.NoError(t, err, "the limit must apply only to writes")
	_, err = kv.Put(ctx, &pb.PutRequest{Key: key, Value: make([]byte, 600<<10)})
	require.Equal(t, codes.ResourceExhausted, status.Code(err), "gRPC must refuse to read the message")
}

func TestRangeStream(t *testing.T) {
	store := newFakeStore()
	_, addr := serve(t, Config{StreamChunkBytes: 10}, store)
	kv := pb.NewKVClient(dial(t, addr))
	ctx := testContext(t)
	keys := func(names ...string) (kvs []*mvccpb.KeyValue) {
		for _, n := range names {
			kvs = append(kvs, &mvccpb.KeyValue{Key: []byte(n)})
		}
		return kvs
	}
	receive := func(r *pb.RangeRequest) (chunks []*pb.RangeResponse, err error) {
		stream, err := kv.RangeStream(ctx, r)
		require.NoError(t, err)
		for {
			m, err := stream.Recv()
			if errors.Is(err, io.EOF) {
				return chunks, nil
			}
			if err != nil {
				return chunks, err
			}
			chunks = append(chunks, m.RangeResponse)
		}
	}
	req := &pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte("z")}

	chunks, err := receive(req)
	require.NoError(t, err)
	require.Len(t, chunks, 1, "an empty result must be one chunk")
	requireHeader(t, chunks[0].Header)

	store.stream = func(_ context.Context, r *evaluate.Range, emit func(...*mvccpb.KeyValue) error) (evaluate.Result, error) {
		require.Equal(t, evaluate.SortByKey, r.SortTarget)
		return evaluate.Result{Revision: fakeRevision, More: true, Count: 5}, emit(keys("a", "b", "long", "d")...)
	}
	chunks, err = receive(req)
	require.NoError(t, err)
	require.Len(t, chunks, 3)
	for i, want := range []int{2, 1, 1} {
		require.Len(t, chunks[i].Kvs, want)
		if i < 2 {
			require.Nil(t, chunks[i].Header)
			require.False(t, chunks[i].More)
			require.Zero(t, chunks[i].Count)
		}
	}
	requireHeader(t, chunks[2].Header)
	require.True(t, chunks[2].More)
	require.EqualValues(t, 5, chunks[2].Count)

	store.stream = func(_ context.Context, _ *evaluate.Range, emit func(...*mvccpb.KeyValue) error) (evaluate.Result, error) {
		_ = emit(keys("a", "b", "c")...)
		return evaluate.Result{}, mvcc.ErrCompacted
	}
	chunks, err = receive(req)
	requireRPC(t, rpctypes.ErrGRPCCompacted, err)
	require.Len(t, chunks, 1)

	_, err = receive(&pb.RangeRequest{Key: []byte("a"), SortOrder: pb.RangeRequest_DESCEND})
	requireRPC(t, request.ErrStreamSorted, err)

	store.read = func(_ context.Context, op evaluate.Op, _ bool) (evaluate.Result, error) {
		require.Equal(t, evaluate.SortByValue, op.(*evaluate.Range).SortTarget)
		return evaluate.Result{Revision: fakeRevision, KVs: keys("d", "b", "a"), Count: 3}, nil
	}
	chunks, err = receive(&pb.RangeRequest{Key: []byte("a"), SortTarget: pb.RangeRequest_VALUE})
	require.NoError(t, err)
	require.Len(t, chunks, 2)
	require.Equal(t, "d", string(chunks[0].Kvs[0].Key))
	require.EqualValues(t, 3, chunks[1].Count)
}

// lockedBuffer collects log output. It may be read and written concurrently.
type lockedBuffer struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (l *lockedBuffer) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.Write(p)
}

func (l *lockedBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.String()
}

func TestPanicBarrier(t *testing.T) {
	store := newFakeStore()
	store.do = func(_ context.Context, op evaluate.Op) (evaluate.Result, error) { panic("evaluation failed") }
	store.stream = func(context.Context, *evaluate.Range, func(...*mvccpb.KeyValue) error) (evaluate.Result, error) {
		panic("streaming failed")
	}
	logged := &lockedBuffer{}
	_, addr := serve(t, Config{Logger: slog.New(slog.NewTextHandler(logged, nil))}, store)
	kv := pb.NewKVClient(dial(t, addr))
	ctx := testContext(t)
	for range 2 {
		_, err := kv.Put(ctx, &pb.PutRequest{Key: []byte("k"), Value: []byte("secret")})
		requireRPC(t, rpcerr.ErrInternal, err)
		stream, err := kv.RangeStream(ctx, &pb.RangeRequest{Key: []byte("k")})
		require.NoError(t, err)
		_, err = stream.Recv()
		requireRPC(t, rpcerr.ErrInternal, err)
	}
	_, err := kv.Range(ctx, &pb.RangeRequest{Key: []byte("k")})
	require.NoError(t, err)
	require.Contains(t, logged.String(), "evaluation failed")
	require.Contains(t, logged.String(), "fake_test.go", "the log must include the stack")
	require.NotContains(t, logged.String(), "secret")
}

func TestWriteDeadlines(t *testing.T) {
	store := newFakeStore()
	store.do = func(ctx context.Context, op evaluate.Op) (evaluate.Result, error) {
		if _, ok := op.(*evaluate.Put); ok {
			<-ctx.Done()
			return evaluate.Result{}, ctx.Err()
		}
		// A range delete gets no deadline, because the store itself limits its duration.
		_, ok := ctx.Deadline()
		assert.False(t, ok)
		return evaluate.Result{Deleted: 7}, nil
	}
	_, addr := serve(t, Config{RequestTimeout: 100 * time.Millisecond}, store)
	kv := pb.NewKVClient(dial(t, addr))
	put := &pb.PutRequest{Key: []byte("k")}
	_, err := kv.Put(t.Context(), put)
	requireRPC(t, rpctypes.ErrGRPCTimeout, err)
	_, err = kv.Put(testContext(t), put)
	requireRPC(t, rpctypes.ErrGRPCTimeout, err)

	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
	defer cancel()
	_, err = kv.Put(ctx, put)
	require.Equal(t, codes.DeadlineExceeded, status.Code(err))

	res, err := kv.DeleteRange(t.Context(), &pb.DeleteRangeRequest{Key: []byte("k"), RangeEnd: []byte("l")})
	require.NoError(t, err)
	require.EqualValues(t, 7, res.Deleted)
}

// TestRetriedWritesAreBounded changes the users during every attempt of a write.
func TestRetriedWritesAreBounded(t *testing.T) {
	store := newFakeStore()
	store.do = func(ctx context.Context, _ evaluate.Op) (evaluate.Result, error) {
		return evaluate.Result{}, cmp.Or(ctx.Err(), evaluate.ErrRecordsChanged)
	}
	_, addr := serve(t, Config{RequestTimeout: 100 * time.Millisecond}, store)
	kv := pb.NewKVClient(dial(t, addr))
	_, err := kv.Put(testContext(t), &pb.PutRequest{Key: []byte("k")})
	requireRPC(t, rpctypes.ErrGRPCTimeout, err)
	_, err = kv.DeleteRange(testContext(t), &pb.DeleteRangeRequest{Key: []byte("k"), RangeEnd: []byte("l")})
	requireRPC(t, rpctypes.ErrGRPCTimeout, err)
}

// TestSlowDeleteIsRetried changes the users during the first attempt of a delete, which outlasts the request timeout.
func TestSlowDeleteIsRetried(t *testing.T) {
	store := newFakeStore()
	manual := clock.NewManual(time.Unix(0, 0))
	var attempts atomic.Int32
	store.do = func(context.Context, evaluate.Op) (evaluate.Result, error) {
		manual.Advance(2 * time.Second)
		if attempts.Add(1) == 1 {
			return evaluate.Result{}, evaluate.ErrRecordsChanged
		}
		return evaluate.Result{Deleted: 7}, nil
	}
	_, addr := serve(t, Config{Clock: manual, RequestTimeout: time.Second}, store)
	res, err := pb.NewKVClient(dial(t, addr)).DeleteRange(testContext(t), &pb.DeleteRangeRequest{Key: []byte("k"), RangeEnd: []byte("l")})
	require.NoError(t, err)
	require.EqualValues(t, 7, res.Deleted)
	require.EqualValues(t, 2, attempts.Load())
}

func TestRequireLeader(t *testing.T) {
	store := newFakeStore()
	manual := clock.NewManual(time.Unix(0, 0))
	_, addr := serve(t, Config{Clock: manual, ElectionTimeout: time.Second}, store)
	cc := dial(t, addr)
	ctx := testContext(t)
	strict := metadata.AppendToOutgoingContext(ctx, rpctypes.MetadataRequireLeaderKey, rpctypes.MetadataHasLeader)
	kv := pb.NewKVClient(cc)
	leases := pb.NewLeaseClient(cc)
	openStrict := func() error {
		opened, err := leases.LeaseKeepAlive(strict)
		if err != nil {
			return err
		}
		_ = opened.Send(&pb.LeaseKeepAliveRequest{ID: 1}) // Recv returns the cause of a failure.
		_, err = opened.Recv()
		return err
	}

	_, err := kv.Range(strict, &pb.RangeRequest{Key: []byte("k")})
	require.NoError(t, err)
	stream, err := leases.LeaseKeepAlive(strict)
	require.NoError(t, err)
	require.NoError(t, stream.Send(&pb.LeaseKeepAliveRequest{ID: 1}))
	_, err = stream.Recv()
	require.NoError(t, err)
	lenient, err := leases.LeaseKeepAlive(ctx)
	require.NoError(t, err)

	store.leader.Store(0)
	_, err = kv.Range(strict, &pb.RangeRequest{Key: []byte("k")})
	requireRPC(t, rpctypes.ErrGRPCNoLeader, err)
	require.NoError(t, openStrict(), "a client of the dead leader must be able to reopen its stream during the election")
	_, err = kv.Range(ctx, &pb.RangeRequest{Key: []byte("k")})
	require.NoError(t, err, "a call that requires no leader must pass")

	// Silence first refuses new streams, and later ends open ones.
	store.leaderSilence.Store(int64(time.Second))
	requireRPC(t, rpctypes.ErrGRPCNoLeader, openStrict())
	store.leaderSilence.Store(int64(3900 * time.Millisecond))
	require.NoError(t, stream.Send(&pb.LeaseKeepAliveRequest{ID: 1}))
	_, err = stream.Recv()
	require.NoError(t, err)
	ended := make(chan error, 1)
	go func() {
		_, err := stream.Recv()
		ended <- err
	}()
	store.leaderSilence.Store(int64(4 * time.Second))
	for err = nil; err == nil; {
		manual.Advance(time.Second) // Advance repeatedly, because the ticker drops ticks that are not received.
		select {
		case err = <-ended:
		case <-ctx.Done():
			t.Fatal("the stream did not end without a leader")
		default:
		}
	}
	requireRPC(t, rpctypes.ErrGRPCNoLeader, err)
	requireRPC(t, rpctypes.ErrGRPCNoLeader, openStrict())
	store.leader.Store(1)
	require.NoError(t, openStrict())
	require.NoError(t, lenient.Send(&pb.LeaseKeepAliveRequest{ID: 1}))
	_, err = lenient.Recv()
	require.NoError(t, err)
}

func TestStopWaitsForCallsAndEndsStreams(t *testing.T) {
	store := newFakeStore()
	entered := make(chan struct{})
	leave := make(chan struct{})
	store.do = func(context.Context, evaluate.Op) (evaluate.Result, error) {
		close(entered)
		<-leave
		return evaluate.Result{Revision: fakeRevision}, nil
	}
	s, addr := serve(t, Config{}, store)
	cc := dial(t, addr)
	ctx := testContext(t)
	kv := pb.NewKVClient(cc)
	alive, err := pb.NewLeaseClient(cc).LeaseKeepAlive(ctx)
	require.NoError(t, err)
	require.NoError(t, alive.Send(&pb.LeaseKeepAliveRequest{ID: 1}))
	_, err = alive.Recv()
	require.NoError(t, err)
	put := make(chan error, 1)
	go func() {
		_, err := kv.Put(ctx, &pb.PutRequest{Key: []byte("k")})
		put <- err
	}()
	<-entered
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		s.Stop(ctx)
	}()
	_, err = alive.Recv()
	requireRPC(t, rpctypes.ErrGRPCStopped, err)
	select {
	case <-stopped:
		t.Fatal("Stop returned while a call was running")
	default:
	}
	close(leave)
	require.NoError(t, <-put)
	<-stopped
}

func TestStopCancelsCallsWhenContextEnds(t *testing.T) {
	store := newFakeStore()
	entered := make(chan struct{})
	store.do = func(ctx context.Context, _ evaluate.Op) (evaluate.Result, error) {
		close(entered)
		<-ctx.Done() // Stop cancels ctx long before the timeout.
		return evaluate.Result{}, ctx.Err()
	}
	s, addr := serve(t, Config{}, store)
	kv := pb.NewKVClient(dial(t, addr))
	put := make(chan error, 1)
	go func() {
		_, err := kv.Put(t.Context(), &pb.PutRequest{Key: []byte("k")})
		put <- err
	}()
	<-entered
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	s.Stop(ctx)
	require.Equal(t, codes.Unavailable, status.Code(<-put))
}

func TestGRPCHealth(t *testing.T) {
	_, addr := serve(t, Config{}, newFakeStore())
	client := healthpb.NewHealthClient(dial(t, addr))
	h, err := client.Check(testContext(t), &healthpb.HealthCheckRequest{})
	require.NoError(t, err)
	require.Equal(t, healthpb.HealthCheckResponse_SERVING, h.Status)
	_, err = client.Check(testContext(t), &healthpb.HealthCheckRequest{Service: "etcdserverpb.KV"})
	require.Equal(t, codes.NotFound, status.Code(err))
}

func TestSlowCallsAreLoggedOnceASecond(t *testing.T) {
	logged := &lockedBuffer{}
	manual := clock.NewManual(time.Unix(0, 0))
	store := newFakeStore()
	store.do = func(context.Context, evaluate.Op) (evaluate.Result, error) {
		manual.Advance(400 * time.Millisecond)
		return evaluate.Result{Revision: fakeRevision}, nil
	}
	_, addr := serve(t, Config{Logger: slog.New(slog.NewTextHandler(logged, nil)), Clock: manual}, store)
	kv := pb.NewKVClient(dial(t, addr))
	ctx := testContext(t)
	for range 6 {
		// Each put takes 0.4 s. At most one slow request is logged per second, so only the first and fourth puts
		// appear.
		_, err := kv.Put(ctx, &pb.PutRequest{Key: []byte("the-key"), Value: []byte("secret")})
		require.NoError(t, err)
	}
	_, err := kv.Range(ctx, &pb.RangeRequest{Key: []byte("quick")})
	require.NoError(t, err)
	require.Equal(t, 2, bytes.Count([]byte(logged.String()), []byte("slow request")), logged.String())
	require.Contains(t, logged.String(), "suppressed=2")
	require.Contains(t, logged.String(), "the-key")
	require.NotContains(t, logged.String(), "secret")
	require.NotContains(t, logged.String(), "quick")
}
