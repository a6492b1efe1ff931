package mix

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/benchmarks/documents"
	"github.com/pebbledash/pebbledash/benchmarks/listing"
	"github.com/pebbledash/pebbledash/benchmarks/openloop"
	"github.com/pebbledash/pebbledash/benchmarks/requests"
)

// Config configures Run.
type Config struct {
	Nodes, PodsPerNode int
	// Address returns the server address to use for a resource, such as "pods". Resources may have different addresses.
	Address func(resource string) string
	// Warmup is how long the load runs before the measurement.
	Warmup time.Duration
	// Measure is the length of the measurement.
	Measure time.Duration
	// Begin and End are called around the measurement.
	Begin, End func() error
}

// Report holds the results of a run. Its latencies exclude the warmup.
type Report struct {
	Kinds []KindReport
	// Refused counts the requests that failed with "too many requests", and the lists whose revision was compacted.
	Refused int
	// Unanswered counts the requests that timed out.
	Unanswered int
	// Missing counts the watch events that did not arrive.
	Missing   int
	Conflicts int
}

// KindReport holds the results of one kind of request.
type KindReport struct {
	Kind Kind
	// Latencies are sorted, and measured from the time at which each request was due.
	Latencies []time.Duration
}

// Singles returns the sorted latencies of all requests except lists.
func (r *Report) Singles() []time.Duration {
	var all []time.Duration
	for _, k := range r.Kinds {
		if k.Kind != List && k.Kind != Watched {
			all = append(all, k.Latencies...)
		}
	}
	slices.Sort(all)
	return all
}

// Of returns the latencies of one kind of request.
func (r *Report) Of(k Kind) []time.Duration {
	for _, one := range r.Kinds {
		if one.Kind == k {
			return one.Latencies
		}
	}
	return nil
}

const (
	// drainTimeout is how long a run waits for the remaining responses and events after the measurement.
	drainTimeout = 20 * time.Second
	// eventTTL is the TTL of kube-apiserver's leases for events, in seconds. Events live for an hour, and
	// kube-apiserver adds a minute so that it can reuse a lease.
	eventTTL = 3660
)

type run struct {
	cfg       Config
	resources map[string]*resource
	watchers  map[string]*watcher
	recorders map[Kind]*openloop.Recorder

	eventLease                     atomic.Int64
	refused, unanswered, conflicts atomic.Int64
	mu                             sync.Mutex // guards the field below
	made                           []*object  // the pods created during the run and not yet deleted

	cancel context.CancelCauseFunc
}

// ErrNotServed means that a request or a watch failed in a way that kube-apiserver does not expect.
var ErrNotServed = errors.New("mix: a request or watch failed unexpectedly")

func (r *run) fail(err error) { r.cancel(fmt.Errorf("%w: %w", ErrNotServed, err)) }

// Run fills the store, sends it the mix of requests for a cluster of cfg.Nodes nodes, and reports the measurements.
func Run(ctx context.Context, cfg Config) (*Report, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	r := &run{
		cfg: cfg, resources: map[string]*resource{}, watchers: map[string]*watcher{},
		recorders: map[Kind]*openloop.Recorder{}, cancel: cancel,
	}
	defer r.close()
	if err := r.open(ctx); err != nil {
		return nil, err
	}
	begin := time.Now()
	from := begin.Add(cfg.Warmup)
	end := from.Add(cfg.Measure)
	for _, k := range rates(cfg.Nodes) {
		r.recorders[k.kind] = openloop.NewRecorder(from, end)
	}
	r.recorders[Watched] = openloop.NewRecorder(from, end)
	following, err := r.watchAll(ctx)
	if err != nil {
		return nil, err
	}
	err = r.send(ctx, begin, from, end)
	// Wait for the last events and progress notifications.
	missing, open := r.outstanding()
	for deadline := time.Now().Add(drainTimeout); missing+open > 0 && err == nil && time.Now().Before(deadline); {
		err = openloop.Sleep(ctx, 10*time.Millisecond)
		missing, open = r.outstanding()
	}
	for _, w := range r.watchers {
		w.match(r.recorders[Watched])
	}
	if cause := context.Cause(ctx); cause != nil {
		err = cause // Report the first error.
	}
	cancel(nil)
	following.Wait()
	if err != nil {
		return nil, err
	}
	report := &Report{
		Refused: int(r.refused.Load()), Unanswered: int(r.unanswered.Load()) + open,
		Conflicts: int(r.conflicts.Load()), Missing: missing,
	}
	for _, k := range rates(cfg.Nodes) {
		report.Kinds = append(report.Kinds, KindReport{k.kind, r.recorders[k.kind].Latencies()})
	}
	report.Kinds = append(report.Kinds, KindReport{Watched, r.recorders[Watched].Latencies()})
	return report, nil
}

