package sim_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/lease"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/sim"
)

// TestStore runs random sequences of requests against just an evaluator and a store, without raft. The test decides how
// many entries are in flight and when they are applied, so the same seed repeats a run exactly.
func TestStore(t *testing.T) {
	var total sim.Tally
	bulk := 0
	for i := range numHistories(60) {
		seed := seedOf(i)
		t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) {
			logReplayOnFailure(t, seed)
			target := newStoreTarget(t, seed)
			h := sim.NewHistory(seed, target)
			h.Generator.AllowDuplicateKeys = seed%2 == 1
			require.NoError(t, h.Run(1000))
			target.checkRows(h.Model)
			require.NoError(t, target.db.Close())
			total.Add(h.Tally)
			bulk += target.bulk
		})
	}
	t.Logf("%+v, %d times tombstones were missing", total, bulk)
	if *seedFlag == 0 {
		require.Positive(t, bulk)
	}
}

// storeTarget connects an Evaluator to a Store through an in-memory log that never loses entries.
type storeTarget struct {
	tb    testing.TB
	rng   *rand.Rand
	disk  disk
	db    *engine.DB
	store *mvcc.Store
	eval  *evaluate.Evaluator
	// log holds the effects of all entries. log[i] has the raft index i+1.
	log [][]byte
	// proposed is the revision of the last entry of the log.
	proposed int64
	// leases maps the applied leases to their TTLs.
	leases map[int64]int64
	// maxListed is the evaluator's Limits.MaxListedKeys.
	maxListed int
	// bulk counts how often a request ended while a bulk delete still had tombstones to write.
	bulk int
}

func newStoreTarget(tb testing.TB, seed uint64) *storeTarget {
	tb.Helper()
	s := &storeTarget{tb: tb, rng: rand.New(rand.NewPCG(seed, 2))}
	s.disk = newDisk(s.rng)
	s.maxListed = s.rng.IntN(4)
	require.NoError(tb, s.open())
	return s
}

func (s *storeTarget) open() error {
	var err error
	if s.db, err = s.disk.openState(s.tb); err != nil {
		return err
	}
	if s.store, err = mvcc.Open(s.db, mvcc.CoreGroup); err != nil {
		return err
	}
	s.leases = map[int64]int64{}
	if err := s.store.Leases(func(id, ttl, _ int64) { s.leases[id] = ttl }); err != nil {
		return err
	}
	if err := s.apply(len(s.log)); err != nil {
		return err
	}
	s.proposed = s.store.Revision()
	s.eval = evaluate.New(s.store, mvcc.CoreGroup, evaluate.Config{
		Leases: s, MinTTL: 2,
		Next: func() int64 {
			s.proposed++
			return s.proposed
		},
		Limits:   func() evaluate.Limits { return evaluate.Limits{Bytes: 1 << 30, MaxListedKeys: s.maxListed} },
		Panicked: reportPanic(s.tb),
	})
	return nil
}

// Exists implements evaluate.Leases.
func (s *storeTarget) Exists(id int64) bool {
	_, ok := s.leases[id]
	return ok
}

// Joined and Groups implement evaluate.Leases for a store with only one group.
func (s *storeTarget) Joined(int64, mvcc.GroupID) bool { return false }
func (s *storeTarget) Groups(int64) []mvcc.GroupID     { return nil }

// apply applies the log up to entry n, in batches of random size.
func (s *storeTarget) apply(n int) error {
	for s.applied() < n {
		b := s.store.NewBatch()
		count := 0
		for ; s.applied()+count < n && (count == 0 || s.rng.IntN(3) > 0); count++ {
			i := s.applied() + count
			if err := b.Add(uint64(i+1), 1, s.log[i]); err != nil {
				return err
			}
		}
		out, err := b.Commit()
		if err != nil {
			return err
		}
		for _, l := range out.Leases {
			switch l.Kind {
			case mvcc.LeaseGranted:
				s.leases[l.ID] = l.TTL
			case mvcc.LeaseRevoked:
				delete(s.leases, l.ID)
			case mvcc.LeaseCheckpointed, mvcc.LeaseJoined, mvcc.LeaseLeft:
			}
		}
		for range count {
			if s.eval != nil {
				s.eval.Applied()
			}
		}
	}
	return nil
}

func (s *storeTarget) checkRows(m *sim.Model) {
	s.tb.Helper()
	require.NoError(s.tb, s.applyAll())
	checkRows(s.tb, s.db, m, s, s.store)
}

func (s *storeTarget) applied() int { return int(s.store.Applied().Index) }

func (s *storeTarget) applyAll() error { return s.apply(len(s.log)) }

func (s *storeTarget) Do(op evaluate.Op) (evaluate.Result, error) {
	return s.do(context.Background(), op)
}

