package sim_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/keyspace"
	"github.com/pebbledash/pebbledash/storage/lease"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/route"
	"github.com/pebbledash/pebbledash/storage/sim"
)

// TestGroups runs random sequences of requests against four groups. Each group has an evaluator and a state, but no
// raft. The answers, revisions, events and checksums must equal those of the model, which has no groups.
func TestGroups(t *testing.T) {
	var total sim.Tally
	var counts groupsTally
	for i := range numHistories(60) {
		seed := seedOf(i)
		t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) {
			logReplayOnFailure(t, seed)
			target := newGroupsTarget(t, seed)
			h := sim.NewHistory(seed, target)
			h.Generator.AllowDuplicateKeys = seed%2 == 1
			for range 100 {
				h.Generator.Keys = target.someKeys()
				require.NoError(t, h.Run(10))
			}
			target.checkRows(h.Model)
			require.NoError(t, target.db.Close())
			h.Tally.Histories = 1
			total.Add(h.Tally)
			counts.add(target.counts)
		})
	}
	t.Logf("%+v %+v", total, counts)
	if total.Histories >= 50 {
		require.NotZero(t, counts.multiGroup)
		require.NotZero(t, counts.batched)
		require.NotZero(t, counts.drains)
		require.NotZero(t, counts.joins)
		require.NotZero(t, counts.leaves)
		require.NotZero(t, counts.countRetries)
	}
}

// groupsKeys holds keys on both sides of each boundary between groups.
var groupsKeys = []string{
	"\x00", "/registry", "/registry/events", "/registry/events/", "/registry/events/a", "/registry/events/b",
	"/registry/events0", "/registry/leases/a", "/registry/leases/a\x00", "/registry/minions/n", "/registry/pods",
	"/registry/pods-x", "/registry/pods/", "/registry/pods/a", "/registry/pods/b", "/registry/pods0", "\xff",
}

// groupsTable returns the routes for groupsKeys.
func groupsTable(tb testing.TB) *route.Table {
	tb.Helper()
	table, err := route.Parse("events#events;leases#leases;pods#pods", "/registry")
	require.NoError(tb, err)
	return table
}

// groupsTally counts the situations that arise only in a store with several groups.
type groupsTally struct {
	// multiGroup counts the requests that span several groups.
	multiGroup int
	// batched counts the multi-group requests that were not the first in their batch.
	batched int
	// drains counts the requests that had to wait for entries in flight.
	drains int
	// joins counts how often a group was added to a lease's set of groups. leaves counts the removals.
	joins, leaves int
	// countRetries is the number of evaluations that were retried after an evaluate.UncountedError.
	countRetries int
}

func (t *groupsTally) add(o groupsTally) {
	t.multiGroup += o.multiGroup
	t.batched += o.batched
	t.drains += o.drains
	t.joins += o.joins
	t.leaves += o.leaves
	t.countRetries += o.countRetries
}

// groupsTarget is a store of several groups with in-memory logs that never lose anything. A request
// is answered once it is evaluated. Each group applies its entries later, at its own pace.
type groupsTarget struct {
	tb    testing.TB
	rng   *rand.Rand
	disk  disk
	db    *engine.DB
	table *route.Table
	space *keyspace.Space
	// applyAtOnce is set if each request is applied before it is answered.
	applyAtOnce bool
	// maxListed is the evaluators' Limits.MaxListedKeys.
	maxListed int
	groups    map[mvcc.GroupID]*groupTarget
	multi     *evaluate.MultiGroup
	// batch is the set of groups that take part in the open multi-group batch. It is 0 if no batch is open.
	batch mvcc.GroupSet
	// lastRevision is the last revision handed out.
	lastRevision int64
	// compacted is the revision of the last compaction that core has applied.
	compacted int64
	// leases holds the leases that core has applied.
	leases map[int64]*leaseState
	counts groupsTally
}

type groupTarget struct {
	id    mvcc.GroupID
	store *mvcc.Store
	eval  *evaluate.Evaluator
	// log holds all entries. log[i] has the raft index i+1.
	log []groupEntry
}

