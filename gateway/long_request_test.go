package gateway

import (
	"context"
	"encoding/base64"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/gorilla/websocket"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/encoding/gzip"
	"google.golang.org/protobuf/encoding/protojson"

	"github.com/pebbledash/pebbledash/gateway/internal/memory"
)

func filteredWatch(numFilters int) *pb.WatchRequest {
	return &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{
		Key: []byte("k"), Filters: slices.Repeat([]pb.WatchCreateRequest_FilterType{pb.WatchCreateRequest_NOPUT}, numFilters),
	}}}
}

// The long request of a stream waits for memory, and the stream keeps nothing of it.
func TestLongRequestsOfStreams(t *testing.T) {
	const (
		budget  = 64 << 20
		streams = 10
	)
	request := filteredWatch(400_000)
	text, err := protojson.Marshal(filteredWatch(50_000))
	require.NoError(t, err)
	// Each function returns when its watch exists.
	for name, watch := range map[string]func(t *testing.T, addr string, conn *grpc.ClientConn) error{
		"gRPC": func(t *testing.T, _ string, conn *grpc.ClientConn) error { //nolint:thelper // It is the body of a test.
			stream, err := pb.NewWatchClient(conn).Watch(t.Context(), grpc.MaxRetryRPCBufferSize(0))
			if err != nil {
				return err
			}
			_ = stream.Send(request) // Recv returns the error.
			_, err = stream.Recv()
			return err
		},
		"JSON": func(t *testing.T, addr string, _ *grpc.ClientConn) error { //nolint:thelper // As above.
			conn, err := net.Dial("tcp", addr)
			if err != nil {
				return err
			}
			t.Cleanup(func() { _ = conn.Close() })
			_, _ = fmt.Fprintf(conn, "POST /v3/watch HTTP/1.1\r\nHost: %s\r\nContent-Length: %d\r\n\r\n%s", addr, len(text), text) // Read returns the error.
			status := make([]byte, len("HTTP/1.1 200"))
			_, err = io.ReadFull(conn, status)
			assert.Equal(t, "HTTP/1.1 200", string(status))
			return err
		},
		"WebSocket": func(t *testing.T, addr string, _ *grpc.ClientConn) error { //nolint:thelper // As above.
			conn := openWebSocket(t, "ws://"+addr+"/v3/watch", nil)
			_ = conn.WriteMessage(websocket.TextMessage, text) // ReadMessage returns the error.
			_, answer, err := conn.ReadMessage()
			assert.Contains(t, string(answer), "created")
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			w := serveWatch(t, Config{RequestMemoryBytes: budget})
			w.server.stalls.EvictAfter = time.Hour
			conn := dial(t, w.addr)
			require.NoError(t, watch(t, w.addr, conn))
			awaitNoClaims(t, w.server)
			heapBytes := liveHeapBytes()
			var full memory.Request
			require.True(t, full.TakeUpload(w.server.memory, 0, budget))
			var watching sync.WaitGroup
			for range streams {
				watching.Go(func() { assert.NoError(t, watch(t, w.addr, conn)) })
			}
			require.Eventually(t, func() bool { return w.server.memory.NumWaiting() == streams }, time.Minute, time.Millisecond)
			full.Release()
			watching.Wait()
			awaitNoClaims(t, w.server)
			require.Less(t, liveHeapBytes()-heapBytes, streams*100<<10)
		})
	}
}

