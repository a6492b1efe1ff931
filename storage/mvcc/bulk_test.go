package mvcc_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/sim"
)

// storePair holds two stores with the same keys. The perKey store deletes keys one by one. The bulk store uses
// BulkDeletes, and writes their tombstones only on request.
type storePair struct {
	t            *testing.T
	rng          *rand.Rand
	fs           *engine.MemFS
	db           *engine.DB
	perKey, bulk *mvcc.Store
	// log holds the entries applied to storePair.bulk, for replay after a crash.
	log  [][]byte
	keys map[string]mvcc.Head
	main int64
	// deletes counts the BulkDeletes.
	deletes int
}

func newStorePair(t *testing.T, seed uint64) *storePair {
	t.Helper()
	pair := &storePair{t: t, rng: rand.New(rand.NewPCG(seed, 0)), fs: engine.NewCrashableMem(), keys: map[string]mvcc.Head{}, main: 1}
	db, err := openDB(engine.NewMem())
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, db.Close()) })
	pair.perKey, err = mvcc.Open(db, mvcc.CoreGroup)
	require.NoError(t, err)
	pair.open()
	t.Cleanup(func() { require.NoError(t, pair.db.Close()) })
	return pair
}

func (pair *storePair) open() {
	var err error
	pair.db, err = openDB(pair.fs)
	require.NoError(pair.t, err)
	pair.bulk, err = mvcc.Open(pair.db, mvcc.CoreGroup)
	require.NoError(pair.t, err)
	for i := pair.bulk.Applied().Index; i < uint64(len(pair.log)); i++ {
		pair.apply(pair.bulk, i+1, pair.log[i])
	}
}

func (pair *storePair) apply(s *mvcc.Store, index uint64, effects []byte) {
	b := s.NewBatch()
	require.NoError(pair.t, b.Add(index, 1, effects))
	_, err := b.Commit()
	require.NoError(pair.t, err)
}

// crash simulates a crash of tw.bulk: it reopens the store, discarding any unflushed data.
func (pair *storePair) crash() {
	if pair.rng.IntN(2) == 0 {
		require.NoError(pair.t, pair.db.Flush())
	}
	left := pair.fs.CrashClone(engine.CrashCloneCfg{})
	require.NoError(pair.t, pair.db.Close())
	pair.fs = left
	pair.open()
}

// restore simulates a raft snapshot from a replica that has written fewer tombstones. It exports tw.bulk, writes some
// more tombstones, and then ingests the export into tw.bulk. The check function runs during the ingest.
func (pair *storePair) restore(check func()) {
	rows := chunks(pair.t, pair.bulk, 1000)
	_, err := pair.bulk.WriteTombstones(pair.t.Context(), 1+pair.rng.IntN(20))
	require.NoError(pair.t, err)
	ingestWithHook(pair.t, pair.db, pair.fs, pair.bulk, mvcc.CoreGroup, 1<<20, rows, check)
}

func (pair *storePair) key() string { return fmt.Sprintf("k%02d", pair.rng.IntN(30)) }