type groupEntry struct {
	effects []byte
	// firstRevision is the entry's lowest revision, or 0 if the entry has no revision.
	firstRevision int64
	// multiGroup is set if the entry belongs to a multi-group batch.
	multiGroup bool
}

type leaseState struct {
	ttl    int64
	joined map[mvcc.GroupID]bool
}

func newGroupsTarget(tb testing.TB, seed uint64) *groupsTarget {
	tb.Helper()
	s := &groupsTarget{tb: tb, rng: rand.New(rand.NewPCG(seed, 2)), groups: map[mvcc.GroupID]*groupTarget{}}
	s.disk = newDisk(s.rng)
	s.applyAtOnce = s.rng.IntN(3) == 0
	s.maxListed = s.rng.IntN(4)
	s.table = groupsTable(tb)
	for _, g := range s.table.Groups() {
		s.groups[g.ID] = &groupTarget{id: g.ID}
	}
	require.NoError(tb, s.open())
	return s
}

func (s *groupsTarget) open() error {
	var err error
	if s.db, err = s.disk.openState(s.tb); err != nil {
		return err
	}
	stores := map[mvcc.GroupID]*mvcc.Store{}
	for id, g := range s.groups {
		if g.store, err = mvcc.Open(s.db, id); err != nil {
			return err
		}
		if compacted := g.store.DeferCompactions(); id == mvcc.CoreGroup {
			s.compacted = compacted
		}
		stores[id] = g.store
		g.eval = nil
	}
	s.space = keyspace.New(s.table, stores)
	if err := s.loadLeases(); err != nil {
		return err
	}
	if err := s.applyAll(); err != nil {
		return err
	}
	s.lastRevision = s.space.Revision()
	cfg := evaluate.Config{
		Leases: s, MinTTL: 2,
		Next: s.next, CurrentRevision: s.CurrentRevision, Compacted: s.compactedRevision, Panicked: reportPanic(s.tb),
		Limits: func() evaluate.Limits { return evaluate.Limits{Bytes: 1 << 30, MaxListedKeys: s.maxListed} },
	}
	for id, g := range s.groups {
		g.eval = evaluate.New(g.store, id, cfg)
	}
	s.multi = evaluate.NewMultiGroup(s.space, cfg)
	return nil
}

func (s *groupsTarget) loadLeases() error {
	s.leases = map[int64]*leaseState{}
	core := s.groups[mvcc.CoreGroup].store
	err := core.Leases(func(id, ttl, _ int64) {
		s.leases[id] = &leaseState{ttl: ttl, joined: map[mvcc.GroupID]bool{}}
	})
	if err != nil {
		return err
	}
	return core.Joins(func(id int64, g mvcc.GroupID) {
		if l := s.leases[id]; l != nil {
			l.joined[g] = true
		} else {
			s.tb.Errorf("group %d has joined lease %d, which does not exist", g, id)
		}
	})
}

func (s *groupsTarget) next() int64 {
	s.lastRevision++
	return s.lastRevision
}

func (s *groupsTarget) compactedRevision() int64 { return s.compacted }

// CurrentRevision returns the newest revision that was applied or answered.
func (s *groupsTarget) CurrentRevision() int64 {
	if s.applyAtOnce {
		return s.space.Revision()
	}
	return s.lastRevision
}

// Exists implements evaluate.Leases.
func (s *groupsTarget) Exists(id int64) bool { return s.leases[id] != nil }

// Joined implements evaluate.Leases.
func (s *groupsTarget) Joined(id int64, g mvcc.GroupID) bool {
	l := s.leases[id]
	return l != nil && l.joined[g]
}

// Groups implements evaluate.Leases.
func (s *groupsTarget) Groups(id int64) []mvcc.GroupID {
	if l := s.leases[id]; l != nil {
		return slices.Collect(maps.Keys(l.joined))
	}
	return nil
}

