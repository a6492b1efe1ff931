package sim_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/sim"
)

// workerPool is a set of concurrent workers on one store. Each worker uses both shared and private keys. As sim.Replay
// requires, workers share no leases, and only worker 0 compacts.
type workerPool struct {
	target     *memberTarget
	recorder   *sim.Recorder
	wg         sync.WaitGroup
	allWorkers []*worker
	quit       atomic.Bool
	// revision is the greatest store revision that any worker has seen. compacted is the greatest compacted
	// revision that any worker has seen.
	revision, compacted atomic.Int64
}

// leasesPerWorker is the number of lease IDs that each worker uses.
const leasesPerWorker = 8

// numWorkers is the number of workers in a workerPool.
const numWorkers = 6

// newWorkerPool prepares workers whose calls go to recorder. model holds the store's initial state.
func newWorkerPool(seed uint64, recorder *sim.Recorder, target *memberTarget, model *sim.Model) *workerPool {
	p := &workerPool{target: target, recorder: recorder}
	p.revision.Store(model.Revision())
	p.compacted.Store(max(0, model.Compacted()))
	for i := range numWorkers {
		w := &worker{
			pool: p, number: i,
			gen: sim.NewGenerator(seed<<8 + uint64(i)),
			rng: rand.New(rand.NewPCG(seed, uint64(i))),
		}
		w.gen.Keys = nil
		w.gen.LeaseBase = int64(i * leasesPerWorker)
		shared := []string{"\x00", "s", "s\x00", "s/1", "\xff"}
		own := []string{"w%d", "w%d\x00", "w%d/1", "w%d/2"}
		if target.routes != nil {
			shared = []string{"/registry/events/s", "/registry/minions/s", "/registry/pods/s", "/registry/pods0"}
			own = []string{"/registry/events/%d", "/registry/leases/%d", "/registry/pods/%d", "/registry/pods/%d/1", "w%d"}
		}
		for _, key := range shared {
			w.gen.Keys = append(w.gen.Keys, []byte(key))
		}
		for _, key := range own {
			w.gen.Keys = append(w.gen.Keys, fmt.Appendf(nil, key, i))
		}
		if i != 0 {
			w.gen.Weights.Compact = 0
		}
		for _, id := range model.Leases() {
			if (id-1)/leasesPerWorker == int64(i) {
				w.leases = append(w.leases, id)
			}
		}
		p.allWorkers = append(p.allWorkers, w)
	}
	return p
}

// start lets every worker make n calls.
func (p *workerPool) start(n int) {
	for _, w := range p.allWorkers {
		p.wg.Go(func() { w.run(n) })
	}
}

// done returns a channel that is closed when all workers have finished.
func (p *workerPool) done() <-chan struct{} {
	done := make(chan struct{})
	go func() {
		p.wg.Wait()
		close(done)
	}()
	return done
}

// stop waits for every worker to finish its current call, and prevents further calls.
func (p *workerPool) stop() {
	p.quit.Store(true)
	p.wg.Wait()
}

// worker is one caller. It implements sim.State for its generator.
type worker struct {
	pool   *workerPool
	number int
	gen    *sim.Generator
	rng    *rand.Rand
	leases []int64
	// outcomeUnknown stops the worker. It is set once a call has an unknown outcome.
	outcomeUnknown bool
}

func (w *worker) run(n int) {
	for range n {
		op := w.gen.Next(w)
		if w.outcomeUnknown || w.pool.quit.Load() {
			return
		}
		w.call(op)
	}
}

func (w *worker) call(op evaluate.Op) *sim.Call {
	do := w.pool.target.Do
	if r, ok := op.(*evaluate.Range); ok && w.rng.IntN(4) == 0 && isStreamable(r) {
		do = func(evaluate.Op) (evaluate.Result, error) {
			return w.pool.target.RangeStream(r)
		}
	}
	c := w.pool.recorder.Do(w.number, op, do)
	switch {
	case c.Unknown:
		w.outcomeUnknown = true
		return c
	case c.Err != nil:
		return c
	}
	atomicMax(&w.pool.revision, c.Result.Revision)
	switch op := op.(type) {
	case *evaluate.Compact:
		atomicMax(&w.pool.compacted, op.Revision)
	case *evaluate.LeaseGrant:
		w.leases = append(w.leases, op.ID)
	case *evaluate.LeaseRevoke:
		w.leases = slices.DeleteFunc(w.leases, func(id int64) bool { return id == op.ID })
	}
	return c
}

