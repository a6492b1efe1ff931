package kvsvc

import (
	"cmp"
	"context"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/pebbledash/pebbledash/gateway/internal/call"
	"github.com/pebbledash/pebbledash/gateway/internal/groupquota"
	"github.com/pebbledash/pebbledash/gateway/internal/grpccodec"
	"github.com/pebbledash/pebbledash/gateway/internal/memory"
	"github.com/pebbledash/pebbledash/gateway/internal/service"
	"github.com/pebbledash/pebbledash/gateway/internal/service/servicetest"
	"github.com/pebbledash/pebbledash/gateway/internal/service/watchsvc"
	"github.com/pebbledash/pebbledash/gateway/internal/transport"
	"github.com/pebbledash/pebbledash/pkg/testing/leaks"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/route"
)

func TestMain(m *testing.M) { leaks.Main(m) }

// rig is a Server on a real member, together with a client that is connected to it.
type rig struct {
	pb.KVClient
	server    *Server
	transport *transport.Server
	addr      string
	// asyncCalls counts the calls that were served in batches. The count may lag behind the answers.
	asyncCalls atomic.Int64
	// serveHook, if set, is called in place of ServeBatch.
	serveHook atomic.Pointer[func([]*transport.Call)]
	// stuck makes disk writes hang until release is called.
	stuck   atomic.Bool
	release func()
}

// newRig starts a rig with the admission and the timeouts of cfg. The prepare functions may change the server before it serves.
func newRig(t *testing.T, cfg Config, prepare ...func(*Server)) *rig {
	t.Helper()
	released := make(chan struct{})
	r := &rig{release: sync.OnceFunc(func() { close(released) })}
	store := servicetest.OpenMember(t, engine.WrapFaulty(engine.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
		if r.stuck.Load() && op.Kind.ReadOrWrite() == errorfs.OpIsWrite {
			<-released
		}
		return nil
	})), nil)
	t.Cleanup(r.release)
	base := servicetest.NewBase(t, servicetest.NewStore())
	base.Users.Current() // Writes join a batch only once the users are in memory.
	r.server = New(base, store, completeConfig(base, store, cfg))
	for _, f := range prepare {
		f(r.server)
	}
	r.listen(t)
	r.KVClient = pb.NewKVClient(dial(t, r.addr))
	return r
}

func completeConfig(base *service.Base, store *member.Member, cfg Config) Config {
	planes := route.NewPlanes(route.DefaultEtcdPrefix)
	refusals := call.NewRefusalLog(base.Log, base.Clock)
	cfg.MaxRequestBytes = 1 << 20
	cfg.RequestTimeout = cmp.Or(cfg.RequestTimeout, time.Minute)
	cfg.Routes = route.CoreOnly()
	cfg.GroupQuotas = groupquota.New(store, groupquota.Config{Routes: cfg.Routes})
	cfg.Codec = new(grpccodec.Codec)
	cfg.Memory = memory.NewBudget(64 << 20)
	cfg.Claims = call.NewClaims(cfg.Memory, planes, cfg.MaxRequestBytes, refusals)
	cfg.Resources = watchsvc.NewResourceWatches(planes, store)
	cfg.Interceptor = call.NewInterceptor(base, call.Config{
		Store: store, Claims: cfg.Claims, Refusals: refusals, Codec: cfg.Codec, Admission: cfg.Admission, SlowRequest: time.Hour, Routes: cfg.Routes,
	})
	return cfg
}

// listen serves r.server on a loopback port until the test ends.
func (r *rig) listen(t *testing.T) {
	t.Helper()
	cfg := &r.server.cfg
	r.transport = transport.New(transport.Config{Codec: cfg.Codec, Unary: cfg.Interceptor.Unary})
	pb.RegisterKVServer(r.transport, r.server)
	cfg.Interceptor.AddMethods(r.transport.GetServiceInfo())
	r.transport.HandleBatch(func(calls []*transport.Call) {
		if instead := r.serveHook.Load(); instead != nil {
			(*instead)(calls)
			return
		}
		r.asyncCalls.Add(int64(r.server.ServeBatch(calls)))
	}, BatchMethods()...)
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	r.addr = l.Addr().String()
	var serving sync.WaitGroup
	serving.Go(func() { _ = r.transport.Serve(l) })
	t.Cleanup(func() {
		r.release()
		r.transport.Stop()
		serving.Wait()
	})
}

func dial(t *testing.T, addr string) *grpc.ClientConn {
	t.Helper()
	cc, err := grpc.NewClient(addr, grpc.WithTransportCredentials(insecure.NewCredentials()))
	require.NoError(t, err)
	t.Cleanup(func() { _ = cc.Close() })
	return cc
}

// testContext returns a context with a generous timeout. Only a call that hangs will time out.
func testContext(t *testing.T) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	t.Cleanup(cancel)
	return ctx
}
