package evaluate_test

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"

	"github.com/cockroachdb/datadriven"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/keyspace"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/route"
	"github.com/pebbledash/pebbledash/storage/sim"
)

// TestGroupsDataDriven runs the scripts in testdata/groups. Each script starts with three empty groups. Group 2 owns
// /r/events/, group 3 owns /r/pods/, and core (group 1) owns all other keys.
func TestGroupsDataDriven(t *testing.T) {
	datadriven.Walk(t, "testdata/groups", func(t *testing.T, path string) {
		s := newGroupScript(t)
		datadriven.RunTest(t, path, s.run)
	})
}

// groupScript holds several groups and a MultiGroup. Each group has an Evaluator and its entries in flight.
type groupScript struct {
	tb     testing.TB
	table  *route.Table
	space  *keyspace.Space
	groups map[mvcc.GroupID]*scriptGroup
	multi  *evaluate.MultiGroup
	// revision is the last assigned revision.
	revision int64
	// minCurrentRevision lets a test raise the revision that clients may see.
	minCurrentRevision int64
	// compacted is the revision of the last applied compaction.
	compacted int64
	// leases maps each applied lease to the groups that may have keys attached to it.
	leases   map[int64][]mvcc.GroupID
	panicked int
	// migrating is set while another cluster is imported.
	migrating bool
	// nextAtRevisions lists the revisions passed to Config.NextAt.
	nextAtRevisions []int64
}

type scriptGroup struct {
	id       mvcc.GroupID
	store    *mvcc.Store
	eval     *evaluate.Evaluator
	inFlight [][]byte
	index    uint64
}

func newGroupScript(tb testing.TB) *groupScript {
	tb.Helper()
	s := &groupScript{
		tb: tb, revision: mvcc.FirstRevision,
		groups: map[mvcc.GroupID]*scriptGroup{}, leases: map[int64][]mvcc.GroupID{},
	}
	db, err := engine.Open(engine.Config{
		Dir: "state", FS: engine.NewMem(), CacheBytes: 1 << 20, MemTableBytes: 256 << 10,
		Logger: slog.New(slog.DiscardHandler), Fatal: func(err error) { tb.Error(err) },
	})
	require.NoError(tb, err)
	tb.Cleanup(func() { require.NoError(tb, db.Close()) })
	s.table, err = route.Parse("events#events;pods#pods", "/r")
	require.NoError(tb, err)
	stores := map[mvcc.GroupID]*mvcc.Store{}
	cfg := evaluate.Config{
		Leases: s, MinTTL: 2, Next: s.next, CurrentRevision: s.currentRevision, Compacted: s.compactedRevision,
		Panicked: func(evaluate.Op, any, []byte) { s.panicked++ }, Migrating: s.isMigrating,
	}
	for _, g := range s.table.Groups() {
		stores[g.ID], err = mvcc.Open(db, g.ID)
		require.NoError(tb, err)
		stores[g.ID].DeferCompactions()
		s.groups[g.ID] = &scriptGroup{id: g.ID, store: stores[g.ID], eval: evaluate.New(stores[g.ID], g.ID, cfg)}
	}
	s.space = keyspace.New(s.table, stores)
	cfg.NextAt = s.nextAt
	s.multi = evaluate.NewMultiGroup(s.space, cfg)
	return s
}

// TestMultiGroupHidesUnpublishedRevision sets up a revision that is applied, but not yet visible to clients. A no-op
// transaction must not report that revision, and a later write must not reuse it.
func TestMultiGroupHidesUnpublishedRevision(t *testing.T) {
	s := newGroupScript(t)
	batch := s.space.Store(s.table.Of([]byte("/r/pods/a"))).NewBatch()
	e := mvcc.NewEffects(nil)
	e.Revision(7)
	e.Put(0, []byte("/r/pods/a"), mvcc.Head{Create: 7, Version: 1}, 0, []byte("x"))
	require.NoError(t, batch.Add(1, 1, e.Bytes()))
	_, err := batch.Commit()
	require.NoError(t, err)
	require.EqualValues(t, 7, s.space.Revision())
	multi := evaluate.NewMultiGroup(s.space, evaluate.Config{
		Leases: s, MinTTL: 2, Compacted: s.compactedRevision,
		Next: func() int64 { return 5 }, CurrentRevision: func() int64 { return 4 },
	})
	multi.Begin()
	unchanged := &evaluate.Txn{Success: []evaluate.Op{
		&evaluate.DeleteRange{Key: []byte("/r/events/none")}, &evaluate.DeleteRange{Key: []byte("none")},
	}}
	res, err := multi.Do(t.Context(), unchanged)
	require.NoError(t, err)
	require.EqualValues(t, 4, res.Revision)
	res, err = multi.Do(t.Context(), &evaluate.Put{Key: []byte("k")})
	require.NoError(t, err)
	require.EqualValues(t, 8, res.Revision)
}

