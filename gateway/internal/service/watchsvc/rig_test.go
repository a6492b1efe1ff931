package watchsvc

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"math"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/experimental"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/internal/grpccodec"
	"github.com/pebbledash/pebbledash/gateway/internal/memory"
	"github.com/pebbledash/pebbledash/gateway/internal/service/servicetest"
	"github.com/pebbledash/pebbledash/gateway/internal/stall"
	"github.com/pebbledash/pebbledash/gateway/internal/transport"
	"github.com/pebbledash/pebbledash/gateway/watchcache"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/route"
)

// Clients reach the service through our own transport. The loopback reaches it through grpc-go.
const (
	ownTransport = "pebbledash"
	grpcGo       = "grpc-go"
)

// settings configures a watchRig. A zero field selects the default of package gateway.
type settings struct {
	Transport        string
	Clock            clock.Clock
	Planes           *route.Planes
	MemoryBytes      int
	ProgressInterval time.Duration
	FragmentBytes    int
	MaxResponseBytes int
}

// watchRig is a server backed by a watchStore, together with one Watch stream to that server.
type watchRig struct {
	*testing.T
	store  *watchStore
	server *Server
	// stalled counts the streams that were ended because their clients did not read.
	stalled prometheus.Counter
	// beginStop ends the server's lifetime.
	beginStop func()
	addr      string
	stream    pb.Watch_WatchClient
}

func serveWatch(t *testing.T, set settings, hub watchcache.Config) *watchRig {
	t.Helper()
	store := &watchStore{
		hub: watchcache.NewHub(hub), latest: map[string]*mvccpb.KeyValue{}, revision: 1, compactions: make(chan struct{}, 1),
	}
	store.hub.Start(store, 1)
	t.Cleanup(store.hub.Close)

	lifetime, beginStop := context.WithCancel(t.Context())
	base := servicetest.NewBase(t, servicetest.NewStore())
	base.Position = store
	base.Stopping = lifetime.Done()
	base.Clock = cmp.Or(set.Clock, base.Clock)
	w := &watchRig{T: t, store: store, stalled: prometheus.NewCounter(prometheus.CounterOpts{}), beginStop: beginStop}
	w.server = New(lifetime, base, Config{
		Store:            store,
		Hub:              store.hub,
		Resources:        NewResourceWatches(set.Planes, new(recordedPeers)),
		Memory:           memory.NewBudget(cmp.Or(set.MemoryBytes, min(16<<30, math.MaxInt/8))),
		Stalls:           stall.NewMonitor(base.Log, base.Clock, w.stalled),
		Codec:            new(grpccodec.Codec),
		OnRefusal:        func(string, slog.Attr) {},
		ProgressInterval: cmp.Or(set.ProgressInterval, 10*time.Minute),
		FragmentBytes:    cmp.Or(set.FragmentBytes, 2<<20),
		MaxResponseBytes: cmp.Or(set.MaxResponseBytes, math.MaxInt32),
		ReceiveFailures:  prometheus.NewCounter(prometheus.CounterOpts{}),
		SendFailures:     prometheus.NewCounter(prometheus.CounterOpts{}),
		LargeBytes:       prometheus.NewGauge(prometheus.GaugeOpts{}),
	})
	w.listen(set.Transport)
	var err error
	w.stream, err = pb.NewWatchClient(dial(t, w.addr)).Watch(testContext(t))
	require.NoError(t, err)
	return w
}

// listen serves w.server on a loopback port until the test ends.
func (w *watchRig) listen(transportName string) {
	w.Helper()
	var g interface {
		grpc.ServiceRegistrar
		Serve(l net.Listener) error
		Stop()
	}
	cfg := &w.server.cfg
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(w, err)
	if transportName == grpcGo {
		g = grpc.NewServer(grpc.ForceServerCodecV2(cfg.Codec), experimental.BufferPool(&cfg.Codec.Buffers),
			grpc.StreamInterceptor(intercept))
	} else {
		g = transport.New(transport.Config{
			Codec: cfg.Codec, EncodeShort: cfg.Codec.AppendShort, Stream: intercept,
			Memory: cfg.Memory, ErrNoMemory: rpctypes.ErrGRPCRequestTooManyRequests, Stalled: cfg.Stalls.Count,
		})
	}
	pb.RegisterWatchServer(g, w.server)
	w.addr = l.Addr().String()
	var running sync.WaitGroup
	running.Go(w.server.Run)
	running.Go(func() { _ = g.Serve(l) })
	w.Cleanup(func() {
		g.Stop()
		running.Wait()
	})
}