// change makes one random change: it puts a few keys, deletes a range, or deletes a lease's keys. A delete is
// sometimes followed by one put.
func (pair *storePair) change() {
	named := mvcc.NewEffects(nil)
	bulk := mvcc.NewEffects(nil)
	both := func(fn func(*mvcc.Effects)) { fn(named); fn(bulk) }
	both(func(e *mvcc.Effects) { e.Revision(pair.main + 1) })
	sub := int64(0)
	put := func(key string, lease int64) {
		before := pair.keys[key]
		h := mvcc.Head{Create: before.Create, Version: before.Version + 1, Lease: lease}
		if before.Version == 0 {
			h.Create = pair.main + 1
		}
		value := fmt.Append(make([]byte, pair.main%3*engine.MinBlobValueBytes), pair.main)
		both(func(e *mvcc.Effects) { e.Put(sub, []byte(key), h, before.Lease, value) })
		sub++
		h.Mod = pair.main + 1
		pair.keys[key] = h
	}
	if pair.rng.IntN(3) > 0 {
		for range 1 + pair.rng.IntN(4) {
			if key := pair.key(); pair.keys[key].Mod <= pair.main {
				put(key, pair.rng.Int64N(3))
			}
		}
	} else {
		first := pair.key()
		last := pair.key()
		lease := pair.rng.Int64N(3)
		d := mvcc.BulkDelete{Lease: lease}
		var gone []string
		for key, h := range pair.keys {
			if key >= first && key <= last && (lease == 0 || h.Lease == lease) {
				gone = append(gone, key)
			}
		}
		slices.Sort(gone)
		if len(gone) == 0 {
			return
		}
		for _, key := range gone {
			named.Delete(sub, []byte(key), pair.keys[key].Lease)
			delete(pair.keys, key)
			d.KeyBytes += int64(len(key))
			sub++
		}
		d.Keys = int64(len(gone))
		d.First = []byte(gone[0])
		d.Last = []byte(gone[len(gone)-1])
		bulk.Bulk(&d)
		pair.deletes++
		if pair.rng.IntN(3) == 0 {
			put("other", 1)
		}
	}
	pair.main++
	pair.log = append(pair.log, bulk.Bytes())
	pair.apply(pair.perKey, uint64(len(pair.log)), named.Bytes())
	pair.apply(pair.bulk, uint64(len(pair.log)), bulk.Bytes())
}

func (pair *storePair) compact() {
	main := pair.perKey.Compacted() + 1 + pair.rng.Int64N(pair.main)
	if main > pair.main {
		return
	}
	e := mvcc.NewEffects(nil)
	e.Compact(main)
	pair.log = append(pair.log, e.Bytes())
	pair.apply(pair.perKey, uint64(len(pair.log)), e.Bytes())
	pair.apply(pair.bulk, uint64(len(pair.log)), e.Bytes())
}

// readAll runs every kind of read, and returns the results as text. It reads the changes in the revision range
// [from, to], and the keys as of the end of that range.
func (pair *storePair) readAll(s *mvcc.Store, from, to int64, one string) (out []string) {
	ctx := context.Background()
	sc, err := s.Scan(ctx, mvcc.Span{}, to)
	require.NoError(pair.t, err)
	for sc.Next() {
		kv, err := sc.KV(false)
		require.NoError(pair.t, err)
		bare, err := sc.KV(true)
		require.NoError(pair.t, err)
		out = append(out, fmt.Sprint(kv, bare))
	}
	require.NoError(pair.t, errors.Join(sc.Err(), sc.Close()))
	kv, err := s.Get([]byte(one), to)
	require.NoError(pair.t, err)
	h, exists, err := s.HeadAt([]byte(one), to)
	require.NoError(pair.t, err)
	out = append(out, fmt.Sprint(one, kv, h, exists))
	for _, span := range []mvcc.Span{{}, mvcc.SpanOf([]byte(one), nil), {Key: []byte("k1"), End: []byte("k2")}} {
		require.NoError(pair.t, s.Changes(ctx, span, from, to, func(e *mvccpb.Event) error {
			out = append(out, sim.FormatEvent(e, false))
			return nil
		}))
	}
	for lease := range int64(3) {
		keys, err := s.LeaseKeys(lease)
		require.NoError(pair.t, err)
		out = append(out, fmt.Sprintf("%d %s", lease, keys))
	}
	hash, _, compacted, err := s.HashKV(ctx, to)
	require.NoError(pair.t, err)
	n, err := s.CountSelection(ctx, mvcc.Selection{Lease: 1})
	require.NoError(pair.t, err)
	m, err := s.CountSelection(ctx, mvcc.Selection{Span: mvcc.Span{Key: []byte(one)}})
	require.NoError(pair.t, err)
	return append(out, fmt.Sprintf("%x %d %+v %+v", hash, compacted, n, m))
}

