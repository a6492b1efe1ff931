package group

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/raftlog"
	"github.com/pebbledash/pebbledash/storage/revline"
)

// files holds one replica's logs and state.
type files struct {
	logs  closingLogs
	state *engine.DB
}

// closingLogs are Logs that must be closed.
type closingLogs interface {
	Logs
	Close() error
}

func openLogFiles(tb testing.TB, fs engine.FS, fatal func(error)) *raftlog.Files {
	tb.Helper()
	require.NoError(tb, fs.MkdirAll("log", 0o700))
	require.NoError(tb, engine.SyncDir(fs, ""))
	f, err := raftlog.Open(raftlog.Config{Dir: "log", FS: fs, SegmentBytes: 256 << 10, Fatal: fatal})
	require.NoError(tb, err)
	return f
}

func openFiles(tb testing.TB, fs engine.FS, fatal func(error)) files {
	tb.Helper()
	return files{logs: openLogFiles(tb, fs, fatal), state: openDB(tb, fs, "state", fatal)}
}

func openDB(tb testing.TB, fs engine.FS, dir string, fatal func(error)) *engine.DB {
	tb.Helper()
	db, err := engine.Open(engine.Config{
		Dir: dir, FS: fs, EnableWAL: dir == "log", CacheBytes: 1 << 20, MemTableBytes: 256 << 10,
		Logger: slog.New(slog.DiscardHandler), Fatal: fatal,
	})
	require.NoError(tb, err)
	return db
}

func (f files) close(tb testing.TB) {
	tb.Helper()
	require.NoError(tb, f.logs.Close())
	require.NoError(tb, f.state.Close())
}

// idleWriter returns a LogWriter without a goroutine, so the test itself must write the queued requests. writeMu stays
// locked, so that the group's loop cannot write them either.
func idleWriter(logs Logs) *LogWriter {
	w := &LogWriter{logs: logs, wake: make(chan struct{}, 1)}
	w.writeMu.Lock()
	return w
}

// recordingObserver is an Observer that records its calls and tracks which leases exist.
type recordingObserver struct {
	// onCompacted is an optional hook that runs in Compacted.
	onCompacted func()

	mu     sync.Mutex // guards the fields below
	events []*mvccpb.Event
	// batches counts the calls of Applied.
	batches int
	// leaderTerms holds the terms passed to LeadershipChanged, and fences holds the epochs passed to Fenced.
	leaderTerms, fences []uint64
	leases              map[int64]bool
}

// Applied implements Observer.
func (o *recordingObserver) Applied(_ uint64, out *mvcc.Outcome) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.events = append(o.events, out.Events...)
	o.batches++
	for _, l := range out.Leases {
		if o.leases == nil {
			o.leases = map[int64]bool{}
		}
		o.leases[l.ID] = l.Kind != mvcc.LeaseRevoked
	}
}

// eventCount returns the number of events that were observed.
func (o *recordingObserver) eventCount() int {
	o.mu.Lock()
	defer o.mu.Unlock()
	return len(o.events)
}

// Compacted implements Observer.
func (o *recordingObserver) Compacted(int64) {
	if o.onCompacted != nil {
		o.onCompacted()
	}
}

// Restoring implements Observer.
func (o *recordingObserver) Restoring(int64) {}

// Restored implements Observer.
func (o *recordingObserver) Restored(mvcc.Applied) {}

// LeadershipChanged implements Observer.
func (o *recordingObserver) LeadershipChanged(term uint64) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.leaderTerms = append(o.leaderTerms, term)
}

// Fenced implements Observer.
func (o *recordingObserver) Fenced(epoch, _ uint64) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.fences = append(o.fences, epoch)
}

// Changed implements Observer.
func (o *recordingObserver) Changed() {}

// Configured implements Observer.
func (o *recordingObserver) Configured() {}

// Exists implements evaluate.Leases.
func (o *recordingObserver) Exists(id int64) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.leases[id]
}

// Joined implements evaluate.Leases.
func (o *recordingObserver) Joined(id int64, _ mvcc.GroupID) bool { return o.Exists(id) }

// Groups implements evaluate.Leases.
func (o *recordingObserver) Groups(int64) []mvcc.GroupID { return nil }

// testSequencer is an Observer that replaces storage/sequencer for a single group. The raft leader
// is the sequencer, and the term is the epoch.
type testSequencer struct {
	*recordingObserver
	group *Group
	line  *revline.Line
	// applied is an optional hook that runs in Applied.
	applied func(index uint64)

	mu    sync.Mutex // mu guards epoch. Lock it before the locks of the group's inbox and of revline.Line.
	epoch uint64
}

// Applied implements Observer.
func (c *testSequencer) Applied(index uint64, out *mvcc.Outcome) {
	c.recordingObserver.Applied(index, out)
	if c.applied != nil {
		c.applied(index)
	}
}

// LeadershipChanged implements Observer.
func (c *testSequencer) LeadershipChanged(term uint64) {
	c.recordingObserver.LeadershipChanged(term)
	c.setEpoch(term)
}

// setEpoch begins an epoch, or ends the current one if epoch is 0.
func (c *testSequencer) setEpoch(epoch uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.endLocked()
	c.epoch = epoch
	if epoch != 0 {
		c.group.Fence(epoch)
	}
}

func (c *testSequencer) endLocked() {
	if c.epoch != 0 {
		c.epoch = 0
		c.group.End()
		c.line.End()
	}
}