func (s *groupScript) next() int64 {
	s.revision++
	return s.revision
}

func (s *groupScript) isMigrating() bool { return s.migrating }

func (s *groupScript) nextAt(rev int64) {
	s.revision = rev
	s.nextAtRevisions = append(s.nextAtRevisions, rev)
}

func (s *groupScript) currentRevision() int64   { return max(s.minCurrentRevision, s.space.Revision()) }
func (s *groupScript) compactedRevision() int64 { return s.compacted }

// Exists implements evaluate.Leases.
func (s *groupScript) Exists(id int64) bool {
	_, ok := s.leases[id]
	return ok
}

// Joined implements evaluate.Leases.
func (s *groupScript) Joined(id int64, g mvcc.GroupID) bool { return slices.Contains(s.leases[id], g) }

// Groups implements evaluate.Leases.
func (s *groupScript) Groups(id int64) []mvcc.GroupID { return s.leases[id] }

func (s *groupScript) run(t *testing.T, d *datadriven.TestData) string {
	t.Helper()
	switch d.Cmd {
	// "entry group=ID" evaluates the input lines into one entry of the group. A non-empty entry stays in flight. See
	// script_test.go for the syntax.
	case "entry":
		g := s.group(t, d)
		g.eval.Begin(nil)
		out := s.do(t, d.Input, g.eval.Do)
		if effects, ok := g.eval.Seal(0); ok {
			g.inFlight = append(g.inFlight, effects)
		}
		return out

	// "apply group=ID" applies the group's entries in flight. It prints the events with their revisions, and the
	// changes of leases.
	case "apply":
		g := s.group(t, d)
		var out []string
		for len(g.inFlight) > 0 {
			outcome := s.apply(g, g.inFlight[0])
			g.inFlight = g.inFlight[1:]
			g.eval.Applied()
			out = append(out, formatOutcome(g.id, outcome)...)
		}
		return strings.Join(out, "\n")

	// "cross" evaluates the lines as one multi-group batch, prints its effects, and applies them. No group may
	// have entries in flight.
	case "cross":
		s.multi.Begin()
		out := []string{s.do(t, d.Input, s.multi.Do)}
		for _, p := range s.multi.Seal() {
			g := s.groups[p.Group]
			require.Zero(t, g.eval.InFlight())
			out = append(out, fmt.Sprintf("effects on group %d, revisions %d", p.Group, p.Revisions))
			outcome := s.apply(g, p.Effects)
			g.eval.Reset()
			out = append(out, formatOutcome(g.id, outcome)...)
		}
		return strings.Join(out, "\n")

	// The command "needs" shows the groups that each input line touches.
	case "needs":
		var out []string
		for line := range strings.Lines(d.Input) {
			groups := "groups"
			for g := range evaluate.Needs(parseLine(t, line), s.table, s).All() {
				groups += fmt.Sprintf(" %d", g)
			}
			out = append(out, groups)
		}
		return strings.Join(out, "\n")

	// "present REVISION" marks a revision as assigned and visible, although no group here has applied it.
	case "present":
		_, err := fmt.Sscan(d.CmdArgs[0].Key, &s.minCurrentRevision)
		require.NoError(t, err)
		s.revision = max(s.revision, s.minCurrentRevision)
		return ""

	// "effective" makes the last compaction take effect.
	case "effective":
		s.space.SetCompacted(s.compacted)
		return ""

	// "read" runs Range requests, and transactions that contain only ranges. It reads the applied state of all
	// groups.
	case "read":
		return s.do(t, d.Input, func(ctx context.Context, op evaluate.Op) (evaluate.Result, error) {
			if r, ok := op.(*evaluate.Range); ok {
				return evaluate.Read(ctx, s.space, s.currentRevision(), r)
			}
			return evaluate.ReadTxn(ctx, s.space, s.currentRevision(), op.(*evaluate.Txn))
		})

	default:
		t.Fatalf("unknown command %q", d.Cmd)
		return ""
	}
}