// uncountedStream is an InterceptedStream without metrics.
type uncountedStream struct{ grpc.ServerStream }

func (s uncountedStream) Unwrap() grpc.ServerStream { return s.ServerStream }
func (uncountedStream) CountReceived(any)           {}
func (uncountedStream) CountSent()                  {}

func intercept(srv any, ss grpc.ServerStream, _ *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
	return handler(srv, uncountedStream{ss})
}

func dial(t *testing.T, addr string, opts ...grpc.DialOption) *grpc.ClientConn {
	t.Helper()
	cc, err := grpc.NewClient(addr, append(opts, grpc.WithTransportCredentials(insecure.NewCredentials()))...)
	require.NoError(t, err)
	t.Cleanup(func() { _ = cc.Close() })
	return cc
}

// dialStaticWindow connects with stream windows that do not grow by themselves.
func dialStaticWindow(t *testing.T, addr string) *grpc.ClientConn {
	t.Helper()
	return dial(t, addr, grpc.WithStaticStreamWindowSize(1<<16))
}

// testContext returns a context with a generous timeout. Only a call that hangs will time out.
func testContext(t *testing.T) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	t.Cleanup(cancel)
	return ctx
}

func (w *watchRig) create(r *pb.WatchCreateRequest) {
	w.Helper()
	require.NoError(w, w.stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: r}}))
}

func (w *watchRig) cancel(id int64) {
	w.Helper()
	require.NoError(w, w.stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CancelRequest{
		CancelRequest: &pb.WatchCancelRequest{WatchId: id},
	}}))
}

func (w *watchRig) requestProgress() {
	w.Helper()
	require.NoError(w, w.stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_ProgressRequest{
		ProgressRequest: &pb.WatchProgressRequest{},
	}}))
}

// expect receives len(want) responses. It formats them with renderWatch, and compares them with want.
func (w *watchRig) expect(want ...string) {
	w.Helper()
	for _, s := range want {
		r, err := w.stream.Recv()
		require.NoError(w, err, "expected the response %q", s)
		require.Equal(w, s, renderWatch(r))
		require.EqualValues(w, servicetest.ClusterID, r.Header.ClusterId)
		require.EqualValues(w, servicetest.MemberID, r.Header.MemberId)
		require.EqualValues(w, servicetest.Term, r.Header.RaftTerm)
	}
}

func (w *watchRig) expectError(want error) {
	w.Helper()
	_, err := w.stream.Recv()
	require.Equal(w, status.Convert(want).String(), status.Convert(err).String())
}

// renderWatch formats a response as #id@revision, followed by its contents.
func renderWatch(r *pb.WatchResponse) string {
	s := fmt.Sprintf("#%d@%d", r.WatchId, r.Header.GetRevision())
	for word, set := range map[string]bool{"created": r.Created, "fragment": r.Fragment} {
		if set {
			s += " " + word
		}
	}
	if r.Canceled {
		s += " canceled"
	}
	if r.CompactRevision != 0 {
		s += fmt.Sprintf(" compacted=%d", r.CompactRevision)
	}
	if r.CancelReason != "" {
		s += ": " + r.CancelReason
	}
	for _, ev := range r.Events {
		s += fmt.Sprintf(" %s=%s", ev.Kv.Key, ev.Kv.Value)
		if ev.Type == mvccpb.Event_DELETE {
			s = strings.TrimSuffix(s, fmt.Sprintf(" %s=", ev.Kv.Key)) + fmt.Sprintf(" -%s", ev.Kv.Key)
		}
		if ev.PrevKv != nil {
			s += fmt.Sprintf("(%s)", ev.PrevKv.Value)
		}
	}
	return s
}

func watchRequest(key, end string) *pb.WatchCreateRequest {
	return &pb.WatchCreateRequest{Key: []byte(key), RangeEnd: []byte(end)}
}