// A burst behind a hung disk waits, however its requests are encoded.
func TestBurstsOfExpandingRequestsWait(t *testing.T) {
	const (
		budget     = 8 << 20
		valueBytes = 300_000
	)
	noise := make([]byte, valueBytes)
	_, _ = rand.NewChaCha8([32]byte{}).Read(noise) // It cannot fail.
	text, err := protojson.Marshal(&pb.PutRequest{Key: []byte(stormKey), Value: noise})
	require.NoError(t, err)
	txn := new(pb.TxnRequest)
	for i := range 128 {
		txn.Success = append(txn.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: fmt.Append(nil, stormKey, i)}}})
	}
	compressed := func(value []byte) func(context.Context, string, pb.KVClient) error {
		return func(ctx context.Context, _ string, kv pb.KVClient) error {
			_, err := kv.Put(ctx, &pb.PutRequest{Key: []byte(stormKey), Value: value}, grpc.UseCompressor(gzip.Name))
			return err
		}
	}
	for name, c := range map[string]struct {
		n     int
		write func(ctx context.Context, addr string, kv pb.KVClient) error
	}{
		"zeros with gzip": {40, compressed(make([]byte, valueBytes))},
		"noise with gzip": {40, compressed(noise)},
		"many keys": {150, func(ctx context.Context, _ string, kv pb.KVClient) error {
			_, err := kv.Txn(ctx, txn)
			return err
		}},
		"JSON": {40, func(_ context.Context, addr string, _ pb.KVClient) error {
			if code, answer := postJSON(t, "http://"+addr+"/v3/kv/put", strings.NewReader(string(text))); code != http.StatusOK {
				return fmt.Errorf("%d: %s", code, answer)
			}
			return nil
		}},
	} {
		t.Run(name, func(t *testing.T) {
			r := newAsyncRig(t, Config{})
			s, addr := serve(t, Config{RequestMemoryBytes: budget, RequestTimeout: time.Hour}, r.member, func(s *Server) { s.stalls.EvictAfter = time.Hour })
			t.Cleanup(r.release)
			kv := pb.NewKVClient(dial(t, addr))
			ctx := testContext(t)
			var writers sync.WaitGroup
			putSecret := func() {
				_, err := kv.Put(ctx, &pb.PutRequest{Key: []byte(secretKey), Value: noise})
				assert.NoError(t, err)
			}
			awaitWrites := func(want int) {
				require.Eventually(t, func() bool {
					return t.Failed() || int(r.numQueued(t))+s.memory.NumWaiting() == want
				}, time.Minute, time.Millisecond)
			}
			r.stuck.Store(true)
			writers.Go(putSecret)
			require.Eventually(t, r.blocked.Load, time.Minute, time.Millisecond)
			for range c.n {
				writers.Go(func() { assert.NoError(t, c.write(ctx, addr, kv)) })
			}
			awaitWrites(c.n)
			numQueued := r.numQueued(t)
			writers.Go(putSecret)
			require.Eventually(t, func() bool { return r.numQueued(t) > numQueued }, time.Minute, time.Millisecond, "another resource must pass")
			r.release()
			writers.Wait()
			awaitNoClaims(t, s)
		})
	}
}

// A client that stops in the middle of a long JSON request gives its memory to one that waits.
func TestStalledJSONRequestGivesWay(t *testing.T) {
	s, addr := serve(t, Config{RequestMemoryBytes: 7 << 20}, newFakeStore(), func(s *Server) { s.stalls.EvictAfter = 0 })
	text := `{"key":"aw==","value":"` + base64.StdEncoding.EncodeToString(make([]byte, 380_000)) + `"}`
	conn, err := net.Dial("tcp", addr)
	require.NoError(t, err)
	defer conn.Close()
	_, err = fmt.Fprintf(conn, "POST /v3/kv/put HTTP/1.1\r\nHost: %s\r\nContent-Length: %d\r\n\r\n%s", addr, len(text), text[:20_000])
	require.NoError(t, err)
	require.Eventually(t, func() bool { return s.memory.ClaimedBytes() > len(text) }, time.Minute, time.Millisecond)
	waiter := s.claims.NewJSONBody(&http.Request{RemoteAddr: conn.LocalAddr().String()})
	require.NoError(t, waiter.Await(testContext(t), []byte("k"), len(text), 1))
	waiter.Release()
	answer, _ := io.ReadAll(conn) // The server may reset the connection.
	require.Contains(t, string(answer), "stopped sending")
	awaitNoClaims(t, s)
}

// A JSON request that cannot even wait gets the error of a gRPC call, also on a stream.
func TestJSONRequestThatCannotWait(t *testing.T) {
	w := serveWatch(t, Config{RequestMemoryBytes: 1 << 20})
	w.server.memory.SetPressure(memory.PressureCritical)
	for _, path := range []string{"kv/put", "watch", "lease/keepalive"} {
		code, answer := postJSON(t, "http://"+w.addr+"/v3/"+path, strings.NewReader(`{"key":"`+strings.Repeat("AAAA", 20_000)+`"}`))
		require.Equal(t, http.StatusTooManyRequests, code, answer)
	}
}

func TestJSONTransactionWithTooManyOperationsIsNotDecoded(t *testing.T) {
	s, addr := serve(t, Config{}, newFakeStore())
	code, answer := postJSON(t, "http://"+addr+"/v3/kv/txn", strings.NewReader(`{"compare":[`+strings.Repeat("{},", 50_000)+`{}]}`))
	require.Equal(t, http.StatusBadRequest, code)
	require.Contains(t, answer, "etcdserver: too many operations in txn request")
	require.Zero(t, s.codec.Received.Load())
}
