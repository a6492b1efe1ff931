//go:build linux

package crowds

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/peer"

	"github.com/pebbledash/pebbledash/pkg/testing/processors"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

const (
	// A kubelet renews its lease every 10 s, and waits as long for the answer.
	nodes         = 40
	leaseInterval = 10 * time.Second
	leaseTimeout  = 10 * time.Second
	leaseBytes    = 500

	secretInterval = time.Second
	secretTimeout  = 30 * time.Second

	// eventTimeout bounds the time from the answer to a write until its event.
	eventTimeout = 15 * time.Second
	// watchLifetime is the time after which the bystander replaces a watch. So it needs new ones during the overload.
	watchLifetime = 10 * time.Second
)

// A call is a write of the bystander, the wait for its event, or the end of a watch.
type call struct {
	Name     string
	Began    time.Time
	Duration time.Duration
	// Member is the member that got a write, if that is known.
	Member string `json:",omitempty"`
	Error  string `json:",omitempty"`
}

// A bystander is a well-behaved client. Its methods may be called concurrently.
type bystander struct {
	task   task
	draw   *draw
	values noise
	// running counts the goroutines that write or wait for an event.
	running sync.WaitGroup

	mu    sync.Mutex // guards calls
	calls []call
}

// A quietResource is a resource of the bystander. As in kube-apiserver, it has its own client with several endpoints.
type quietResource struct {
	name       string
	prefix     string
	objects    int
	valueBytes int
	// interval is the time between two writes of one object.
	interval time.Duration
	timeout  time.Duration
	client   *clientv3.Client

	mu sync.Mutex // guards the fields below
	// written is the highest revision of an acknowledged write.
	written int64
	// seen is the revision up to which the watch has delivered.
	seen int64
	// advanced is closed and replaced when seen grows.
	advanced chan struct{}
}

// runBystander writes and watches until ctx ends. It then waits for its calls, and returns them all.
func runBystander(ctx context.Context, t task, onReady func()) ([]call, error) {
	if err := processors.RaisePriority(); err != nil {
		return nil, err
	}
	b := &bystander{task: t, draw: t.draw(), values: newNoise()}
	for _, r := range []*quietResource{
		{name: "lease", prefix: "/registry/leases/", objects: nodes, valueBytes: leaseBytes, interval: leaseInterval, timeout: leaseTimeout},
		{name: "Secret", prefix: "/registry/secrets/", objects: 1, valueBytes: b.draw.secretBytes, interval: secretInterval, timeout: secretTimeout},
	} {
		if err := b.connect(ctx, r); err != nil {
			return nil, err
		}
		go b.watch(context.WithoutCancel(ctx), r)
		for object := range r.objects {
			b.running.Go(func() { b.keepWriting(ctx, r, object) })
		}
	}
	onReady()
	b.running.Wait()
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.Clone(b.calls), nil
}

// peerKey is the key of a context's *peer.Peer, which is set to the member that gets a call.
type peerKey struct{}

func notePeer(ctx context.Context, method string, request, reply any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker, options ...grpc.CallOption) error {
	if p, ok := ctx.Value(peerKey{}).(*peer.Peer); ok {
		options = append(slices.Clip(options), grpc.Peer(p))
	}
	return invoke(ctx, method, request, reply, conn, options...)
}

// connect gives a resource a client with the settings of kube-apiserver.
func (b *bystander) connect(ctx context.Context, r *quietResource) error {
	id, err := b.task.identity(bystanderName, bystanderHost)
	if err != nil {
		return err
	}
	r.client, err = clientv3.New(clientv3.Config{
		Endpoints: b.draw.withoutLaggards(b.task.Endpoints), TLS: id.tls, Logger: zap.NewNop(),
		DialTimeout: 20 * time.Second, DialKeepAliveTime: 30 * time.Second, DialKeepAliveTimeout: 10 * time.Second,
		DialOptions: []grpc.DialOption{grpc.WithContextDialer(id.dial), grpc.WithChainUnaryInterceptor(notePeer)},
	})
	if err != nil {
		return err
	}
	current, err := r.client.Get(ctx, r.prefix+"none")
	if err != nil {
		return err
	}
	r.seen = current.Header.Revision
	r.advanced = make(chan struct{})
	return nil
}