// someKeys picks the keys for the next requests. About half of the time they belong to a single group.
func (s *groupsTarget) someKeys() (keys [][]byte) {
	mask := 1 << (1 + s.rng.IntN(len(s.groups)))
	if s.rng.IntN(2) == 0 {
		mask |= s.rng.IntN(1 << (1 + len(s.groups)))
	}
	for _, k := range groupsKeys {
		if mask&(1<<s.table.Of([]byte(k))) != 0 {
			keys = append(keys, []byte(k))
		}
	}
	return keys
}

func (g *groupTarget) applied() int { return int(g.store.Applied().Index) }

// apply applies the group's log up to entry n, in batches of random size.
func (s *groupsTarget) apply(g *groupTarget, n int) error {
	for g.applied() < n {
		b := g.store.NewBatch()
		from := g.applied()
		count := 0
		for ; from+count < n && (count == 0 || s.rng.IntN(3) > 0); count++ {
			if err := b.Add(uint64(from+count+1), 1, g.log[from+count].effects); err != nil {
				return err
			}
		}
		out, err := b.Commit()
		if err != nil {
			return err
		}
		s.compacted = max(s.compacted, out.Compacted)
		s.applyLeases(out.Leases)
		if g.eval == nil {
			continue
		}
		for _, e := range g.log[from : from+count] {
			if !e.multiGroup {
				g.eval.Applied()
			} else {
				require.Equal(s.tb, 1, count, "a completion is applied with something that was in flight")
				g.eval.Reset()
			}
		}
	}
	s.maybeSetCompacted()
	return nil
}

func (s *groupsTarget) applyLeases(changes []mvcc.LeaseChange) {
	for _, l := range changes {
		switch l.Kind {
		case mvcc.LeaseGranted:
			s.leases[l.ID] = &leaseState{ttl: l.TTL, joined: map[mvcc.GroupID]bool{}}
		case mvcc.LeaseRevoked:
			delete(s.leases, l.ID)
		case mvcc.LeaseJoined:
			s.counts.joins++
			s.leases[l.ID].joined[l.Group] = true
		case mvcc.LeaseLeft:
			s.counts.leaves++
			require.Nil(s.tb, s.leases[l.ID], "a group has left a lease that still exists")
		case mvcc.LeaseCheckpointed:
		}
	}
}

// closed returns the greatest revision up to which all groups have applied all changes.
func (s *groupsTarget) closed() int64 {
	closed := s.lastRevision
	for _, g := range s.groups {
		for _, e := range g.log[g.applied():] {
			if e.firstRevision != 0 {
				closed = min(closed, e.firstRevision-1)
			}
		}
	}
	return closed
}

// maybeSetCompacted puts the last compaction into effect once all groups have reached its revision.
func (s *groupsTarget) maybeSetCompacted() {
	if s.batch == 0 && s.closed() >= s.compacted {
		s.space.SetCompacted(s.compacted)
	}
}

func (s *groupsTarget) applyAll() error {
	err := s.release()
	for _, g := range s.groups {
		err = errors.Join(err, s.apply(g, len(g.log)))
	}
	return err
}

// hold adds groups to the multi-group batch, and starts a batch if none is open. Each added group first applies its
// entries in flight.
func (s *groupsTarget) hold(groups mvcc.GroupSet) error {
	if s.batch == 0 {
		s.multi.Begin()
	}
	for id, g := range s.groups {
		if groups.Has(id) && !s.batch.Has(id) {
			if err := s.apply(g, len(g.log)); err != nil {
				return err
			}
		}
	}
	s.batch |= groups
	return nil
}

// release applies the effects of the batch, and releases its groups.
func (s *groupsTarget) release() error {
	held, err := s.seal()
	for _, p := range held {
		g := s.groups[p.Group]
		err = errors.Join(err, s.apply(g, len(g.log)))
	}
	return err
}

