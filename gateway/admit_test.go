package gateway

import (
	"context"
	"errors"
	"io"
	"runtime"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/admission"
	"github.com/pebbledash/pebbledash/storage/evaluate"
)

func limiter(t *testing.T, wait time.Duration) *admission.Limiter {
	t.Helper()
	l, err := admission.New(admission.Config{MaxInflight: 2, MaxMutatingInflight: 2, MaxWait: wait})
	require.NoError(t, err)
	return l
}

// A call that exceeds the limits gets etcd's error, while exempt calls pass. Seats are released when a call
// panics or its client cancels.
func TestAdmit(t *testing.T) { withEachPath(t, testAdmit) }

func testAdmit(t *testing.T, choosePath func(*Server)) { //nolint:thelper // It is the body of a test.
	store := newFakeStore()
	enter := make(chan struct{})
	leave := make(chan string)
	store.do = func(context.Context, evaluate.Op) (evaluate.Result, error) {
		enter <- struct{}{}
		if why := <-leave; why == "panic" {
			panic("as a bug would")
		}
		return evaluate.Result{Revision: fakeRevision}, nil
	}
	_, addr := serve(t, Config{Admission: limiter(t, 50*time.Millisecond)}, store, choosePath)
	kv := pb.NewKVClient(dial(t, addr))
	put := func(ctx context.Context, ended chan<- error) {
		_, err := kv.Put(ctx, &pb.PutRequest{Key: []byte("k")})
		ended <- err
	}
	ended := make(chan error, 1)
	for _, why := range []string{"", "panic", ""} {
		go put(testContext(t), ended)
		<-enter
		_, err := kv.Put(testContext(t), &pb.PutRequest{Key: []byte("k")})
		require.ErrorIs(t, err, rpctypes.ErrGRPCRequestTooManyRequests)
		require.Equal(t, codes.ResourceExhausted, status.Code(err))
		_, err = kv.Range(testContext(t), &pb.RangeRequest{Key: []byte("health")})
		require.NoError(t, err)
		leave <- why
		require.Equal(t, why == "panic", <-ended != nil)
	}
	// With a longer MaxWait, a queued call is served once a seat becomes free.
	_, addr = serve(t, Config{Admission: limiter(t, time.Minute)}, store, choosePath)
	kv = pb.NewKVClient(dial(t, addr))
	go put(testContext(t), ended)
	<-enter
	ctx, cancel := context.WithTimeout(testContext(t), 10*time.Millisecond)
	defer cancel()
	_, err := kv.Put(ctx, &pb.PutRequest{Key: []byte("k")})
	require.Equal(t, codes.DeadlineExceeded, status.Code(err))
	next := make(chan error, 1)
	go put(testContext(t), next)
	leave <- ""
	require.NoError(t, <-ended)
	// The put that timed out above may still be served first, if the server has not seen its cancellation yet.
	for served := false; !served; {
		select {
		case <-enter:
			leave <- ""
		case err := <-next:
			require.NoError(t, err)
			served = true
		}
	}
}

