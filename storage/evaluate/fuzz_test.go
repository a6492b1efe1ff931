package evaluate_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/lease"
	"github.com/pebbledash/pebbledash/storage/sim"
)

// FuzzEvaluate lets its input choose the requests, how many requests share an entry, how many entries are in
// flight, when entries are applied, which entries raft drops, and which requests panic. Every answer must match
// the model's answer. After each entry, the applied state must match the model's state.
//
// This test covers the handling of entries. The fuzz test in storage/sim covers crashes.
func FuzzEvaluate(f *testing.F) {
	for seed := range uint64(24) {
		rng := rand.New(rand.NewPCG(seed, 5))
		data := make([]byte, 1500)
		for i := range data {
			data[i] = byte(rng.Uint32())
		}
		f.Add(data)
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		h := newFuzzHistory(t, data)
		for len(h.src.data) > 0 {
			h.step()
		}
		h.seal()
		h.applyAll()
		require.NoError(t, h.s.db.Close())
	})
}

// fuzzSource is a random source that the fuzzer controls. The top byte of each number comes from the fuzzer's
// input, until that input is used up.
type fuzzSource struct {
	data []byte
	rest rand.Source
}

func (s *fuzzSource) Uint64() uint64 {
	v := s.rest.Uint64()
	if len(s.data) > 0 {
		v = v>>8 | uint64(s.data[0])<<56
		s.data = s.data[1:]
	}
	return v
}

// fuzzHistory runs the same requests against the real evaluator and the reference model.
type fuzzHistory struct {
	t   *testing.T
	src *fuzzSource
	rng *rand.Rand
	gen *sim.Generator
	s   *script
	// model is the state after all evaluated requests. before[i] is the state at the start of unapplied entry i. The
	// entry being built counts as unapplied.
	model             *sim.Model
	modelsBeforeEntry []*sim.Model
	// open is set while an entry is being built.
	open bool
}

func newFuzzHistory(t *testing.T, data []byte) *fuzzHistory {
	t.Helper()
	src := &fuzzSource{data: data, rest: rand.NewPCG(1, 4)}
	h := &fuzzHistory{t: t, src: src, rng: rand.New(src), s: newScript(t), model: sim.NewModel()}
	h.gen = sim.NewHistoryFrom(src, nil).Generator
	h.gen.MaxBigValueBytes = 200
	h.gen.AllowDuplicateKeys = h.rng.IntN(2) == 0
	return h
}

func (h *fuzzHistory) step() {
	switch n := h.rng.IntN(32); {
	case n < 20:
		h.evaluate(h.gen.Next(h.model))
	case n < 25:
		h.seal()
	case n < 27:
		h.seal()
		h.apply(1 + h.rng.IntN(3))
	case n < 28:
		h.seal()
		h.dropNewestEntry()
	case n < 29:
		h.panic()
	case n < 30:
		h.read()
	case n < 31:
		h.evaluate(&evaluate.LeaseCheckpoint{Remaining: []lease.Remaining{{ID: 1 + h.rng.Int64N(8), Seconds: 5}}})
	default:
		require.NoError(h.t, h.s.store.Scrub(1+h.rng.IntN(10), func() bool { return h.rng.IntN(3) > 0 }))
	}
}

// begin begins an entry if none is being built.
func (h *fuzzHistory) begin() {
	if !h.open {
		h.open = true
		h.modelsBeforeEntry = append(h.modelsBeforeEntry, h.model.Clone())
		h.s.eval.Begin(nil)
	}
}

func (h *fuzzHistory) evaluate(op evaluate.Op) {
	if r, ok := op.(*evaluate.Range); ok {
		op = &evaluate.Txn{Success: []evaluate.Op{r}} // A bare Range would bypass the evaluator.
	}
	h.begin()
	got, gotErr := h.s.eval.Do(context.Background(), op)
	if errors.Is(gotErr, evaluate.ErrDrain) {
		require.Greater(h.t, h.s.revision, h.s.store.Revision(), "nothing is in flight")
		h.seal()
		h.applyAll()
		h.begin()
		got, gotErr = h.s.eval.Do(context.Background(), op)
	}
	want, wantErr := h.model.Do(op)
	require.Equal(h.t, sim.FormatResult(op, want, wantErr), sim.FormatResult(op, got, gotErr), "%s", sim.FormatOp(op))
	require.Equal(h.t, h.model.Revision(), h.s.revision)
}

