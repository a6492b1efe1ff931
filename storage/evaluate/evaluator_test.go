package evaluate_test

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"runtime"
	"testing"
	"weak"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/lease"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// evalRig is an Evaluator over an empty in-memory store. Its entries stay in flight until the test calls apply.
type evalRig struct {
	t        *testing.T
	store    *mvcc.Store
	eval     *evaluate.Evaluator
	entries  [][]byte
	applied  uint64
	panicked int
	// revisionsAssigned counts the revisions that were assigned to requests.
	revisionsAssigned int
	// yields counts the calls of Config.OnYield.
	yields int
	// maxBytes, if not 0, is the value to use for Limits.Bytes.
	maxBytes int
	// maxListedKeys is the value for Limits.MaxListedKeys: the most keys that a request deletes one by one.
	maxListedKeys int
	// lease is the ID of the only lease that exists.
	lease int64
}

var errLimit = errors.New("too large")

type noLeases struct{}

func (noLeases) Exists(int64) bool               { return false }
func (noLeases) Joined(int64, mvcc.GroupID) bool { return false }
func (noLeases) Groups(int64) []mvcc.GroupID     { return nil }

type singleLease struct {
	noLeases
	b *evalRig
}

func (l singleLease) Exists(id int64) bool { return id == l.b.lease }

func newEvalRig(t *testing.T) *evalRig {
	t.Helper()
	db, err := engine.Open(engine.Config{
		Dir: "state", FS: engine.NewMem(), CacheBytes: 1 << 20, MemTableBytes: 1 << 20,
		Logger: slog.New(slog.DiscardHandler), Fatal: func(err error) { t.Error(err) },
	})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, db.Close()) })
	rig := &evalRig{t: t}
	rig.store, err = mvcc.Open(db, mvcc.CoreGroup)
	require.NoError(t, err)
	revision := rig.store.Revision()
	rig.eval = evaluate.New(rig.store, mvcc.CoreGroup, evaluate.Config{
		Leases: singleLease{b: rig}, MinTTL: 2,
		Next:     func() int64 { revision++; rig.revisionsAssigned++; return revision },
		Panicked: func(evaluate.Op, any, []byte) { rig.panicked++ },
		OnYield:  func() { rig.yields++ },
		Limits: func() evaluate.Limits {
			return evaluate.Limits{Bytes: cmp.Or(rig.maxBytes, 1<<30), TooLarge: errLimit, MaxListedKeys: rig.maxListedKeys}
		},
	})
	return rig
}

// entry evaluates ops into one entry, and returns their results and errors.
func (rig *evalRig) entry(ops ...evaluate.Op) (results []evaluate.Result, errs []error) {
	rig.t.Helper()
	rig.eval.Begin(nil)
	for _, op := range ops {
		res, err := rig.eval.Do(rig.t.Context(), op)
		results = append(results, res)
		errs = append(errs, err)
	}
	if encoded, ok := rig.eval.Seal(0); ok {
		rig.entries = append(rig.entries, encoded)
	}
	return results, errs
}

// apply applies every entry in flight.
func (rig *evalRig) apply() {
	rig.t.Helper()
	for _, effects := range rig.entries {
		rig.applied++
		batch := rig.store.NewBatch()
		require.NoError(rig.t, batch.Add(rig.applied, 1, effects))
		_, err := batch.Commit()
		require.NoError(rig.t, err)
		rig.eval.Applied()
	}
	rig.entries = nil
}

// keys returns the store's contents as "key=value@mod".
func (rig *evalRig) keys() (out []string) {
	rig.t.Helper()
	res, err := evaluate.Read(rig.t.Context(), rig.store, rig.store.Revision(), &evaluate.Range{Key: []byte{0}, End: []byte{0}})
	require.NoError(rig.t, err)
	for _, kv := range res.KVs {
		out = append(out, string(kv.Key)+"="+string(kv.Value)+"@"+string(rune('0'+kv.ModRevision)))
	}
	return out
}

func put(key, value string) *evaluate.Put {
	return &evaluate.Put{Key: []byte(key), Value: []byte(value)}
}

// A panic fails only its own request. Its changes are undone, and the other requests of the entry do not
// see them.
func TestPanicIsContained(t *testing.T) {
	rig := newEvalRig(t)
	results, errs := rig.entry(
		put("a", "1"),
		(*evaluate.Put)(nil),
		&evaluate.Txn{Success: []evaluate.Op{put("lost", "1"), (*evaluate.DeleteRange)(nil)}},
		put("b", "2"),
	)
	require.NoError(t, errs[0])
	require.ErrorIs(t, errs[1], evaluate.ErrInternal)
	require.ErrorIs(t, errs[2], evaluate.ErrInternal)
	require.NoError(t, errs[3])
	require.EqualValues(t, 2, results[0].Revision)
	require.EqualValues(t, 3, results[3].Revision)
	require.Equal(t, 2, rig.panicked)
	rig.apply()
	require.Equal(t, []string{"a=1@2", "b=2@3"}, rig.keys())
	require.EqualValues(t, 3, rig.store.Revision())

	// The next request does not see the key that the failed request put.
	results, errs = rig.entry(&evaluate.DeleteRange{Key: []byte("lost")})
	require.NoError(t, errs[0])
	require.Zero(t, results[0].Deleted)
}