// Fenced implements Observer.
func (c *testSequencer) Fenced(epoch, completed uint64) {
	c.recordingObserver.Fenced(epoch, completed)
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.epoch == 0 || epoch < c.epoch:
	case epoch > c.epoch:
		c.endLocked()
	case c.line.Epoch() == epoch:
		// The epoch has already begun. Restoring a snapshot has reported the same fence again.
	case c.line.Begin(epoch):
		c.group.Begin(epoch)
	}
}

// replica is a running group of one voter, with its storage.
type replica struct {
	*Group
	fs       *engine.MemFS
	files    files
	store    *mvcc.Store
	log      *Log
	line     *revline.Line
	writer   *LogWriter
	clock    *clock.Manual
	observer *recordingObserver
	fatal    chan error
}

// startReplica starts a group with a single replica on fs. The replica's clock does not advance.
func startReplica(tb testing.TB, fs *engine.MemFS) *replica {
	tb.Helper()
	r := newReplica(tb, fs, fs)
	<-r.Ready()
	return r
}

// newReplica is like startReplica, but takes a file system that may fail, and does not wait for Ready.
func newReplica(tb testing.TB, mem *engine.MemFS, fs engine.FS) *replica {
	tb.Helper()
	r := makeReplica(tb, mem, fs, 1, []uint64{1}, nil)
	r.Start()
	return r
}

// makeReplica opens a replica that is not started.
func makeReplica(
	tb testing.TB, mem *engine.MemFS, fs engine.FS, id uint64, voters []uint64, transport Transport,
) *replica {
	tb.Helper()
	r := &replica{fs: mem, clock: clock.NewManual(time.Unix(0, 0)), observer: &recordingObserver{}, fatal: make(chan error, 100)}
	r.files = openFiles(tb, fs, func(err error) { r.fatal <- err })
	cfg := replicaConfig(tb, r.files, id, voters, r.observer)
	c := &testSequencer{recordingObserver: r.observer, line: cfg.Line}
	cfg.Writer = NewLogWriter(r.files.logs, nil, nil, nil)
	cfg.Clock = r.clock
	cfg.Transport = transport
	cfg.Observer = c
	cfg.Fatal = func(err error) { r.fatal <- err }
	cfg.Evaluation.Limits = func() evaluate.Limits { return Limits(NewestFormats) }
	r.store = cfg.Store
	r.log = cfg.Log
	r.line = cfg.Line
	r.writer = cfg.Writer
	var err error
	r.Group, err = Open(cfg)
	require.NoError(tb, err)
	c.group = r.Group
	return r
}

// replicaConfig opens a replica's store and log, bootstraps them, and fills in a Config except for the fields that
// differ between tests.
func replicaConfig(tb testing.TB, f files, id uint64, voters []uint64, o *recordingObserver) Config {
	tb.Helper()
	store, err := mvcc.Open(f.state, mvcc.CoreGroup)
	require.NoError(tb, err)
	log, err := OpenLog(f.logs, mvcc.CoreGroup)
	require.NoError(tb, err)
	require.NoError(tb, Bootstrap(log, store, voters, nil, f.state.Flush))
	require.NoError(tb, store.Leases(func(id, _, _ int64) {
		if o.leases == nil {
			o.leases = map[int64]bool{}
		}
		o.leases[id] = true
	}))
	closed, err := store.Closed()
	require.NoError(tb, err)
	line := revline.New(revline.Config{
		Groups: []mvcc.GroupID{mvcc.CoreGroup}, Applied: []mvcc.Applied{store.Applied()}, Closed: closed,
	})
	return Config{
		ID: mvcc.CoreGroup, Replica: id, Log: log, Store: store, Line: line,
		Evaluation: evaluate.Config{Leases: o, MinTTL: 2, CurrentRevision: line.Current},
		Clock:      clock.NewManual(time.Unix(0, 0)), Tick: 100 * time.Millisecond, ElectionTicks: 10,
		Logger: slog.New(slog.DiscardHandler),
		Fatal:  func(err error) { tb.Errorf("fatal: %v", err) },
	}
}

// confirm calls ConfirmLeadership and waits for the answer.
func (r *replica) confirm() error {
	done := make(chan error, 1)
	r.ConfirmLeadership(func(err error) { done <- err })
	return <-done
}

// stop stops the replica cleanly, without flushing its state.
func (r *replica) stop(tb testing.TB) {
	tb.Helper()
	r.Stop()
	r.writer.Close()
	r.files.close(tb)
	select {
	case err := <-r.fatal:
		require.NoError(tb, err)
	default:
	}
}

func (r *replica) do(tb testing.TB, op evaluate.Op) evaluate.Result {
	tb.Helper()
	res, err := r.Do(context.Background(), op)
	require.NoError(tb, err)
	return res
}

func put(key string, value any) *evaluate.Put {
	return &evaluate.Put{Key: []byte(key), Value: fmt.Append(nil, value)}
}

// noopTxn returns a request that has to be evaluated and changes nothing.
func noopTxn(key string) *evaluate.Txn {
	return &evaluate.Txn{
		Compare: []evaluate.Compare{{Target: evaluate.CompareVersion, Result: evaluate.CompareLess, Key: []byte(key), Number: 0}},
		Success: []evaluate.Op{put(key, "never")},
	}
}

// contents formats all keys and values of a store at its latest revision.
func contents(tb testing.TB, store *mvcc.Store) string {
	tb.Helper()
	sc, err := store.ScanLatest(context.Background(), mvcc.Span{})
	require.NoError(tb, err)
	out := ""
	for sc.Next() {
		kv, err := sc.KV(false)
		require.NoError(tb, err)
		out += fmt.Sprintf("%s=%s@%d ", kv.Key, kv.Value, kv.ModRevision)
	}
	require.NoError(tb, sc.Err())
	require.NoError(tb, sc.Close())
	return out
}
