package sequencer

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/keyspace"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/raftlog"
	"github.com/pebbledash/pebbledash/storage/revline"
	"github.com/pebbledash/pebbledash/storage/route"
)

// keys holds one key from each group, in the order of the groups.
var keys = []string{"core", "/registry/events/e", "/registry/leases/l", "/registry/pods/p"}

// gate blocks the syncs of the raft log while gate.closed is true.
type gate struct {
	closed  atomic.Bool
	tokens  chan struct{}
	waiting atomic.Int32
	// syncs counts the syncs that have passed the gate.
	syncs atomic.Int64
	// beforeSync, if not nil, is called before each sync.
	beforeSync func()
}

// MaybeError implements errorfs.Injector.
func (g *gate) MaybeError(op errorfs.Op) error {
	sync := op.Kind == errorfs.OpFileSync || op.Kind == errorfs.OpFileSyncData || op.Kind == errorfs.OpFileSyncTo
	if !sync || filepath.Ext(op.Path) != ".log" || filepath.Dir(op.Path) != "log" {
		return nil
	}
	if g.beforeSync != nil {
		g.beforeSync()
	}
	if g.closed.Load() {
		g.waiting.Add(1)
		<-g.tokens
		g.waiting.Add(-1)
	}
	g.syncs.Add(1)
	return nil
}

// String implements errorfs.Injector.
func (g *gate) String() string { return "a gate before the log" }

// open unblocks all current and future syncs.
func (g *gate) open() {
	g.closed.Store(false)
	for g.waiting.Load() > 0 {
		select {
		case g.tokens <- struct{}{}:
		default:
			runtime.Gosched()
		}
	}
}

// leases tracks the leases that core has applied. For each lease, it also tracks which groups have keys
// attached to the lease.
type leases struct {
	mu     sync.Mutex // guards the fields below
	exists map[int64]bool
	joined map[int64][]mvcc.GroupID
}

func (l *leases) load(t *testing.T, core *mvcc.Store) {
	t.Helper()
	l.exists = map[int64]bool{}
	l.joined = map[int64][]mvcc.GroupID{}
	require.NoError(t, core.Leases(func(id, _, _ int64) { l.exists[id] = true }))
	require.NoError(t, core.Joins(func(id int64, g mvcc.GroupID) { l.joined[id] = append(l.joined[id], g) }))
}

func (l *leases) apply(changes []mvcc.LeaseChange) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, c := range changes {
		switch c.Kind {
		case mvcc.LeaseGranted:
			l.exists[c.ID] = true
		case mvcc.LeaseRevoked:
			delete(l.exists, c.ID)
		case mvcc.LeaseJoined:
			l.joined[c.ID] = append(slices.Clone(l.joined[c.ID]), c.Group)
		case mvcc.LeaseLeft:
			l.joined[c.ID] = slices.DeleteFunc(slices.Clone(l.joined[c.ID]), func(g mvcc.GroupID) bool { return g == c.Group })
		case mvcc.LeaseCheckpointed:
		}
	}
}

// Exists implements evaluate.Leases.
func (l *leases) Exists(id int64) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.exists[id]
}

// Joined implements evaluate.Leases.
func (l *leases) Joined(id int64, g mvcc.GroupID) bool { return slices.Contains(l.Groups(id), g) }

// Groups implements evaluate.Leases.
func (l *leases) Groups(id int64) []mvcc.GroupID {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.joined[id]
}

// rig is a Sequencer with four groups of one voter each. The test decides when this member is the sequencer.
type rig struct {
	*Sequencer
	t        *testing.T
	fs       *engine.MemFS
	gate     *gate
	routes   *route.Table
	logs     *raftlog.Files
	state    *engine.DB
	writer   *group.LogWriter
	space    *keyspace.Space
	line     *revline.Line
	leases   *leases
	stores   []*mvcc.Store
	replicas []*group.Group
	// leadsAll is closed when this member leads all groups.
	leadsAll    chan struct{}
	groupsLed   atomic.Int32
	activeEpoch atomic.Uint64
	epochsBegun atomic.Int64
	epochsEnded atomic.Int64
	deferred    atomic.Pointer[[]func()]
	// onApplied, if not nil, is called when a group has applied entries, before the revision line is notified. Its
	// argument is the group's index.
	onApplied atomic.Pointer[func(groupIndex int)]
	clock     *clock.Manual
	progress  [4]atomic.Pointer[mvcc.Applied] // copies of each store's progress, safe for any goroutine to read
}

// applied returns how far the given group has applied its log.
func (r *rig) applied(groupIndex int) mvcc.Applied { return *r.progress[groupIndex].Load() }

// recordProgress records the group's progress. Only the applier may call it.
func (r *rig) recordProgress(groupIndex int) {
	applied := r.stores[groupIndex].Applied()
	r.progress[groupIndex].Store(&applied)
}

