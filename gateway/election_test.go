package gateway

import (
	"context"
	"io"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"golang.org/x/crypto/bcrypt"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/electionpb"
	"github.com/pebbledash/pebbledash/gateway/lockpb"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/group"
)

type observerStream = grpc.ServerStreamingClient[electionpb.LeaderResponse]

func observe(ctx context.Context, t *testing.T, conn *grpc.ClientConn, name string) observerStream {
	t.Helper()
	stream, err := electionpb.NewElectionClient(conn).Observe(ctx, &electionpb.LeaderRequest{Name: []byte(name)})
	require.NoError(t, err)
	return stream
}

// setLeader makes each read find the key "e/1" with the given value. A transaction finds it ahead of its own key.
func (w *watchRig) setLeader(value []byte) {
	list := evaluate.Result{Revision: 1, Count: 1, KVs: []*mvccpb.KeyValue{{Key: []byte("e/1"), Value: value, CreateRevision: 1}}}
	w.store.read = func(_ context.Context, op evaluate.Op, _ bool) (evaluate.Result, error) {
		if _, ok := op.(*evaluate.Txn); ok {
			return evaluate.Result{Revision: 1, Succeeded: true, Responses: []evaluate.Result{list, {}}}, nil
		}
		return list, nil
	}
	w.store.do = func(_ context.Context, op evaluate.Op) (evaluate.Result, error) {
		res := evaluate.Result{Revision: 2, Succeeded: true}
		if txn, ok := op.(*evaluate.Txn); ok {
			res.Responses = []evaluate.Result{{}, list}[:len(txn.Success)]
		}
		return res, nil
	}
}

// awaitWatches waits until the server has created the given number of watches.
func (w *watchRig) awaitWatches(n int) {
	w.Helper()
	require.Eventually(w, func() bool {
		return sumOfMetric(w.T, w.server.cfg.Gatherer, "grpc_server_msg_sent_total", "Watch") >= float64(n)
	}, time.Minute, 10*time.Millisecond)
}

func liveHeapBytes() int {
	runtime.GC()
	runtime.GC() // Pools survive one collection.
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return int(stats.HeapAlloc)
}

// The figures include the client's half of each call.
func TestWaitingCallsAreCheap(t *testing.T) {
	const calls = 100
	for name, wait := range map[string]func(context.Context, *grpc.ClientConn, []byte){
		"Observe": func(ctx context.Context, conn *grpc.ClientConn, _ []byte) {
			stream, err := electionpb.NewElectionClient(conn).Observe(ctx, &electionpb.LeaderRequest{Name: []byte("e")})
			for err == nil {
				_, err = stream.Recv()
			}
		},
		"Lock": func(ctx context.Context, conn *grpc.ClientConn, _ []byte) {
			_, _ = lockpb.NewLockClient(conn).Lock(ctx, &lockpb.LockRequest{Name: []byte("e"), Lease: 2})
		},
		"Campaign": func(ctx context.Context, conn *grpc.ClientConn, value []byte) {
			_, _ = electionpb.NewElectionClient(conn).Campaign(ctx, &electionpb.CampaignRequest{Name: []byte("e"), Lease: 2, Value: value})
		},
	} {
		t.Run(name, func(t *testing.T) {
			w := serveWatch(t, Config{})
			value := make([]byte, 100<<10)
			w.setLeader(value)
			conn := dial(t, w.addr, grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithDefaultCallOptions(grpc.MaxRetryRPCBufferSize(0)))
			ctx, cancel := context.WithCancel(testContext(t))
			var waiting sync.WaitGroup
			defer waiting.Wait()
			defer cancel()
			goroutines := runtime.NumGoroutine()
			heapBytes := liveHeapBytes()
			for range calls {
				waiting.Go(func() { wait(ctx, conn, value) })
			}
			w.awaitWatches(calls)
			require.Less(t, runtime.NumGoroutine()-goroutines, 4*calls, "the client has up to two for each call")
			require.Eventually(t, func() bool {
				return liveHeapBytes()-heapBytes-w.server.memory.UsedBytes() < calls*40<<10
			}, time.Minute, 500*time.Millisecond, "the calls hold memory that no claim counts")
		})
	}
}