func (h *fuzzHistory) seal() {
	if !h.open {
		return
	}
	h.open = false
	encoded, ok := h.s.eval.Seal(0)
	if !ok {
		h.modelsBeforeEntry = h.modelsBeforeEntry[:len(h.modelsBeforeEntry)-1]
		return
	}
	h.s.inFlight = append(h.s.inFlight, encoded)
	require.Equal(h.t, len(h.s.inFlight), h.s.eval.InFlight())
}

// apply applies up to n entries, and compares the store with the model's state after the last of them.
func (h *fuzzHistory) apply(n int) {
	n = min(n, len(h.s.inFlight))
	h.s.apply(n)
	h.modelsBeforeEntry = h.modelsBeforeEntry[n:]
	h.read()
	h.compareLeases()
}

func (h *fuzzHistory) applyAll() { h.apply(len(h.s.inFlight)) }

// applied returns the model of the applied state.
func (h *fuzzHistory) applied() *sim.Model {
	if len(h.modelsBeforeEntry) > 0 {
		return h.modelsBeforeEntry[0]
	}
	return h.model
}

// dropNewestEntry drops the newest entry in flight, as may happen when an epoch ends. It then applies the remaining
// entries before anything else is evaluated, as a real group does. Finally it resets the evaluator for a new
// epoch.
func (h *fuzzHistory) dropNewestEntry() {
	if len(h.s.inFlight) == 0 {
		return
	}
	last := len(h.modelsBeforeEntry) - 1
	h.model, h.modelsBeforeEntry = h.modelsBeforeEntry[last], h.modelsBeforeEntry[:last]
	h.s.inFlight = h.s.inFlight[:last]
	h.applyAll()
	h.s.eval.Reset()
	h.s.revision = h.s.store.Revision()
}

// panic evaluates a transaction that panics after it has made changes.
func (h *fuzzHistory) panic() {
	h.begin()
	before := len(h.s.panicked)
	t := h.gen.Txn(h.model)
	t.Success = append(t.Success, (*evaluate.DeleteRange)(nil))
	t.Failure = append(t.Failure, (*evaluate.DeleteRange)(nil))
	_, err := h.s.eval.Do(context.Background(), t)
	if !errors.Is(err, evaluate.ErrInternal) {
		// The request failed before it reached the op that panics.
		require.Error(h.t, err)
		require.Len(h.t, h.s.panicked, before)
	}
	require.Equal(h.t, h.model.Revision(), h.s.revision)
}

// read reads the applied state, at its head and at an earlier revision.
func (h *fuzzHistory) read() {
	m := h.applied()
	require.Equal(h.t, m.Revision(), h.s.store.Revision())
	for _, r := range []*evaluate.Range{{Key: []byte{0}, End: []byte{0}}, h.gen.Range(m)} {
		got, gotErr := evaluate.Read(context.Background(), h.s.store, h.s.store.Revision(), r)
		want, wantErr := m.Do(r)
		require.Equal(h.t, sim.FormatResult(r, want, wantErr), sim.FormatResult(r, got, gotErr), "%s", sim.FormatOp(r))
	}
}

func (h *fuzzHistory) compareLeases() {
	m := h.applied()
	var got []string
	require.NoError(h.t, h.s.store.Leases(func(id, ttl, _ int64) {
		keys, err := h.s.store.LeaseKeys(id)
		require.NoError(h.t, err)
		got = append(got, fmt.Sprintf("%d %d %q", id, ttl, keys))
	}))
	var want []string
	for _, id := range m.Leases() {
		ttl, keys, err := m.Lease(id)
		require.NoError(h.t, err)
		want = append(want, fmt.Sprintf("%d %d %q", id, ttl, keys))
	}
	require.Equal(h.t, want, got)
	require.Equal(h.t, max(0, m.Compacted()), h.s.store.Compacted())
}