// observer passes the events of one group to the rig.
type observer struct {
	r          *rig
	groupIndex int
}

// Applied implements group.Observer.
func (o observer) Applied(_ uint64, out *mvcc.Outcome) {
	if fn := o.r.onApplied.Load(); fn != nil {
		(*fn)(o.groupIndex)
	}
	o.r.recordProgress(o.groupIndex)
	if o.groupIndex == 0 {
		o.r.leases.apply(out.Leases)
	}
}

// Compacted implements group.Observer.
func (o observer) Compacted(int64) {}

// Restoring implements group.Observer.
func (o observer) Restoring(int64) {}

// Restored implements group.Observer.
func (o observer) Restored(mvcc.Applied) {}

// LeadershipChanged implements group.Observer.
func (o observer) LeadershipChanged(uint64) {
	if o.r.groupsLed.Add(1) == int32(len(o.r.stores)) {
		close(o.r.leadsAll)
	}
}

// Fenced implements group.Observer.
func (o observer) Fenced(epoch, completed uint64) {
	o.r.recordProgress(o.groupIndex)
	o.r.Fenced(o.groupIndex, epoch, completed)
}

// Changed implements group.Observer.
func (o observer) Changed() {}

// Configured implements group.Observer.
func (o observer) Configured() {}

// newRig opens or creates the groups on fs. The caller must call stop.
func newRig(t *testing.T, fs *engine.MemFS) *rig {
	t.Helper()
	routes, err := route.Parse(route.DefaultResourceGroups, "/registry")
	require.NoError(t, err)
	r := &rig{
		t: t, fs: fs, routes: routes, gate: &gate{tokens: make(chan struct{})}, leases: &leases{},
		leadsAll: make(chan struct{}), clock: clock.NewManual(time.Unix(0, 0)),
	}
	fatal := func(err error) { t.Errorf("fatal: %v", err) }
	disk := engine.WrapFaulty(fs, r.gate)
	logger := slog.New(slog.DiscardHandler)
	require.NoError(t, errors.Join(disk.MkdirAll("log", 0o700), engine.SyncDir(disk, "")))
	r.state, err = engine.Open(engine.Config{Dir: "state", FS: disk, CacheBytes: 1 << 20, MemTableBytes: 4 << 20, Logger: logger, Fatal: fatal})
	require.NoError(t, err)
	r.logs, err = raftlog.Open(raftlog.Config{Dir: "log", MarkPath: "log/SYNCED", FS: disk, Logger: logger, Fatal: fatal})
	require.NoError(t, err)
	r.openGroups(fatal)
	for _, g := range r.replicas {
		g.Start()
	}
	<-r.leadsAll
	return r
}

func (r *rig) openGroups(fatal func(error)) {
	t := r.t
	var logs []*group.Log
	cfg := revline.Config{}
	byID := map[mvcc.GroupID]*mvcc.Store{}
	for _, g := range r.routes.Groups() {
		store, err := mvcc.Open(r.state, g.ID)
		require.NoError(t, err)
		log, err := group.OpenLog(r.logs, g.ID)
		require.NoError(t, err)
		require.NoError(t, group.Bootstrap(log, store, []uint64{1}, nil, r.state.Flush))
		closed, err := store.Closed()
		require.NoError(t, err)
		cfg.Groups = append(cfg.Groups, g.ID)
		cfg.Applied = append(cfg.Applied, store.Applied())
		cfg.Closed = max(cfg.Closed, closed)
		byID[g.ID] = store
		r.stores = append(r.stores, store)
		logs = append(logs, log)
	}
	r.space = keyspace.New(r.routes, byID)
	r.line = revline.New(cfg)
	r.leases.load(t, r.stores[0])
	r.writer = group.NewLogWriter(r.logs, nil, nil, nil)
	evaluation := evaluate.Config{Leases: r.leases, MinTTL: 1, CurrentRevision: r.line.Current}
	multiGroup := evaluation
	multiGroup.Next = r.line.NextMultiGroup
	r.Sequencer = New(Config{
		Line: r.line, Core: r.stores[0], MultiGroup: evaluate.NewMultiGroup(r.space, multiGroup), Logger: slog.New(slog.DiscardHandler),
		OnEpochBegin: func(epoch uint64) { r.activeEpoch.Store(epoch); r.epochsBegun.Add(1) },
		OnEpochEnd:   func() { r.activeEpoch.Store(0); r.epochsEnded.Add(1) },
		Fatal:        fatal,
		GoEvaluate:   func(f func()) { go f() },
		Go: func(f func()) {
			if held := r.deferred.Load(); held != nil {
				more := append(slices.Clone(*held), f)
				r.deferred.Store(&more)
				return
			}
			go f()
		},
	})
	var core group.Core // Core is the first group, so this is nil while core is being opened.
	for i, g := range r.routes.Groups() {
		r.recordProgress(i)
		member, err := group.Open(group.Config{
			ID: g.ID, Replica: 1, Log: logs[i], Writer: r.writer, Store: r.stores[i], Line: r.line,
			Evaluation: evaluation, Observer: observer{r, i},
			Core: core, Clock: r.clock, Tick: 100 * time.Millisecond, ElectionTicks: 10,
			Logger: slog.New(slog.DiscardHandler), Fatal: fatal,
		})
		require.NoError(t, err)
		r.replicas = append(r.replicas, member)
		core = r.replicas[0]
	}
	r.Start(r.replicas)
}

