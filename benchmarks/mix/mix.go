package mix

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/benchmarks/documents"
	"github.com/pebbledash/pebbledash/benchmarks/openloop"
	"github.com/pebbledash/pebbledash/benchmarks/process"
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

const (
	// drainTimeout is how long a run waits for the remaining responses and events after the measurement.
	drainTimeout = 20 * time.Second
	// eventTTL is the TTL of kube-apiserver's leases for Event objects, in seconds. An Event lives for an hour, and
	// kube-apiserver adds a minute so that it can reuse a lease.
	eventTTL = 3660
)

type run struct {
	cfg       Config
	resources map[string]*resource
	watchers  map[string]*watcher
	recorders map[Kind]*openloop.Recorder

	eventLease          atomic.Int64
	refused, unanswered atomic.Int64
	mu                  sync.Mutex // guards the field below
	createdPods         []*object  // the pods created during the run and not yet deleted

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
	watchWG, err := r.watchAll(ctx)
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
	watchWG.Wait()
	if err != nil {
		return nil, err
	}
	report := &Report{
		Refused: int(r.refused.Load()), Unanswered: int(r.unanswered.Load()) + open, Missing: missing,
	}
	for _, k := range rates(cfg.Nodes) {
		report.Kinds = append(report.Kinds, KindReport{k.kind, r.recorders[k.kind].Latencies()})
	}
	report.Kinds = append(report.Kinds, KindReport{Watched, r.recorders[Watched].Latencies()})
	return report, nil
}

// open connects to the servers and puts the initial objects.
func (r *run) open(ctx context.Context) error {
	names := []string{leases, nodes, pods, events}
	for i := range quietResources {
		names = append(names, fmt.Sprintf("quiet%02d", i))
	}
	for _, name := range names {
		conn, err := process.Dial(r.cfg.Address(name))
		if err != nil {
			return err
		}
		r.resources[name] = &resource{name: name, conn: conn, kv: pb.NewKVClient(conn)}
	}
	allPods := r.cfg.Nodes * r.cfg.PodsPerNode
	for _, p := range []struct {
		name  string
		n     int
		value func(i int) []byte
	}{
		{leases, r.cfg.Nodes, func(i int) []byte { return documents.Lease(i, 0) }},
		{nodes, r.cfg.Nodes, func(i int) []byte { return documents.Node(i, 0) }},
		{pods, allPods, func(i int) []byte { return documents.Pod(i, 0, documents.PodBytes) }},
		{events, allPods, documents.Event},
	} {
		if err := r.resources[p.name].populate(ctx, r.cfg.Address(p.name), p.n, p.value); err != nil {
			return err
		}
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
	var watchWG sync.WaitGroup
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
		watchWG.Go(func() {
			if err := w.follow(); ctx.Err() == nil {
				r.fail(fmt.Errorf("the watch of %s failed: %w", name, err))
			}
		})
	}
	return &watchWG, nil
}

// send sends all requests of the run, and waits for their responses.
func (r *run) send(ctx context.Context, begin, from, end time.Time) error {
	answers, cancel := context.WithDeadline(ctx, end.Add(drainTimeout))
	defer cancel()
	var wg sync.WaitGroup
	for n, k := range rates(r.cfg.Nodes) {
		do := r.kinds()[k.kind]
		wg.Go(func() {
			openloop.Run(ctx, k.perSecond, uint64(n), begin, end, func(i int, due time.Time) {
				r.recordOutcome(ctx, k.kind, due, do(answers, i, due))
			})
		})
	}
	if err := openloop.SleepUntil(ctx, from); err != nil {
		return err
	}
	if err := r.cfg.Begin(); err != nil {
		return err
	}
	if err := openloop.SleepUntil(ctx, from.Add(r.cfg.Measure/2)); err != nil {
		return err
	}
	if err := r.compact(ctx); err != nil {
		return err
	}
	if err := openloop.SleepUntil(ctx, end); err != nil {
		return err
	}
	err := r.cfg.End()
	wg.Wait()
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

// recordOutcome records the outcome of a request. Successful progress requests are recorded by the watcher instead.
func (r *run) recordOutcome(ctx context.Context, kind Kind, due time.Time, err error) {
	switch {
	case err == nil && kind == Progress, errors.Is(err, errNotSent):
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