// open connects to the servers and puts the initial objects.
func (r *run) open(ctx context.Context) error {
	for _, p := range r.population() {
		one := &resource{name: p.name}
		if err := one.dial(r.cfg.Address(p.name)); err != nil {
			return err
		}
		r.resources[p.name] = one
		if err := one.populate(ctx, r.cfg.Address(p.name), p.n, p.value); err != nil {
			return err
		}
	}
	for i := range quietResources {
		one := &resource{name: fmt.Sprintf("quiet%02d", i)}
		if err := one.dial(r.cfg.Address(one.name)); err != nil {
			return err
		}
		r.resources[one.name] = one
	}
	return r.grant(ctx)
}

func (r *run) close() {
	for _, one := range r.resources {
		_ = one.conn.Close() // An error is harmless, because all calls have finished.
	}
}

// watchAll watches every resource, starting after the current revision of the resource's server.
func (r *run) watchAll(ctx context.Context) (*sync.WaitGroup, error) {
	var following sync.WaitGroup
	for name, one := range r.resources {
		now, err := one.kv.Range(ctx, &pb.RangeRequest{Key: []byte("/registry/" + name), Limit: 1})
		if err != nil {
			return nil, err
		}
		w, err := watch(ctx, one, now.Header.Revision+1, r.recorders[Progress])
		if err != nil {
			return nil, err
		}
		r.watchers[name] = w
		following.Go(func() {
			if err := w.follow(); ctx.Err() == nil {
				r.fail(fmt.Errorf("the watch of %s failed: %w", name, err))
			}
		})
	}
	return &following, nil
}

// send sends all requests of the run, and waits for their responses.
func (r *run) send(ctx context.Context, begin, from, end time.Time) error {
	answers, cancel := context.WithDeadline(ctx, end.Add(drainTimeout))
	defer cancel()
	var all sync.WaitGroup
	for n, k := range rates(r.cfg.Nodes) {
		do := r.kinds()[k.kind]
		all.Go(func() {
			openloop.Run(ctx, k.perSecond, uint64(n), begin, end, func(i int, due time.Time) {
				r.note(ctx, k.kind, due, do(answers, i, due))
			})
		})
	}
	if err := openloop.Until(ctx, from); err != nil {
		return err
	}
	if err := r.cfg.Begin(); err != nil {
		return err
	}
	if err := openloop.Until(ctx, from.Add(r.cfg.Measure/2)); err != nil {
		return err
	}
	if err := r.compact(ctx); err != nil {
		return err
	}
	if err := openloop.Until(ctx, end); err != nil {
		return err
	}
	err := r.cfg.End()
	all.Wait()
	return err
}

// outstanding returns the numbers of missing events and of unanswered progress requests.
func (r *run) outstanding() (missing, open int) {
	for _, w := range r.watchers {
		m, o := w.outstanding()
		missing, open = missing+m, open+o
	}
	return missing, open
}