// needs returns the groups that a request touches.
func (r *rig) needs(op evaluate.Op) mvcc.GroupSet { return evaluate.Needs(op, r.routes, r.leases) }

// lead calls SetLeaderTerm with an epoch greater than all earlier ones, and returns that epoch.
func (r *rig) lead() uint64 {
	var epoch uint64
	for groupIndex := range r.stores {
		epoch = max(epoch, r.applied(groupIndex).Epoch)
	}
	r.mu.Lock()
	epoch = max(epoch, r.epoch)
	r.mu.Unlock()
	r.SetLeaderTerm(epoch + 1)
	return epoch + 1
}

// begin is like lead, but waits until the epoch has begun.
func (r *rig) begin() uint64 {
	epoch := r.lead()
	r.awaitReleasingSyncs(func() bool { return r.activeEpoch.Load() == epoch })
	return epoch
}

// awaitReleasingSyncs waits for done() to return true. If the test has blocked the syncs of the raft log, this method
// lets them through one at a time.
func (r *rig) awaitReleasingSyncs(done func() bool) {
	r.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	for !done() {
		require.NoError(r.t, ctx.Err(), "timed out waiting for the condition")
		r.settle(done)
		if r.gate.closed.Load() && !done() {
			select {
			case r.gate.tokens <- struct{}{}:
			default:
			}
		}
	}
}

// await waits for done() to return true. Unlike rig.awaitReleasingSyncs, it never unblocks a sync of the raft log.
func (r *rig) await(done func() bool) {
	r.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	for !done() {
		require.NoError(r.t, ctx.Err(), "timed out waiting for the condition")
		r.settle(done)
	}
}

// settle yields to other goroutines for a while, or until done returns true. Unlike rig.awaitReleasingSyncs, it does
// not release log syncs that wait at the gate.
func (r *rig) settle(done func() bool) {
	for range 3000 {
		if done() {
			return
		}
		runtime.Gosched()
	}
}

// stop shuts everything down without flushing the state, like a crash.
func (r *rig) stop() {
	r.gate.open()
	r.End()
	for _, g := range r.replicas {
		g.Stop()
	}
	r.writer.Close()
	require.NoError(r.t, r.logs.Close())
	require.NoError(r.t, r.state.Close())
}

// answer is the outcome of a call.
type answer struct {
	res evaluate.Result
	err error
}

// do runs a request as a member does.
func (r *rig) do(ctx context.Context, op evaluate.Op) (evaluate.Result, error) {
	if g, ok := r.needs(op).Only(); ok {
		res, err := r.replicas[g-mvcc.CoreGroup].Do(ctx, op)
		if !errors.Is(err, evaluate.ErrMultiGroup) {
			return res, err
		}
	}
	return r.Do(ctx, op, evaluate.TableVersion{})
}

// mustDo is like do, but fails the test on an error.
func (r *rig) mustDo(op evaluate.Op) evaluate.Result {
	r.t.Helper()
	res, err := r.do(r.t.Context(), op)
	require.NoError(r.t, err)
	return res
}

// async calls rig.do on a new goroutine.
func (r *rig) async(op evaluate.Op) chan answer {
	done := make(chan answer, 1)
	go func() {
		res, err := r.do(context.Background(), op)
		done <- answer{res, err}
	}()
	return done
}

func put(key, value string) *evaluate.Put {
	return &evaluate.Put{Key: []byte(key), Value: []byte(value)}
}

// putInAllGroups returns a transaction that puts a value into every group.
func putInAllGroups(value string) *evaluate.Txn {
	txn := &evaluate.Txn{}
	for _, k := range keys {
		txn.Success = append(txn.Success, put(k, value))
	}
	return txn
}

// get formats the applied value and revision of a key.
func (r *rig) get(key string) string {
	r.t.Helper()
	kv, err := r.space.Latest([]byte(key))
	require.NoError(r.t, err)
	if kv == nil {
		return "none"
	}
	return fmt.Sprintf("%s@%d", kv.Value, kv.ModRevision)
}

// getAll returns the result of rig.get for each of the four test keys.
func (r *rig) getAll() (out []string) {
	for _, k := range keys {
		out = append(out, r.get(k))
	}
	return out
}

// repeatForAllKeys returns the expected result of rig.getAll when every key has the given value, such as "x@4".
func repeatForAllKeys(value string) []string { return []string{value, value, value, value} }