// seal puts the effects of the batch into the logs.
func (s *groupsTarget) seal() ([]evaluate.GroupEffects, error) {
	if s.batch == 0 {
		return nil, nil
	}
	all := s.multi.Seal()
	for i, p := range all {
		require.True(s.tb, s.batch.Has(p.Group), "group %d is not held", p.Group)
		require.True(s.tb, i == 0 || all[i-1].Group < p.Group)
		require.True(s.tb, slices.IsSorted(p.Revisions))
		e := groupEntry{effects: p.Effects, multiGroup: true}
		if len(p.Revisions) > 0 {
			e.firstRevision = p.Revisions[0]
		}
		s.groups[p.Group].log = append(s.groups[p.Group].log, e)
	}
	s.batch = 0
	s.rng.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	return all, nil
}

func (s *groupsTarget) Do(op evaluate.Op) (evaluate.Result, error) {
	ctx := context.Background()
	if !sim.Writes(op) {
		if err := s.applyAll(); err != nil {
			return evaluate.Result{}, err
		}
		if t, ok := op.(*evaluate.Txn); ok {
			return evaluate.ReadTxn(ctx, s.space, s.lastRevision, t)
		}
		return evaluate.Read(ctx, s.space, s.lastRevision, op.(*evaluate.Range))
	}
	res, err := s.evaluate(ctx, op)
	for uncounted := (*evaluate.UncountedError)(nil); errors.As(err, &uncounted); res, err = s.evaluate(ctx, op) {
		s.counts.countRetries++
		counts, err := uncounted.Count(ctx)
		if err != nil {
			return evaluate.Result{}, err
		}
		ctx = counts.With(ctx)
	}
	if _, ok := op.(*evaluate.Compact); (ok && err == nil) || s.applyAtOnce || s.rng.IntN(10) == 0 {
		if serr := s.applyAll(); serr != nil {
			return evaluate.Result{}, serr
		}
	}
	for _, g := range s.groups {
		if keep := s.rng.IntN(6); len(g.log)-g.applied() > keep {
			if aerr := s.apply(g, len(g.log)-keep); aerr != nil {
				return evaluate.Result{}, aerr
			}
		}
		if s.rng.IntN(2) == 0 {
			if _, werr := g.store.WriteTombstones(ctx, 1+s.rng.IntN(3)); werr != nil {
				return evaluate.Result{}, werr
			}
		}
		if s.rng.IntN(8) == 0 {
			serr := g.store.Scrub(1+s.rng.IntN(20), func() bool { return s.rng.IntN(4) > 0 })
			if serr != nil {
				return evaluate.Result{}, serr
			}
		}
	}
	return res, err
}

func (s *groupsTarget) evaluate(ctx context.Context, op evaluate.Op) (evaluate.Result, error) {
	groups := evaluate.Needs(op, s.table, s)
	if s.batch != 0 && s.rng.IntN(3) == 0 {
		if err := s.release(); err != nil {
			return evaluate.Result{}, err
		}
	}
	for id, g := range s.groups {
		if only, ok := groups.Only(); !ok || only != id || s.batch.Has(id) {
			continue
		}
		g.eval.Begin(nil)
		before := s.lastRevision
		res, err := g.eval.Do(ctx, op)
		if effects, ok := g.eval.Seal(0); ok {
			e := groupEntry{effects: effects}
			if s.lastRevision > before {
				e.firstRevision = s.lastRevision
			}
			g.log = append(g.log, e)
		}
		switch {
		case errors.Is(err, evaluate.ErrDrain):
			s.counts.drains++
			require.NotEqual(s.tb, len(g.log), g.applied(), "nothing is in flight")
			if err := s.apply(g, len(g.log)); err != nil {
				return evaluate.Result{}, err
			}
			return s.evaluate(ctx, op)
		case errors.Is(err, evaluate.ErrMultiGroup):
			return s.evaluateMultiGroup(ctx, op, groups)
		}
		return res, err
	}
	return s.evaluateMultiGroup(ctx, op, groups)
}