// note records the outcome of a request. Successful progress requests are recorded by the watcher instead.
func (r *run) note(ctx context.Context, kind Kind, due time.Time, err error) {
	switch {
	case err == nil && kind == Progress:
	case err == nil:
		r.recorders[kind].Done(due)
	case status.Code(err) == codes.ResourceExhausted,
		// In etcd 3.7, a streamed list can fail if its revision is compacted meanwhile.
		status.Code(err) == codes.OutOfRange && kind == List:
		r.refused.Add(1)
	case status.Code(err) == codes.DeadlineExceeded && ctx.Err() == nil:
		r.unanswered.Add(1)
		r.recorders[kind].Done(due) // Record the time until the timeout. The true latency is at least that long.
	default:
		r.fail(fmt.Errorf("%s: %w", kind, err))
	}
}

// kinds maps each kind of request to a function that sends the i-th request of that kind.
func (r *run) kinds() map[Kind]func(ctx context.Context, i int, due time.Time) error {
	return map[Kind]func(context.Context, int, time.Time) error{
		Renew:  r.renew,
		Update: r.update,
		Create: r.create,
		Delete: r.delete,
		Event:  r.event,
		Get: func(ctx context.Context, i int, _ time.Time) error {
			one := r.resources[[]string{pods, nodes, leases}[i%3]]
			return get(ctx, one, one.objects[i%len(one.objects)].key)
		},
		Bare: func(ctx context.Context, i int, _ time.Time) error {
			one := r.resources[[]string{pods, nodes, leases, events}[i%4]]
			return get(ctx, one, []byte("/registry/"+one.name))
		},
		Progress: func(_ context.Context, i int, due time.Time) error {
			return r.watchers[[]string{pods, nodes, leases, events}[i%4]].askProgress(due)
		},
		List: func(ctx context.Context, i int, _ time.Time) error {
			return list(ctx, r.resources[[]string{pods, nodes}[i%2]])
		},
		Grant: func(ctx context.Context, _ int, _ time.Time) error { return r.grant(ctx) },
		Count: func(ctx context.Context, _ int, _ time.Time) error {
			one := r.resources[events]
			_, err := one.kv.Range(ctx, &pb.RangeRequest{Key: []byte("/registry/events/"), RangeEnd: []byte("/registry/events0"), CountOnly: true})
			return err
		},
		Health: func(ctx context.Context, _ int, _ time.Time) error {
			return get(ctx, r.resources[nodes], []byte("/registry/health"))
		},
	}
}

func get(ctx context.Context, one *resource, key []byte) error {
	_, err := one.kv.Range(ctx, &pb.RangeRequest{Key: key, Limit: 1})
	return err
}

// list reads the first page of a resource as a stream.
func list(ctx context.Context, one *resource) error {
	_, err := listing.ListPage(ctx, one.conn, one.prefix())
	return err
}

func (r *run) renew(ctx context.Context, i int, due time.Time) error {
	one := r.resources[leases]
	node := i % len(one.objects)
	_, err := r.write(ctx, one, one.objects[node], due, false, func(v int) []byte { return documents.Lease(node, v) })
	return err
}

// update writes the status of a pod, or sometimes of a node. It causes conflicts as often as in a real cluster.
func (r *run) update(ctx context.Context, i int, due time.Time) error {
	stale := i*observedConflicts%observedUpdates < observedConflicts
	one, value := r.resources[pods], documents.Pod
	size := documents.PodBytes
	if i%10 == 0 {
		one, size = r.resources[nodes], documents.NodeBytes
	}
	at := i * 7919 % len(one.objects) // Step by a prime, to spread the updates over all objects.
	_, err := r.write(ctx, one, one.objects[at], due, stale, func(v int) []byte { return value(at, v, size) })
	return err
}