func (s *groupScript) group(t *testing.T, d *datadriven.TestData) *scriptGroup {
	t.Helper()
	var id int
	d.ScanArgs(t, "group", &id)
	return s.groups[mvcc.GroupID(id)]
}

// do calls fn for the request on each line of input, and returns the answers.
func (s *groupScript) do(
	t *testing.T, input string, fn func(context.Context, evaluate.Op) (evaluate.Result, error),
) string {
	t.Helper()
	var out []string
	for line := range strings.Lines(input) {
		op := parseLine(t, line)
		res, err := fn(t.Context(), op)
		out = append(out, sim.FormatResult(op, res, err))
	}
	return strings.Join(out, "\n")
}

func (s *groupScript) apply(g *scriptGroup, effects []byte) *mvcc.Outcome {
	s.tb.Helper()
	g.index++
	b := g.store.NewBatch()
	require.NoError(s.tb, b.Add(g.index, 1, effects))
	out, err := b.Commit()
	require.NoError(s.tb, err)
	s.compacted = max(s.compacted, out.Compacted)
	for _, l := range out.Leases {
		switch l.Kind {
		case mvcc.LeaseGranted:
			s.leases[l.ID] = nil
		case mvcc.LeaseRevoked:
			delete(s.leases, l.ID)
		case mvcc.LeaseJoined:
			s.leases[l.ID] = append(s.leases[l.ID], l.Group)
		case mvcc.LeaseLeft, mvcc.LeaseCheckpointed:
		}
	}
	return &out
}

func formatOutcome(g mvcc.GroupID, out *mvcc.Outcome) (lines []string) {
	for i, e := range out.Events {
		lines = append(lines, fmt.Sprintf("%d: %d.%d %s", g, e.Kv.ModRevision, out.Subs[i], sim.FormatEvent(e, false)))
	}
	for _, l := range out.Leases {
		what := map[mvcc.LeaseChangeKind]string{
			mvcc.LeaseGranted: "granted", mvcc.LeaseRevoked: "revoked", mvcc.LeaseCheckpointed: "checkpointed",
			mvcc.LeaseJoined: fmt.Sprintf("joined by group %d", l.Group), mvcc.LeaseLeft: fmt.Sprintf("left by group %d", l.Group),
		}[l.Kind]
		lines = append(lines, fmt.Sprintf("%d: lease %d %s", g, l.ID, what))
	}
	if out.Compacted != 0 {
		lines = append(lines, fmt.Sprintf("%d: compacted at %d", g, out.Compacted))
	}
	return lines
}

// A request that panics consumes no revision, and does not affect the other requests of its multi-group batch.
func TestPanicInMultiGroupBatch(t *testing.T) {
	s := newGroupScript(t)
	s.multi.Begin()
	do := func(op evaluate.Op) (evaluate.Result, error) { return s.multi.Do(t.Context(), op) }
	_, err := do(put("/r/pods/a", "1"))
	require.NoError(t, err)
	_, err = do(&evaluate.Txn{Success: []evaluate.Op{put("b", "lost"), put("/r/pods/a", "lost"), (*evaluate.DeleteRange)(nil)}})
	require.ErrorIs(t, err, evaluate.ErrInternal)
	require.Equal(t, 1, s.panicked)
	require.EqualValues(t, 2, s.revision)
	res, err := do(&evaluate.Txn{Success: []evaluate.Op{
		&evaluate.Range{Key: []byte{0}, End: []byte{0}}, put("/r/events/a", "1"),
	}})
	require.NoError(t, err)
	require.EqualValues(t, 3, res.Revision)
	require.Len(t, res.Responses[0].KVs, 1)
	effects := s.multi.Seal()
	require.Len(t, effects, 2)
	require.Equal(t, []int64{3}, effects[0].Revisions)
	require.Equal(t, []int64{2}, effects[1].Revisions)
	require.Empty(t, s.multi.Seal(), "a batch is sealed once")
}