// TestBulkDeletes checks that reads cannot tell a bulk delete from deletes of single keys. This must hold at every
// revision, with any number of tombstones written, and after crashes. Only the store with bulk deletes has head rows.
func TestBulkDeletes(t *testing.T) {
	missing := 0
	seeds := 30
	if testing.Short() {
		seeds = 4
	}
	for seed := range seeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			pair := newStorePair(t, uint64(seed))
			same := func() {
				to := pair.main - pair.rng.Int64N(min(pair.main, 5))
				to = max(to, pair.perKey.Compacted(), 1)
				from := to - pair.rng.Int64N(min(to, 20))
				from = max(from, pair.perKey.Compacted(), 1)
				one := pair.key()
				require.Equal(t, pair.readAll(pair.perKey, from, to, one), pair.readAll(pair.bulk, from, to, one), "from %d to %d", from, to)
			}
			for range 200 {
				switch n := pair.rng.IntN(40); {
				case n == 0:
					pair.crash()
				case n == 1:
					pair.compact()
				case n == 2 && len(pair.log) > 0:
					pair.restore(same)
				case n < 6:
					pair.bulk.EnableHeadRows()
					_, err := pair.bulk.AddHeadRows()
					require.NoError(t, err)
				case n < 15:
					_, err := pair.bulk.WriteTombstones(t.Context(), 1+pair.rng.IntN(3))
					require.NoError(t, err)
				case n < 18:
					for _, s := range []*mvcc.Store{pair.perKey, pair.bulk} {
						require.NoError(t, s.Scrub(1+pair.rng.IntN(5), func() bool { return pair.rng.IntN(3) > 0 }))
					}
				default:
					pair.change()
				}
				if pair.bulk.MissingTombstones() > 0 {
					missing++
				}
				same()
				require.Equal(t, pair.perKey.Applied(), pair.bulk.Applied())
			}
			require.NoError(t, pair.bulk.FinishDeletes(t.Context(), mvcc.Latest))
			for _, s := range []*mvcc.Store{pair.perKey, pair.bulk} {
				require.NoError(t, s.Scrub(10, func() bool { return true }))
			}
			require.Equal(t, mustVerify(t, pair.perKey), mustVerify(t, pair.bulk))
			require.Positive(t, pair.deletes)
		})
	}
	require.Greater(t, missing, 16*seeds)
}

// TestTombstonesAreWrittenInSteps checks that WriteTombstones visits a limited number of rows per call. Stale rows of
// the lease index need no tombstone, but must count toward the limit.
func TestTombstonesAreWrittenInSteps(t *testing.T) {
	const (
		keys = 100
		step = 10
	)
	pair := newStorePair(t, 1)
	e := mvcc.NewEffects(nil)
	commit := func() {
		pair.log = append(pair.log, e.Bytes())
		pair.apply(pair.bulk, uint64(len(pair.log)), e.Bytes())
		e = mvcc.NewEffects(nil)
	}
	e.Revision(2)
	for i := range int64(keys) {
		e.Put(i, fmt.Appendf(nil, "k%02d", i), mvcc.Head{Create: 2, Version: 1, Lease: 7}, 0, nil)
	}
	commit()
	e.Revision(3) // Delete all keys but the first and the last.
	e.Bulk(&mvcc.BulkDelete{Keys: keys - 2, KeyBytes: 3 * (keys - 2), First: []byte("k01"), Last: []byte("k98")})
	e.Revision(4)
	e.Bulk(&mvcc.BulkDelete{Keys: 2, KeyBytes: 6, Lease: 7, First: []byte("k00"), Last: []byte("k99")})
	commit()
	steps := 0
	for more := true; more; steps++ {
		var err error
		more, err = pair.bulk.WriteTombstones(t.Context(), step)
		require.NoError(t, err)
	}
	require.Equal(t, 2*keys/step+1, steps)
	require.Zero(t, pair.bulk.MissingTombstones())
	rows := mustVerify(t, pair.bulk)
	require.Zero(t, rows.Attached)
	require.EqualValues(t, keys, rows.Tombstones)
}