// write updates an object, and retries after a conflict. If stale is set, the first attempt conflicts on purpose.
func (r *run) write(ctx context.Context, one *resource, o *object, due time.Time, stale bool, value func(v int) []byte) (int64, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.version++
	mod := o.mod
	if stale {
		mod--
	}
	for {
		t, err := one.kv.Txn(ctx, requests.Update(o.key, mod, value(o.version), 0))
		if err != nil {
			// The write may have been applied despite the error, which leaves o.mod out of date. That is harmless: the
			// next update gets a conflict, and retries with the current revision.
			return 0, err
		}
		if t.Succeeded {
			o.mod = t.Header.Revision
			r.watchers[one.name].wroteAt(o.mod, due)
			return o.mod, nil
		}
		r.conflicts.Add(1)
		kvs := t.Responses[0].GetResponseRange().GetKvs()
		if len(kvs) != 1 {
			return 0, fmt.Errorf("key %s does not exist", o.key)
		}
		mod = kvs[0].ModRevision
	}
}

func (r *run) create(ctx context.Context, i int, due time.Time) error {
	one := r.resources[pods]
	key := one.newKey()
	mod, err := r.put(ctx, one, key, documents.Pod(i, 0, documents.PodBytes), 0, due)
	if err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.made = append(r.made, &object{key: key, mod: mod})
	return nil
}

func (r *run) put(ctx context.Context, one *resource, key, value []byte, lease int64, due time.Time) (int64, error) {
	t, err := one.kv.Txn(ctx, requests.Create(key, value, lease))
	if err != nil {
		return 0, err
	}
	if !t.Succeeded {
		return 0, fmt.Errorf("key %s already exists", key)
	}
	r.watchers[one.name].wroteAt(t.Header.Revision, due)
	return t.Header.Revision, nil
}

// delete removes the oldest pod that the create method has added, if there is one.
func (r *run) delete(ctx context.Context, _ int, due time.Time) error {
	r.mu.Lock()
	if len(r.made) == 0 {
		r.mu.Unlock()
		return nil
	}
	o := r.made[0]
	r.made = r.made[1:]
	r.mu.Unlock()
	one := r.resources[pods]
	t, err := one.kv.Txn(ctx, requests.Delete(o.key, o.mod))
	if err != nil {
		return err
	}
	if !t.Succeeded {
		return fmt.Errorf("key %s was modified by another client", o.key)
	}
	r.watchers[one.name].wroteAt(t.Header.Revision, due)
	return nil
}

func (r *run) event(ctx context.Context, i int, due time.Time) error {
	one := r.resources[events]
	_, err := r.put(ctx, one, one.newKey(), documents.Event(i), r.eventLease.Load(), due)
	return err
}

// grant grants a new lease. Kubernetes events that are created from now on are attached to it.
func (r *run) grant(ctx context.Context) error {
	g, err := pb.NewLeaseClient(r.resources[events].conn).LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: eventTTL})
	if err != nil {
		return err
	}
	r.eventLease.Store(g.ID)
	return nil
}

// compact compacts each server once, as kube-apiserver does every five minutes. The versions of about the last second
// are kept.
func (r *run) compact(ctx context.Context) error {
	done := map[string]bool{}
	for name, one := range r.resources {
		address := r.cfg.Address(name)
		if done[address] {
			continue
		}
		done[address] = true
		t, err := one.kv.Txn(ctx, requests.Compactor(0, []byte("1")), grpc.WaitForReady(true))
		if err != nil {
			return fmt.Errorf("compaction: %w", err)
		}
		// Compact each server only once, although several addresses may lead to it. The transaction above creates a
		// key, and fails if the key exists. So a failure means that this server was already compacted.
		if !t.Succeeded {
			continue
		}
		back := int64(r.cfg.Nodes / nodePeriod)
		_, err = one.kv.Compact(ctx, &pb.CompactionRequest{Revision: max(1, t.Header.Revision-back)})
		if err != nil && status.Code(err) != codes.OutOfRange {
			return errors.Join(errors.New("compaction"), err)
		}
	}
	return nil
}