// A message that an observer does not read stays counted, and the observer ends if others need the memory.
func TestObserversThatDoNotRead(t *testing.T) {
	value := make([]byte, 500<<10)
	for name, isProclaimed := range map[string]bool{"first value": false, "proclaimed value": true} {
		t.Run(name, func(t *testing.T) {
			w := serveWatch(t, Config{RequestMemoryBytes: 16 << 20})
			w.server.stalls.EvictAfter = 10 * time.Millisecond
			w.setLeader(value)
			if isProclaimed {
				w.setLeader(nil)
			}
			conn := dial(t, w.addr, grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithStaticStreamWindowSize(64<<10))
			stream := observe(testContext(t), t, conn, "e")
			numMessages := 1.0
			if isProclaimed {
				w.awaitWatches(1)
				w.store.put(value, "e/1")
				numMessages++
			}
			// The value counts before it is in the stream's queue, and there is nothing to drop until then.
			require.Eventually(t, func() bool {
				return sumOfMetric(t, w.server.cfg.Gatherer, "grpc_server_msg_sent_total", "Observe") == numMessages
			}, time.Minute, time.Millisecond)
			require.GreaterOrEqual(t, w.server.memory.UsedBytes(), len(value))

			// The first claim takes all that large ones may have, so the second one waits.
			release, err := w.server.claims.Reserve(testContext(t), 12<<20)
			require.NoError(t, err)
			defer release()
			go func() {
				release, _ := w.server.claims.Reserve(t.Context(), 12<<20)
				release()
			}()
			require.Eventually(t, func() bool { return w.server.memory.UsedBytes() == 12<<20 }, time.Minute, time.Millisecond)
			// A client that read earlier could still get the message.
			require.Eventually(t, func() bool {
				return sumOfMetric(t, w.server.cfg.Gatherer, "grpc_server_handled_total", "Observe") == 1
			}, time.Minute, time.Millisecond)
			for err == nil {
				_, err = stream.Recv()
			}
			require.Equal(t, codes.Internal, status.Code(err), "the unread message was not dropped: %v", err)
		})
	}
}

// Observers that do not read share one copy of a value, so an observer that reads need not wait for their end.
func TestPromptObserverPassesThoseThatDoNotRead(t *testing.T) {
	const numStalled = 40
	value := make([]byte, 500<<10)
	w := serveWatch(t, Config{RequestMemoryBytes: 16 << 20, writeTimeout: 12 * time.Hour})
	w.server.stalls.EvictAfter = time.Hour
	w.setLeader(nil)
	conn := dialStaticWindow(t, w.addr)
	var stalled []observerStream
	for range numStalled {
		stalled = append(stalled, observe(testContext(t), t, conn, "e"))
	}
	prompt := observe(testContext(t), t, conn, "e")
	w.awaitWatches(numStalled + 1)
	values := [][]byte{value, []byte("short"), value[1:], value[2:]}
	for _, v := range values {
		w.store.put(v, "e/1")
	}
	// Nobody is ended, and nobody misses a value.
	for _, stream := range append([]observerStream{prompt}, stalled...) {
		for _, want := range append([][]byte{nil}, values...) {
			resp, err := stream.Recv()
			require.NoError(t, err)
			require.Len(t, resp.Kv.Value, len(want))
			require.NotZero(t, resp.Header.Revision)
		}
	}
	awaitNoClaims(t, w.server)
}