// If a batch is never applied, the next batch must not see its changes.
func TestAbandonedBatchIsDiscarded(t *testing.T) {
	s := newGroupScript(t)
	s.leases[7] = nil
	for _, seal := range []bool{false, true, false} {
		s.revision = 1
		s.multi.Begin()
		res, err := s.multi.Do(t.Context(), &evaluate.Txn{Success: []evaluate.Op{
			&evaluate.Range{Key: []byte{0}, End: []byte{0}}, &evaluate.Put{Key: []byte("/r/pods/a"), Lease: 7},
		}})
		require.NoError(t, err)
		require.Empty(t, res.Responses[0].KVs)
		require.EqualValues(t, 2, res.Revision)
		require.Equal(t, []mvcc.GroupID{3}, s.multi.Groups(7))
		if seal {
			effects := s.multi.Seal()
			require.Len(t, effects, 2, "the group joins")
			require.Equal(t, []int64{2}, effects[1].Revisions)
		}
	}
	s.multi.Begin()
	require.Empty(t, s.multi.Groups(7))
	require.Empty(t, s.multi.Seal())
}

// A write that is canceled partway through its evaluation consumes no revision.
func TestCanceledTakesNoRevision(t *testing.T) {
	s := newScript(t)
	s.eval.Begin(nil)
	for i := range 3000 {
		_, err := s.eval.Do(t.Context(), &evaluate.Put{Key: fmt.Appendf(nil, "k%04d", i)})
		require.NoError(t, err)
	}
	effects, _ := s.eval.Seal(0)
	s.inFlight = append(s.inFlight, effects)
	s.apply(1)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	s.eval.Begin(nil)
	for range 2 {
		_, err := s.eval.Do(ctx, &evaluate.Txn{Success: []evaluate.Op{
			put("new", "1"), &evaluate.Range{Key: []byte{0}, End: []byte{0}},
		}})
		require.ErrorIs(t, err, context.Canceled)
		require.EqualValues(t, 3001, s.revision)
	}
	res, err := s.eval.Do(t.Context(), put("new", "2"))
	require.NoError(t, err)
	require.EqualValues(t, 3002, res.Revision)
}

// hookContext is a context whose Err calls fn. A scan of many keys calls Err now and then.
type hookContext struct {
	context.Context
	fn func()
}

// Err implements context.Context.
func (b hookContext) Err() error {
	b.fn()
	return b.Context.Err()
}

// TestRevisionIsTakenLast lets another group take revisions while a transaction is being evaluated. If the
// transaction fails, it must leave no gap in the revisions. If it succeeds, it must take the next free revision
// and report that revision.
func TestRevisionIsTakenLast(t *testing.T) {
	s := newGroupScript(t)
	events := s.groups[2]
	pods := s.groups[3]
	events.eval.Begin(nil)
	many := &evaluate.Txn{}
	for i := range 3000 {
		many.Success = append(many.Success, &evaluate.Put{Key: fmt.Appendf(nil, "/r/events/%04d", i)})
	}
	_, err := events.eval.Do(t.Context(), many)
	require.NoError(t, err)
	effects, _ := events.eval.Seal(0)
	s.apply(events, effects)
	events.eval.Applied()

	events.eval.Begin(nil)
	pods.eval.Begin(nil)
	var others []int64
	ctx := hookContext{t.Context(), func() {
		res, err := pods.eval.Do(t.Context(), put("/r/pods/a", "1"))
		require.NoError(t, err)
		others = append(others, res.Revision)
	}}
	all := &evaluate.Range{Key: []byte("/r/events/"), End: []byte("/r/events0"), SortTarget: evaluate.SortByMod, SortOrder: evaluate.SortDescend}
	txn := &evaluate.Txn{Success: []evaluate.Op{
		&evaluate.Range{Key: []byte("/r/events/0000")}, put("/r/events/0000", "1"), put("/r/events/a", "1"), all,
		&evaluate.Txn{Success: []evaluate.Op{&evaluate.DeleteRange{Key: []byte("/r/events/a"), PrevKV: true}}},
	}}
	_, err = events.eval.Do(evaluate.WithMaxAnswer(ctx, 1000), txn)
	require.ErrorIs(t, err, evaluate.ErrAnswerTooLong)
	failed := len(others)
	require.NotZero(t, failed, "the other group took no revision during the scan")
	res, err := events.eval.Do(ctx, txn)
	require.NoError(t, err)
	require.Greater(t, len(others), failed)
	for i, rev := range append(others, res.Revision) {
		require.EqualValues(t, 3+i, rev)
	}

	main := res.Revision
	steps := res.Responses
	require.Equal(t, []int64{main - 1, main, main, main}, []int64{
		steps[0].Revision, steps[1].Revision, steps[2].Revision, steps[3].Revision,
	})
	of := func(kv *mvccpb.KeyValue) []int64 { return []int64{kv.CreateRevision, kv.ModRevision, kv.Version} }
	require.Equal(t, []int64{2, 2, 1}, of(steps[0].KVs[0]))
	require.Equal(t, []int64{2, main, 2}, of(steps[3].KVs[0]))
	require.Equal(t, []int64{main, main, 1}, of(steps[3].KVs[1]))
	require.Equal(t, []int64{2, 2, 1}, of(steps[3].KVs[2]))
	require.Equal(t, []int64{main, main, 1}, of(steps[4].Responses[0].PrevKVs[0]))
	effects, _ = events.eval.Seal(0)
	for i, e := range s.apply(events, effects).Events {
		require.Equal(t, main, e.Kv.ModRevision, "event %d", i)
	}
	kv, err := events.store.Latest([]byte("/r/events/0000"))
	require.NoError(t, err)
	require.Equal(t, []int64{2, main, 2}, of(kv))
}