// A count must report progress while it passes deleted keys, or else its request times out. A list must report none.
func TestCountOfDeletedKeysReportsProgress(t *testing.T) {
	const keys = 2048
	pair := newStorePair(t, 1)
	s := pair.bulk
	e := mvcc.NewEffects(nil)
	e.Revision(2)
	for i := range int64(keys) {
		e.Put(i, fmt.Appendf(nil, "k%04d", i), mvcc.Head{Create: 2, Version: 1, Lease: 7}, 0, nil)
	}
	pair.apply(s, 1, e.Bytes())
	e = mvcc.NewEffects(nil)
	e.Revision(3)
	e.Bulk(&mvcc.BulkDelete{Keys: keys, KeyBytes: 5 * keys, First: []byte("k0000"), Last: []byte("k2047")})
	pair.apply(s, 2, e.Bytes())

	for name, sel := range map[string]mvcc.Selection{"range": {}, "lease": {Lease: 7}} {
		t.Run(name, func(t *testing.T) {
			before := s.WorkDone()
			n, err := s.CountSelection(t.Context(), sel)
			require.NoError(t, err)
			require.Equal(t, mvcc.SelectionStats{Revision: 3}, n)
			require.Greater(t, s.WorkDone(), before)
		})
	}

	before := s.WorkDone()
	sc, err := s.Scan(t.Context(), mvcc.Span{}, 2)
	require.NoError(t, err)
	n, err := sc.CountRest()
	require.NoError(t, errors.Join(err, sc.Close()))
	require.EqualValues(t, keys, n)
	require.Equal(t, before, s.WorkDone())
}

// TestWriteTombstonesDuringChanges writes tombstones while keys are put, moved to other leases and deleted. No stale
// rows may remain.
func TestWriteTombstonesDuringChanges(t *testing.T) {
	for seed := range uint64(5) {
		pair := newStorePair(t, seed)
		ctx, stop := context.WithCancel(t.Context())
		ended := make(chan error)
		go func() {
			for n := 1; ; n = n%5 + 1 {
				if _, err := pair.bulk.WriteTombstones(ctx, n); err != nil || ctx.Err() != nil {
					ended <- err
					return
				}
				runtime.Gosched()
			}
		}()
		for range 2000 {
			pair.change()
		}
		stop()
		if err := <-ended; !errors.Is(err, context.Canceled) {
			require.NoError(t, err)
		}
		require.NoError(t, pair.bulk.FinishDeletes(t.Context(), mvcc.Latest))
		require.Equal(t, mustVerify(t, pair.perKey), mustVerify(t, pair.bulk))
		require.Equal(t, pair.readAll(pair.perKey, 1, pair.main, "k00"), pair.readAll(pair.bulk, 1, pair.main, "k00"))
	}
}

// mustVerify returns the row counts of a store, and fails the test if Verify finds damage.
func mustVerify(t *testing.T, s *mvcc.Store) mvcc.Rows {
	t.Helper()
	rows, err := s.Verify(t.Context(), func([]byte) bool { return true }, func(damage string) { t.Error(damage) })
	require.NoError(t, err)
	return rows
}

// TestBackupWithPendingTombstones restores a backup that was taken while bulk deletes were writing their tombstones.
// The restored store must show exactly the deletions up to the backup's revision.
func TestBackupWithPendingTombstones(t *testing.T) {
	amid := 0
	before := 0
	for seed := range uint64(40) {
		pair := newStorePair(t, seed)
		for range 30 {
			pair.change()
		}
		at := pair.main
		want := pair.readAll(pair.perKey, 1, at, "k07")
		// finishMode selects when the test calls FinishDeletes for the backup's revision: before the later
		// changes (0), after them (1), or never (2).
		finishMode := seed % 3
		if finishMode == 0 {
			require.NoError(t, pair.bulk.FinishDeletes(t.Context(), at))
		} else if pair.bulk.MissingTombstones() > 0 {
			before++
		}
		for range 20 {
			pair.change()
			_, err := pair.bulk.WriteTombstones(t.Context(), 1+pair.rng.IntN(2))
			require.NoError(t, err)
		}
		if finishMode == 1 {
			require.NoError(t, pair.bulk.FinishDeletes(t.Context(), at))
		}
		if pair.bulk.MissingTombstones() > 0 {
			amid++
		}
		require.NoError(t, pair.db.Flush())
		db, err := openDB(pair.fs.CrashClone(engine.CrashCloneCfg{}))
		require.NoError(t, err)
		_, err = mvcc.Adopt(t.Context(), db, []mvcc.GroupID{mvcc.CoreGroup}, mvcc.AdoptConfig{BackupRevision: at, Revision: at})
		require.NoError(t, err)
		s, err := mvcc.Open(db, mvcc.CoreGroup)
		require.NoError(t, err)
		require.Zero(t, s.MissingTombstones())
		require.Equal(t, want, pair.readAll(s, 1, at, "k07"), "seed %d", seed)
		mustVerify(t, s)
		require.NoError(t, db.Close())
	}
	require.Greater(t, amid, 10)
	require.Greater(t, before, 5)
}