// isStreamable reports whether a range may be streamed.
func isStreamable(r *evaluate.Range) bool {
	return r.SortTarget == evaluate.SortByKey && r.SortOrder == evaluate.SortNone &&
		r.MinMod == 0 && r.MaxMod == 0 && r.MinCreate == 0 && r.MaxCreate == 0
}

func atomicMax(v *atomic.Int64, to int64) {
	for old := v.Load(); old < to && !v.CompareAndSwap(old, to); old = v.Load() {
	}
}

// Revision, Compacted, Leases and Get implement sim.State.
func (w *worker) Revision() int64  { return w.pool.revision.Load() }
func (w *worker) Compacted() int64 { return w.pool.compacted.Load() }
func (w *worker) Leases() []int64  { return w.leases }

func (w *worker) Get(key []byte) *mvccpb.KeyValue {
	if w.outcomeUnknown {
		return nil
	}
	if c := w.call(&evaluate.Range{Key: key}); !c.Unknown && len(c.Result.KVs) == 1 {
		return c.Result.KVs[0]
	}
	return nil
}

// tally returns the statistics of one history that consists of the given calls.
func tally(calls []*sim.Call) sim.Tally {
	t := sim.Tally{Histories: 1}
	for _, c := range calls {
		t.Count(c.Op, c.Err)
	}
	return t
}

// changePoller polls a store for new changes.
type changePoller struct {
	target *memberTarget
	reads  []polledEvents
	err    error
	quit   chan struct{}
	done   chan struct{}
}

// polledEvents is the result of one read: all events in [from, to].
type polledEvents struct {
	from, to int64
	events   []*mvccpb.Event
}

func newChangePoller(target *memberTarget) *changePoller {
	p := &changePoller{target: target, quit: make(chan struct{}), done: make(chan struct{})}
	go p.run()
	return p
}

func (p *changePoller) run() {
	defer close(p.done)
	from := max(1, p.target.Compacted())
	for {
		to := p.target.Closed()
		events, err := p.target.Changes([]byte{0}, []byte{0}, from, to)
		switch {
		case errors.Is(err, mvcc.ErrCompacted):
			from = p.target.Compacted()
			continue
		case err != nil:
			p.err = err
			return
		}
		p.reads = append(p.reads, polledEvents{from, to, events})
		from = to + 1
		select {
		case <-p.quit:
			return
		case <-p.target.sink.more:
		}
	}
}

func (p *changePoller) stop() error {
	close(p.quit)
	<-p.done
	return p.err
}

// check compares the reads with the history.
func (p *changePoller) check(history []*mvccpb.Event) error {
	for _, r := range p.reads {
		want := slices.DeleteFunc(slices.Clone(history), func(e *mvccpb.Event) bool {
			return e.Kv.ModRevision < r.from || e.Kv.ModRevision > r.to
		})
		// Compare only the last event of each key in each revision. A compaction at r.from may have removed a key's
		// earlier events in that revision.
		got := lastEventPerKey(r.events)
		want = lastEventPerKey(want)
		if got, want := sim.FormatEvents(got, false), sim.FormatEvents(want, false); got != want {
			return fmt.Errorf("the changes from %d to %d were read as\n%s\nnot\n%s", r.from, r.to, got, want)
		}
	}
	return nil
}

// lastEventPerKey keeps only the last event of each key in each revision.
func lastEventPerKey(events []*mvccpb.Event) []*mvccpb.Event {
	var kept []*mvccpb.Event
	for i, e := range events {
		if !slices.ContainsFunc(events[i+1:], func(f *mvccpb.Event) bool {
			return f.Kv.ModRevision == e.Kv.ModRevision && string(f.Kv.Key) == string(e.Kv.Key)
		}) {
			kept = append(kept, e)
		}
	}
	return kept
}