func (s *storeTarget) do(ctx context.Context, op evaluate.Op) (evaluate.Result, error) {
	if !sim.Writes(op) {
		if err := s.applyAll(); err != nil {
			return evaluate.Result{}, err
		}
		if t, ok := op.(*evaluate.Txn); ok {
			return evaluate.ReadTxn(ctx, s.store, s.store.Revision(), t)
		}
		return evaluate.Read(ctx, s.store, s.store.Revision(), op.(*evaluate.Range))
	}
	s.eval.Begin(nil)
	res, err := s.eval.Do(ctx, op)
	if entry, ok := s.eval.Seal(0); ok {
		s.log = append(s.log, entry)
	}
	if errors.Is(err, evaluate.ErrDrain) {
		if err := s.applyAll(); err != nil {
			return evaluate.Result{}, err
		}
		return s.do(ctx, op)
	}
	var uncounted *evaluate.UncountedError
	if errors.As(err, &uncounted) {
		counts, err := uncounted.Count(ctx)
		if err != nil {
			return evaluate.Result{}, err
		}
		return s.do(counts.With(ctx), op)
	}
	if s.store.MissingTombstones() > 0 {
		s.bulk++
	}
	if s.rng.IntN(2) == 0 {
		if _, werr := s.store.WriteTombstones(ctx, 1+s.rng.IntN(3)); werr != nil {
			return evaluate.Result{}, werr
		}
	}
	// Leave some entries unapplied. The response is still final, because the test's log never loses an entry.
	if keep := s.rng.IntN(4); len(s.log)-s.applied() > keep {
		if aerr := s.apply(len(s.log) - keep); aerr != nil {
			return evaluate.Result{}, aerr
		}
	}
	if s.rng.IntN(4) == 0 {
		if serr := s.store.Scrub(1+s.rng.IntN(20), func() bool { return s.rng.IntN(4) > 0 }); serr != nil {
			return evaluate.Result{}, serr
		}
	}
	return res, err
}

func (s *storeTarget) RangeStream(r *evaluate.Range) (evaluate.Result, error) {
	if err := s.applyAll(); err != nil {
		return evaluate.Result{}, err
	}
	return sim.Collect(r, func(w *evaluate.Walk) (evaluate.Result, error) {
		return evaluate.Stream(context.Background(), s.store, s.store.Revision(), r, w)
	})
}

func (s *storeTarget) Changes(key, end []byte, from, to int64) ([]*mvccpb.Event, error) {
	if err := s.applyAll(); err != nil {
		return nil, err
	}
	var events []*mvccpb.Event
	err := s.store.Changes(context.Background(), mvcc.SpanOf(key, end), from, to, func(e *mvccpb.Event) error {
		events = append(events, e)
		return nil
	})
	return events, err
}

func (s *storeTarget) Previous(key []byte, revision int64) (*mvccpb.KeyValue, error) {
	return nilIfCompacted(s.store.Get(key, revision-1))
}

func (s *storeTarget) HashKV(revision int64) (uint32, error) {
	if err := s.applyAll(); err != nil {
		return 0, err
	}
	hash, _, _, err := s.store.HashKV(context.Background(), revision)
	return hash, err
}

func (s *storeTarget) Revision() int64 {
	if err := s.applyAll(); err != nil {
		s.tb.Error(err)
	}
	return s.store.Revision()
}

func (s *storeTarget) Compacted() int64 { return s.store.Compacted() }

func (s *storeTarget) Leases() ([]int64, error) {
	if err := s.applyAll(); err != nil {
		return nil, err
	}
	var ids []int64
	err := s.store.Leases(func(id, _, _ int64) { ids = append(ids, id) })
	return ids, err
}

func (s *storeTarget) Lease(id int64) (ttl int64, keys [][]byte, err error) {
	ttl, ok := s.leases[id]
	if !ok {
		return 0, nil, lease.ErrNotFound
	}
	keys, err = s.store.LeaseKeys(id)
	return ttl, keys, err
}

func (s *storeTarget) Restart() error {
	if err := s.db.Close(); err != nil {
		return err
	}
	s.eval = nil
	return s.open()
}

func (s *storeTarget) Crash(rng *rand.Rand) error {
	left := s.disk.afterCrash(rng)
	if err := s.db.Close(); err != nil {
		return err
	}
	s.disk = left
	s.eval = nil
	return s.open()
}

// openState opens a small state database on the disk.
func (d disk) openState(tb testing.TB) (*engine.DB, error) {
	tb.Helper()
	return engine.Open(engine.Config{
		Dir: "state", FS: d.fs(), CacheBytes: 1 << 20, MemTableBytes: 64 << 10,
		Logger: slog.New(slog.DiscardHandler),
		Fatal:  func(err error) { tb.Errorf("engine: %v", err) },
	})
}

func reportPanic(tb testing.TB) func(evaluate.Op, any, []byte) {
	tb.Helper()
	return func(op evaluate.Op, cause any, stack []byte) {
		tb.Errorf("evaluating %s panicked: %v\n%s", sim.FormatOp(op), cause, stack)
	}
}

func nilIfCompacted(kv *mvccpb.KeyValue, err error) (*mvccpb.KeyValue, error) {
	if errors.Is(err, mvcc.ErrCompacted) {
		return nil, nil
	}
	return kv, err
}

// checkRows checks that a full scrub deletes the rows of all compacted versions.
func checkRows(tb testing.TB, db *engine.DB, m *sim.Model, leases evaluate.Leases, stores ...*mvcc.Store) {
	tb.Helper()
	for _, store := range stores {
		require.NoError(tb, store.FinishDeletes(tb.Context(), mvcc.Latest))
		require.NoError(tb, store.Scrub(7, func() bool { return true }))
	}
	it, err := db.NewIter(nil)
	require.NoError(tb, err)
	rows := 0
	for ok := it.First(); ok; ok = it.Next() {
		rows++
	}
	require.NoError(tb, it.Close())
	// Each version has two rows. A lease has one row, plus one for each attached key and each group that uses the
	// lease.
	want := 2*m.NumRetainedVersions() + len(m.Leases())
	for _, id := range m.Leases() {
		_, keys, err := m.Lease(id)
		require.NoError(tb, err)
		want += len(keys) + len(leases.Groups(id))
	}
	require.GreaterOrEqual(tb, rows, want)
	// Each group has up to four metadata rows.
	require.LessOrEqual(tb, rows, want+4*len(stores))
}