// TestRevisionFiltersSeeOwnTxnWrites checks revision filters on keys that the same transaction has written. The filters
// must use the transaction's revision, although it is assigned only at the end of the evaluation.
func TestRevisionFiltersSeeOwnTxnWrites(t *testing.T) {
	s := newGroupScript(t)
	events := s.groups[2]
	pods := s.groups[3]
	pods.eval.Begin(nil)
	_, err := pods.eval.Do(t.Context(), put("/r/pods/a", "1")) // Use up revision 2 in another group.
	require.NoError(t, err)
	events.eval.Begin(nil)
	of := func(r evaluate.Range) *evaluate.Range {
		r.Key = []byte("/r/events/")
		r.End = []byte("/r/events0")
		return &r
	}
	txn := &evaluate.Txn{Success: []evaluate.Op{
		put("/r/events/a", "1"), put("/r/events/b", "1"),
		of(evaluate.Range{MinMod: 3}), of(evaluate.Range{MaxMod: 2}), of(evaluate.Range{MinCreate: 3, Limit: 1}),
		of(evaluate.Range{MaxCreate: 2}), of(evaluate.Range{MinMod: 4}), of(evaluate.Range{MaxMod: 3}),
		&evaluate.Range{Key: []byte("/r/events/a"), MinMod: 3}, &evaluate.Range{Key: []byte("/r/events/a"), MaxMod: 2},
	}}
	res, err := events.eval.Do(t.Context(), txn)
	require.NoError(t, err)
	require.EqualValues(t, 3, res.Revision)
	var keys []int
	for _, step := range res.Responses[2:] {
		keys = append(keys, len(step.KVs))
	}
	require.Equal(t, []int{2, 0, 1, 0, 0, 2, 1, 0}, keys)
	require.True(t, res.Responses[4].More)
	require.False(t, res.Responses[2].More)
	require.EqualValues(t, 2, res.Responses[3].Count, "the count must ignore the filter")
}

// TestRevisionsGrow checks that each write gets a higher revision than the last, even if the revision counter falls
// behind. A deposed sequencer can have such a stale counter.
func TestRevisionsGrow(t *testing.T) {
	s := newScript(t)
	s.eval.Begin(nil)
	_, err := s.eval.Do(t.Context(), put("a", "1"))
	require.NoError(t, err)
	s.revision--
	res, err := s.eval.Do(t.Context(), put("b", "1"))
	require.NoError(t, err)
	require.EqualValues(t, 3, res.Revision)
}

var (
	_ evaluate.Leases = (*groupScript)(nil)
	_ evaluate.State  = (*mvcc.Store)(nil)
	_ evaluate.State  = (*keyspace.Space)(nil)
	_ evaluate.Router = (*keyspace.Space)(nil)
	_ evaluate.Router = (*route.Table)(nil)
)