// TestBulkDeleteReadsDuringIngest checks that deleted keys do not reappear in a read that overlaps with an ingest. The
// ingest replaces the store's rows with an older copy, which lacks some of the store's tombstones.
func TestBulkDeleteReadsDuringIngest(t *testing.T) {
	pair := newStorePair(t, 1)
	e := mvcc.NewEffects(nil)
	e.Revision(2)
	for i := range int64(3) {
		e.Put(i, fmt.Appendf(nil, "k%d", i), mvcc.Head{Create: 2, Version: 1, Lease: 7}, 0, nil)
	}
	e.Revision(3)
	e.Bulk(&mvcc.BulkDelete{Keys: 3, KeyBytes: 6, First: []byte("k0"), Last: []byte("k2")})
	pair.apply(pair.bulk, 1, e.Bytes())
	rows := chunks(t, pair.bulk, 1000)
	changes := func(span mvcc.Span) (n int, err error) {
		return n, pair.bulk.Changes(t.Context(), span, 3, 3, func(*mvccpb.Event) error { n++; return nil })
	}
	for name, read := range map[string]func() (found int, err error){
		"key": func() (int, error) {
			kv, err := pair.bulk.Get([]byte("k1"), 3)
			if kv == nil {
				return 0, err
			}
			return 1, err
		},
		"range": func() (int, error) {
			sc, err := pair.bulk.Scan(t.Context(), mvcc.Span{}, 3)
			require.NoError(t, err)
			n, err := sc.CountRest()
			return int(n), errors.Join(err, sc.Close())
		},
		"keys of a lease": func() (int, error) {
			keys, err := pair.bulk.LeaseKeys(7)
			return len(keys), err
		},
		"changes": func() (int, error) {
			n, err := changes(mvcc.Span{})
			return n - 3, err
		},
		"changes of a key": func() (int, error) {
			n, err := changes(mvcc.SpanOf([]byte("k1"), nil))
			return n - 1, err
		},
		"history of a key": func() (int, error) {
			deletions := 0
			err := pair.bulk.History(t.Context(), []byte("k1"), func(v *mvcc.Version) error {
				if v.Tombstone {
					deletions++
				}
				return nil
			})
			return deletions - 1, err
		},
		"versions": func() (int, error) {
			deletions := 0
			err := pair.bulk.Versions(t.Context(), mvcc.SpanOf([]byte{0}, []byte{0}), 3, nil, func(v *mvcc.Version) error {
				if v.Tombstone {
					deletions++
				}
				return nil
			})
			return deletions - 3, err
		},
		"changed keys": func() (int, error) {
			keys := map[string]struct{}{}
			ok, err := pair.bulk.ChangedSince(t.Context(), mvcc.Span{}, 2, 100, keys)
			if !ok {
				return 0, err // ChangedSince gave up; a real caller would then scan all keys.
			}
			return len(keys) - 3, err
		},
	} {
		t.Run(name, func(t *testing.T) {
			require.NoError(t, pair.bulk.FinishDeletes(t.Context(), 3))
			came := false
			pair.bulk.SetBeforeViewHook(func() {
				if !came {
					came = true
					ingest(t, pair.db, pair.fs, pair.bulk, mvcc.CoreGroup, 1<<20, rows)
				}
			})
			found, err := read()
			pair.bulk.SetBeforeViewHook(nil)
			require.NoError(t, err)
			require.Zero(t, found)
			require.True(t, came)
			if name != "versions" { // In the case "versions", the missing tombstones have been written by now.
				require.EqualValues(t, 3, pair.bulk.MissingTombstones())
			}
		})
	}
}