func (b *bystander) record(c call, err error) {
	c.Duration = wall.Since(c.Began)
	if err != nil {
		c.Error = err.Error()
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.calls = append(b.calls, c)
}

// keepWriting updates one object until ctx ends. The end of ctx cancels no call.
func (b *bystander) keepWriting(ctx context.Context, r *quietResource, object int) {
	key := fmt.Sprintf("%sbystander/object-%d", r.prefix, object)
	random := rand.New(rand.NewPCG(b.task.Seed, uint64(object)))
	lasting := context.WithoutCancel(ctx)
	var modRevision int64
	for pause := r.interval * time.Duration(object) / time.Duration(r.objects); sleep(ctx, pause); {
		c := call{Name: r.name + " write", Began: wall.Now()}
		var member peer.Peer
		err := r.update(context.WithValue(lasting, peerKey{}, &member), key, b.values.value(random, r.valueBytes), &modRevision)
		if member.Addr != nil {
			c.Member = server.MemberName(slices.IndexFunc(b.task.Endpoints, func(e string) bool { return addressOf(e) == member.Addr.String() }))
		}
		b.record(c, err)
		if revision := modRevision; err == nil {
			event := call{Name: r.name + " event", Began: wall.Now()}
			b.running.Go(func() { b.record(event, r.awaitEvent(revision)) })
		}
		pause = r.interval - wall.Since(c.Began)
	}
}

// update is kube-apiserver's update. It keeps *modRevision current, also if an earlier write has failed but taken effect.
func (r *quietResource) update(ctx context.Context, key string, value []byte, modRevision *int64) error {
	ctx, cancel := context.WithTimeout(ctx, r.timeout)
	defer cancel()
	for {
		response, err := r.client.Txn(ctx).If(clientv3.Compare(clientv3.ModRevision(key), "=", *modRevision)).
			Then(clientv3.OpPut(key, string(value))).Else(clientv3.OpGet(key)).Commit()
		if err != nil {
			return err
		}
		if response.Succeeded {
			*modRevision = response.Header.Revision
			return nil
		}
		found := response.Responses[0].GetResponseRange().Kvs
		if len(found) == 0 {
			return errors.New("the object is lost")
		}
		*modRevision = found[0].ModRevision
	}
}

// awaitEvent waits until the watch has delivered an acknowledged write.
func (r *quietResource) awaitEvent(revision int64) error {
	timeout := wall.After(eventTimeout)
	for {
		r.mu.Lock()
		r.written = max(r.written, revision)
		seen := r.seen
		advanced := r.advanced
		r.mu.Unlock()
		if seen >= revision {
			return nil
		}
		select {
		case <-advanced:
		case <-timeout:
			return errors.New("the watch has not delivered an acknowledged write in time")
		}
	}
}

// advance notes that the watch has reached a revision. It reports whether the watch was behind an acknowledged write.
func (r *quietResource) advance(revision int64) (wasBehind bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	wasBehind = r.seen < r.written
	r.seen = max(r.seen, revision)
	close(r.advanced)
	r.advanced = make(chan struct{})
	return wasBehind
}

func (b *bystander) watch(ctx context.Context, r *quietResource) {
	for ctx.Err() == nil {
		if err := r.watchOnce(ctx); err != nil {
			b.record(call{Name: r.name + " watch", Began: wall.Now()}, err)
			sleep(ctx, retryPause)
		}
	}
}

// watchOnce resumes the watch, and follows it for watchLifetime.
func (r *quietResource) watchOnce(ctx context.Context) error {
	ctx, cancel := context.WithCancel(clientv3.WithRequireLeader(ctx))
	defer cancel()
	// A watcher of its own makes sure that the watch gets a new stream.
	watcher := clientv3.NewWatcher(r.client)
	defer watcher.Close()
	began := wall.Now()
	r.mu.Lock()
	from := r.seen + 1
	r.mu.Unlock()
	for response := range watcher.Watch(ctx, r.prefix, clientv3.WithPrefix(), clientv3.WithRev(from), clientv3.WithPrevKV(), clientv3.WithProgressNotify()) {
		// Compactions are far more frequent here than in Kubernetes. One that overtakes an idle watch is no fault.
		if response.CompactRevision > 0 && !r.advance(response.CompactRevision) {
			return nil
		}
		if err := response.Err(); err != nil {
			return err
		}
		if n := len(response.Events); n > 0 {
			r.advance(response.Events[n-1].Kv.ModRevision)
			if wall.Since(began) > watchLifetime {
				return nil
			}
		}
	}
	return errors.New("the watch has ended without a reason")
}