// A read at a revision that is still in flight waits until the store has applied it.
func TestReadOfInFlightRevisionWaitsForApply(t *testing.T) {
	rig := newEvalRig(t)
	rig.entry(put("a", "1"))
	read := &evaluate.Txn{Success: []evaluate.Op{
		&evaluate.Range{Key: []byte("a"), Revision: 2}, put("b", "2"),
	}}
	_, errs := rig.entry(read)
	require.ErrorIs(t, errs[0], evaluate.ErrDrain)
	rig.apply()
	results, errs := rig.entry(read)
	require.NoError(t, errs[0])
	require.Equal(t, "1", string(results[0].Responses[0].KVs[0].Value))
	rig.apply()
	require.Equal(t, []string{"a=1@2", "b=2@3"}, rig.keys())
}

// Reads of single keys and of ranges see the effects in flight. The revision in the answer includes those effects.
func TestInFlightIsSeen(t *testing.T) {
	rig := newEvalRig(t)
	rig.entry(put("a", "1"), put("c", "1"), put("d", "1"))
	rig.apply()
	rig.entry(put("b", "2"), &evaluate.DeleteRange{Key: []byte("c")})
	results, errs := rig.entry(&evaluate.Txn{
		Compare: []evaluate.Compare{{Target: evaluate.CompareMod, Key: []byte("b"), Number: 5}},
		Success: []evaluate.Op{
			&evaluate.DeleteRange{Key: []byte("a")},
			&evaluate.Range{Key: []byte("a"), End: []byte("z")},
			put("e", "3"),
			&evaluate.Range{Key: []byte("a"), End: []byte("z"), MinMod: 6},
		},
	})
	require.NoError(t, errs[0])
	require.True(t, results[0].Succeeded)
	require.EqualValues(t, 7, results[0].Revision)
	var seen []string
	for _, kv := range results[0].Responses[1].KVs {
		seen = append(seen, string(kv.Key))
	}
	require.Equal(t, []string{"b", "d"}, seen)
	require.Len(t, results[0].Responses[3].KVs, 1, "the filter must match the transaction's own change")
	require.EqualValues(t, 7, results[0].Responses[3].KVs[0].ModRevision)
	rig.apply()
	require.Equal(t, []string{"b=2@5", "d=1@4", "e=3@7"}, rig.keys())
}

// TestAppliedValuesAreFreed checks that the values of an applied request can be garbage-collected. Reused buffers must
// not keep them alive, whatever the size of the request.
func TestAppliedValuesAreFreed(t *testing.T) {
	rig := newEvalRig(t)
	for n := 1; n <= 1024; n *= 2 {
		values := make([]weak.Pointer[[1 << 10]byte], n)
		txn := &evaluate.Txn{}
		for i := range values {
			v := new([1 << 10]byte)
			values[i] = weak.Make(v)
			txn.Success = append(txn.Success, &evaluate.Put{Key: fmt.Append(nil, i), Value: v[:]})
		}
		_, errs := rig.entry(txn)
		require.NoError(t, errs[0])
		rig.apply()
		runtime.GC()
		for i := range values {
			require.Nil(t, values[i].Value(), "change %d of %d", i, n)
		}
	}
	runtime.KeepAlive(rig)
}

// The evaluator must not recover from a panic in the Config.OnYield callback. The callback runs raft, and a panic in
// raft must stop the process.
func TestPanicInOnYield(t *testing.T) {
	e := evaluate.New(newEvalRig(t).store, mvcc.CoreGroup, evaluate.Config{
		Leases: noLeases{}, Next: func() int64 { return 2 }, OnYield: func() { panic("raft") },
		Limits: func() evaluate.Limits { return evaluate.Limits{Bytes: 1 << 20} },
	})
	e.SetYieldInterval(1)
	e.Begin(nil)
	require.PanicsWithValue(t, "raft", func() { _, _ = e.Do(t.Context(), &evaluate.Put{Key: []byte("k")}) })
}

// The expiry of a lease must not revoke a new lease with the same ID whose grant is in flight.
func TestExpirySparesGrantInFlight(t *testing.T) {
	rig := newEvalRig(t)
	rig.lease = 7
	ctx := evaluate.OnlyIfDue(t.Context(), func(int64) bool { return true })
	rig.eval.Begin(nil)
	for _, op := range []evaluate.Op{&evaluate.LeaseRevoke{ID: 7}, &evaluate.LeaseGrant{ID: 7, TTL: 600}} {
		_, err := rig.eval.Do(ctx, op)
		require.NoError(t, err)
	}
	_, err := rig.eval.Do(ctx, &evaluate.LeaseRevoke{ID: 7})
	require.ErrorIs(t, err, lease.ErrNotFound)
}

// A checkpoint skips the leases that are no longer due, or whose grant is in flight. It still records the others.
func TestCheckpointOnlyIfDue(t *testing.T) {
	rig := newEvalRig(t)
	rig.entry(&evaluate.LeaseGrant{ID: 1, TTL: 600}, &evaluate.LeaseGrant{ID: 2, TTL: 600})
	rig.apply()
	rig.entry(&evaluate.LeaseGrant{ID: 3, TTL: 600})
	rig.eval.Begin(nil)
	_, err := rig.eval.Do(evaluate.OnlyIfDue(t.Context(), func(id int64) bool { return id != 1 }), &evaluate.LeaseCheckpoint{
		Remaining: []lease.Remaining{{ID: 1, Seconds: 5}, {ID: 2, Seconds: 5}, {ID: 3, Seconds: 5}},
	})
	require.NoError(t, err)
	encoded, _ := rig.eval.Seal(0)
	rig.entries = append(rig.entries, encoded)
	rig.apply()
	leases, err := rig.store.AllLeases()
	require.NoError(t, err)
	require.Equal(t, []mvcc.Lease{{ID: 1, TTL: 600}, {ID: 2, TTL: 600, Remaining: 5}, {ID: 3, TTL: 600}}, leases)
}