// hookContext is a context that calls fn on each call of Err.
type hookContext struct {
	context.Context
	fn func()
}

func (c hookContext) Err() error {
	c.fn()
	return c.Context.Err()
}

// TestNewViewDuringIngest checks that NewView finishes the bulk deletes of all its stores. While NewView works on the
// second store, the first ingests a snapshot with an unfinished bulk delete. NewView must go back and finish that
// delete.
func TestNewViewDuringIngest(t *testing.T) {
	// The test runs the ingest from a hook in ctx.Err. Use many keys, because only a long scan calls ctx.Err.
	const keys = 1100
	pair := newStorePair(t, 1)
	second, err := mvcc.Open(pair.db, 2)
	require.NoError(t, err)
	span := mvcc.BulkDelete{Keys: keys, KeyBytes: 5 * keys, First: []byte("k0000"), Last: []byte("z")}
	e := mvcc.NewEffects(nil)
	e.Revision(2)
	for i := range int64(keys) {
		e.Put(i, fmt.Appendf(nil, "k%04d", i), mvcc.Head{Create: 2, Version: 1}, 0, nil)
	}
	e.Revision(3)
	e.Bulk(&span)
	pair.apply(pair.bulk, 1, e.Bytes())
	rows := chunks(t, pair.bulk, 100_000)
	pair.apply(second, 1, e.Bytes())
	for _, s := range []*mvcc.Store{pair.bulk, second} {
		require.NoError(t, s.FinishDeletes(t.Context(), 3))
	}
	e = mvcc.NewEffects(nil)
	e.Revision(4)
	e.Put(0, []byte("z"), mvcc.Head{Create: 4, Version: 1}, 0, nil)
	e.Revision(5)
	span.Keys = 1
	span.KeyBytes = 1
	e.Bulk(&span)
	pair.apply(second, 2, e.Bytes())

	came := false
	ctx := hookContext{t.Context(), func() {
		if !came {
			came = true
			ingest(t, pair.db, pair.fs, pair.bulk, mvcc.CoreGroup, 1<<20, rows)
		}
	}}
	view, err := mvcc.NewView(ctx, []*mvcc.Store{pair.bulk, second}, 5, func() int64 { return 0 })
	require.NoError(t, err)
	defer view.Close()
	require.True(t, came)
	live := 0
	require.NoError(t, view.VersionsByKey(t.Context(), func(row *mvcc.Version, newest bool) error {
		if newest && !row.Tombstone {
			live++
		}
		return nil
	}))
	require.Zero(t, live)
}

// TestVersionsInLacksTombstones checks that VersionsIn fails if tombstones are missing, instead of omitting the
// deletions.
func TestVersionsInLacksTombstones(t *testing.T) {
	pair := newStorePair(t, 1)
	e := mvcc.NewEffects(nil)
	e.Revision(2)
	e.Put(0, []byte("a"), mvcc.Head{Create: 2, Version: 1}, 0, nil)
	e.Revision(3)
	e.Bulk(&mvcc.BulkDelete{Keys: 1, KeyBytes: 1, First: []byte("a"), Last: []byte("a")})
	pair.apply(pair.bulk, 1, e.Bytes())
	read := func(upTo int64) (n int, err error) {
		err = pair.bulk.VersionsIn(t.Context(), pair.db, mvcc.Span{}, upTo, func(*mvcc.Version) error { n++; return nil })
		return n, err
	}
	n, err := read(2)
	require.NoError(t, err)
	require.Equal(t, 1, n)
	n, err = read(3)
	require.ErrorIs(t, err, mvcc.ErrTombstonesPending)
	require.Zero(t, n)
	require.NoError(t, pair.bulk.FinishDeletes(t.Context(), 3))
	n, err = read(3)
	require.NoError(t, err)
	require.Equal(t, 2, n)
}