// A list holds its seats until it has been sent.
func TestListsHoldSeats(t *testing.T) {
	store := newFakeStore()
	chunk := func() []*mvccpb.KeyValue {
		return []*mvccpb.KeyValue{{Key: []byte("a"), Value: make([]byte, 1<<20)}}
	}
	store.stream = func(_ context.Context, _ *evaluate.Range, emit func(...*mvccpb.KeyValue) error) (evaluate.Result, error) {
		return evaluate.Result{Revision: fakeRevision, Count: 2}, errors.Join(emit(chunk()...), emit(chunk()...))
	}
	// The store reports this size if the server measures the list before reading it.
	store.extent = evaluate.Extent{Revision: fakeRevision, Keys: 2, Count: 2, Bytes: 3 << 20}
	store.read = func(context.Context, evaluate.Op, bool) (evaluate.Result, error) {
		return evaluate.Result{Revision: fakeRevision, Count: 1, KVs: chunk()}, nil
	}
	for _, method := range []string{pb.KV_Range_FullMethodName, pb.KV_RangeStream_FullMethodName} {
		t.Run(method, func(t *testing.T) {
			l, err := admission.New(admission.Config{MaxInflight: 16}) // Lists get eight seats, and one list takes at most two.
			require.NoError(t, err)
			_, addr := serve(t, Config{Admission: l}, store)
			all := &pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte("b")}
			free := func() bool {
				v := l.Arrive("", all)
				defer v.Leave()
				return v.Admitted()
			}
			var streams []grpc.ClientStream
			ctx, leave := context.WithCancel(testContext(t))
			for i := range 4 {
				of := testContext(t)
				if i == 0 {
					of = ctx
				}
				stream, err := dial(t, addr).NewStream(of, &grpc.StreamDesc{ServerStreams: true}, method)
				require.NoError(t, err)
				require.NoError(t, stream.SendMsg(all))
				require.NoError(t, stream.CloseSend())
				streams = append(streams, stream)
			}
			require.Eventually(t, func() bool { return !free() }, 20*time.Second, time.Millisecond)
			// The client does not read, so the server sends only what fits into the HTTP/2 flow-control windows.
			require.Never(t, free, 50*time.Millisecond, time.Millisecond)
			leave()
			require.Eventually(t, free, 20*time.Second, time.Millisecond)
			for _, stream := range streams[1:] {
				for err = nil; err == nil; {
					err = stream.RecvMsg(new(pb.RangeStreamResponse))
				}
				require.ErrorIs(t, err, io.EOF)
			}
			require.Eventually(t, func() bool {
				var visits []admission.Visit
				for range 4 {
					visits = append(visits, l.Arrive("", all))
				}
				inside := 0
				for i := range visits {
					if visits[i].Admitted() {
						inside++
						visits[i].Leave()
					}
				}
				return inside == 4
			}, 20*time.Second, time.Millisecond)
		})
	}
}

// Without a quorum, serializable lists are answered while linearizable ones wait.
func TestListsWithoutQuorum(t *testing.T) {
	t.Run("from the start", func(t *testing.T) { testListsWithoutQuorum(t, false) })
	t.Run("after the first confirmation", func(t *testing.T) { testListsWithoutQuorum(t, true) })
}

func testListsWithoutQuorum(t *testing.T, confirmsOnce bool) {
	t.Helper()
	store := newFakeStore()
	store.leader.Store(0)
	asked := make(chan struct{}, 100)
	var confirmed sync.Map // the contexts of the requests that have called onReadIndex
	store.onReadIndex = func(ctx context.Context) error {
		if _, again := confirmed.LoadOrStore(ctx, true); confirmsOnce && !again {
			return nil
		}
		asked <- struct{}{}
		<-ctx.Done()
		return ctx.Err()
	}
	store.read = func(ctx context.Context, _ evaluate.Op, serializable bool) (evaluate.Result, error) {
		if !serializable {
			return evaluate.Result{}, store.onReadIndex(ctx)
		}
		return evaluate.Result{Revision: fakeRevision}, nil
	}
	l, err := admission.New(admission.Config{MaxInflight: 1000})
	require.NoError(t, err)
	_, addr := serve(t, Config{Admission: l}, store)
	kv := pb.NewKVClient(dial(t, addr))
	ctx, cancel := context.WithCancel(testContext(t))
	var waiting sync.WaitGroup
	waiters := 2 * runtime.GOMAXPROCS(0)
	for range waiters {
		waiting.Go(func() {
			_, err := kv.Range(ctx, &pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte("b")})
			assert.Error(t, err)
		})
	}
	for range waiters {
		<-asked
	}
	_, err = kv.Range(testContext(t), &pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte("b"), Serializable: true})
	require.NoError(t, err)
	cancel()
	waiting.Wait()
}