// evaluateMultiGroup evaluates a multi-group request as part of the open batch.
func (s *groupsTarget) evaluateMultiGroup(ctx context.Context, op evaluate.Op, groups mvcc.GroupSet) (evaluate.Result, error) {
	s.counts.multiGroup++
	if s.batch != 0 {
		s.counts.batched++
	}
	if err := s.hold(groups.With(mvcc.CoreGroup)); err != nil {
		return evaluate.Result{}, err
	}
	if r, ok := op.(*evaluate.LeaseRevoke); ok {
		for _, g := range s.multi.Groups(r.ID) {
			groups = groups.With(g)
		}
	}
	if err := s.hold(groups); err != nil {
		return evaluate.Result{}, err
	}
	res, err := s.multi.Do(ctx, op)
	if errors.Is(err, evaluate.ErrDrain) {
		s.counts.drains++
		if err := s.release(); err != nil {
			return evaluate.Result{}, err
		}
		return s.evaluateMultiGroup(ctx, op, groups)
	}
	return res, err
}

func (s *groupsTarget) RangeStream(r *evaluate.Range) (evaluate.Result, error) {
	if err := s.applyAll(); err != nil {
		return evaluate.Result{}, err
	}
	return sim.Collect(r, func(w *evaluate.Walk) (evaluate.Result, error) {
		return evaluate.Stream(context.Background(), s.space, s.lastRevision, r, w)
	})
}

func (s *groupsTarget) Changes(key, end []byte, from, to int64) ([]*mvccpb.Event, error) {
	if err := s.applyAll(); err != nil {
		return nil, err
	}
	var events []*mvccpb.Event
	err := s.space.Changes(context.Background(), mvcc.SpanOf(key, end), from, to, func(e *mvccpb.Event) error {
		events = append(events, e)
		return nil
	})
	return events, err
}

func (s *groupsTarget) Previous(key []byte, revision int64) (*mvccpb.KeyValue, error) {
	return nilIfCompacted(s.space.Get(key, revision-1))
}

func (s *groupsTarget) HashKV(revision int64) (uint32, error) {
	if err := s.applyAll(); err != nil {
		return 0, err
	}
	if revision <= 0 {
		revision = s.lastRevision
	}
	if revision > s.lastRevision {
		return 0, mvcc.ErrFutureRevision // In a real store, the member makes this check.
	}
	hash, _, err := s.space.HashKV(context.Background(), revision)
	return hash, err
}

func (s *groupsTarget) Revision() int64 { return s.lastRevision }

func (s *groupsTarget) Compacted() int64 { return s.compacted }

func (s *groupsTarget) Leases() ([]int64, error) {
	if err := s.applyAll(); err != nil {
		return nil, err
	}
	var ids []int64
	err := s.groups[mvcc.CoreGroup].store.Leases(func(id, _, _ int64) { ids = append(ids, id) })
	return ids, err
}

func (s *groupsTarget) Lease(id int64) (ttl int64, keys [][]byte, err error) {
	l := s.leases[id]
	if l == nil {
		return 0, nil, lease.ErrNotFound
	}
	keys, err = s.space.LeaseKeys(id)
	for _, k := range keys {
		g := s.table.Of(k)
		require.True(s.tb, g == mvcc.CoreGroup || l.joined[g], "key %q is in group %d, which has not joined its lease", k, g)
	}
	return l.ttl, keys, err
}

func (s *groupsTarget) Restart() error {
	if _, err := s.seal(); err != nil {
		return err
	}
	if err := s.db.Close(); err != nil {
		return err
	}
	return s.open()
}

func (s *groupsTarget) Crash(rng *rand.Rand) error {
	if _, err := s.seal(); err != nil {
		return err
	}
	left := s.disk.afterCrash(rng)
	if err := s.db.Close(); err != nil {
		return err
	}
	s.disk = left
	return s.open()
}

func (s *groupsTarget) checkRows(m *sim.Model) {
	s.tb.Helper()
	require.NoError(s.tb, s.applyAll())
	var stores []*mvcc.Store
	for _, g := range s.groups {
		stores = append(stores, g.store)
	}
	checkRows(s.tb, s.db, m, s, stores...)
}