// A Lock whose watch begins before a compaction looks at the queue again.
func TestLockOutlastsCompaction(t *testing.T) {
	w := serveWatch(t, Config{})
	w.setLeader(nil)
	w.store.revision.Store(10)
	w.store.compacted.Store(10)
	w.store.read = func(context.Context, evaluate.Op, bool) (evaluate.Result, error) {
		own := evaluate.Result{KVs: []*mvccpb.KeyValue{{Key: []byte("e/2")}}}
		return evaluate.Result{Revision: 10, Succeeded: true, Responses: []evaluate.Result{{}, own}}, nil
	}
	_, err := lockpb.NewLockClient(dial(t, w.addr)).Lock(testContext(t), &lockpb.LockRequest{Name: []byte("e"), Lease: 2})
	require.NoError(t, err)
}

// A candidate that is told of a failure must not become the leader later.
func TestFailedCampaignWithdraws(t *testing.T) {
	w := serveWatch(t, Config{})
	w.setLeader(nil)
	join := w.store.do
	var numWrites atomic.Int64
	w.store.do = func(ctx context.Context, op evaluate.Op) (evaluate.Result, error) {
		numWrites.Add(1)
		return join(ctx, op)
	}
	w.store.read = func(context.Context, evaluate.Op, bool) (evaluate.Result, error) {
		return evaluate.Result{}, group.ErrTimeout
	}
	_, err := electionpb.NewElectionClient(dial(t, w.addr)).Campaign(testContext(t), &electionpb.CampaignRequest{Name: []byte("e"), Lease: 2})
	requireRPC(t, rpctypes.ErrGRPCTimeout, err)
	require.EqualValues(t, 2, numWrites.Load())
}

func TestTooManyObserversAreRefused(t *testing.T) {
	w := serveWatch(t, Config{RequestMemoryBytes: 1 << 20})
	conn := dial(t, w.addr)
	_, err := observe(testContext(t), t, conn, strings.Repeat("n", 500<<10)).Recv()
	requireRPC(t, rpctypes.ErrGRPCRequestTooManyRequests, err)

	var refusal atomic.Value
	for range 200 {
		stream := observe(testContext(t), t, conn, "e")
		go func() {
			_, err := stream.Recv()
			refusal.CompareAndSwap(nil, status.Code(err))
		}()
	}
	require.Eventually(t, func() bool { return refusal.Load() != nil }, time.Minute, time.Millisecond)
	require.Equal(t, codes.Unavailable, refusal.Load())
}

// As in etcd, an observer without the permission gets no error. It must get no value either.
func TestObserverEndsWithItsRight(t *testing.T) {
	w := serveWatch(t, Config{BcryptCost: bcrypt.MinCost})
	conn := dial(t, w.addr)
	client := pb.NewAuthClient(conn)
	populate(t, w.server, client)
	as := func(user string) context.Context {
		resp, err := client.Authenticate(testContext(t), &pb.AuthenticateRequest{Name: user, Password: user})
		require.NoError(t, err)
		return metadata.AppendToOutgoingContext(testContext(t), rpctypes.TokenFieldNameGRPC, resp.Token)
	}
	root := as("root")
	_, err := client.UserAdd(root, &pb.AuthUserAddRequest{Name: "observer", Password: "observer"})
	require.NoError(t, err)
	_, err = client.UserGrantRole(root, &pb.AuthUserGrantRoleRequest{User: "observer", Role: "root"})
	require.NoError(t, err)
	w.store.revision.Store(fakeRevision)
	stream := observe(as("observer"), t, conn, "e")
	w.awaitWatches(1)
	w.store.put([]byte("seen"), "e/1")
	resp, err := stream.Recv()
	require.NoError(t, err)
	require.Equal(t, "seen", string(resp.Kv.Value))
	w.awaitWatches(3)

	_, err = client.UserRevokeRole(root, &pb.AuthUserRevokeRoleRequest{Name: "observer", Role: "root"})
	require.NoError(t, err)
	w.server.Users.Invalidate() // The fake store does not report the change.
	w.store.put([]byte("secret"), "e/1")
	_, err = stream.Recv()
	require.ErrorIs(t, err, io.EOF)
}
