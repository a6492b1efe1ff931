package sim

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/storage/evaluate"
)

// Target is a store under test. It must return the same sentinel errors as the Model; any other
// error fails the run.
type Target interface {
	// Do runs a request and returns its result.
	Do(op evaluate.Op) (evaluate.Result, error)
	// RangeStream streams the keys of r and assembles them into one result; see Collect.
	RangeStream(r *evaluate.Range) (evaluate.Result, error)
	// The following methods behave like those of Model, with two exceptions. The Changes method omits PrevKv. The
	// Compacted method returns 0 if there was no compaction.
	Changes(key, end []byte, from, to int64) ([]*mvccpb.Event, error)
	Previous(key []byte, revision int64) (*mvccpb.KeyValue, error)
	HashKV(revision int64) (uint32, error)
	Revision() int64
	Compacted() int64
	Leases() ([]int64, error)
	Lease(id int64) (ttl int64, keys [][]byte, err error)
	// Restart closes the store cleanly and reopens it.
	Restart() error
	// Crash simulates a crash that loses some or all of the unsynced data, and then reopens the store.
	Crash(rng *rand.Rand) error
}

// ActionIntervals sets how often a random test performs each check, restart or crash. For example, if Crash is 120,
// there is one crash per 120 requests on average. 0 means never.
type ActionIntervals struct {
	Stream, Pages, Changes, Hash, Leases, Restart, Crash int
}

// DefaultActionIntervals returns the default intervals. Restarts are rare, because they are slow.
func DefaultActionIntervals() ActionIntervals {
	return ActionIntervals{Stream: 15, Pages: 40, Changes: 15, Hash: 30, Leases: 50, Restart: 250, Crash: 120}
}

// Tally counts the operations of a test run, to show that the run exercised the store.
type Tally struct {
	Histories, Ops, Failed, Compactions int
	Streams, Changes, Events, Hashes    int
	Restarts, Crashes, Faults           int
}

// Add adds the counts of o to t.
func (t *Tally) Add(o Tally) {
	t.Histories += o.Histories
	t.Ops += o.Ops
	t.Failed += o.Failed
	t.Compactions += o.Compactions
	t.Streams += o.Streams
	t.Changes += o.Changes
	t.Events += o.Events
	t.Hashes += o.Hashes
	t.Restarts += o.Restarts
	t.Crashes += o.Crashes
	t.Faults += o.Faults
}

// Count adds one request and its outcome to the tally.
func (t *Tally) Count(op evaluate.Op, err error) {
	t.Ops++
	if err != nil {
		t.Failed++
	}
	if _, ok := op.(*evaluate.Compact); ok && err == nil {
		t.Compactions++
	}
}

// A History runs random requests, one after another, against both a store and the model. It compares every answer.
type History struct {
	Target          Target
	Model           *Model
	Generator       *Generator
	ActionIntervals ActionIntervals
	Tally           Tally

	rng *rand.Rand
	// trace describes the most recent steps of the test. It is printed on failure.
	trace []string
}

// traceLines is the number of entries of History.trace that a failure prints.
const traceLines = 40

// NewHistory sets up a test run with the default settings. The run sends the same random requests to the target and the
// model, and compares their answers.
func NewHistory(seed uint64, target Target) *History {
	return &History{
		Target:          target,
		Model:           NewModel(),
		Generator:       NewGenerator(seed),
		ActionIntervals: DefaultActionIntervals(),
		rng:             rand.New(rand.NewPCG(seed, 1)),
	}
}

// NewHistoryFrom is like [NewHistory], but takes its randomness from src, such as a fuzzer's input.
func NewHistoryFrom(src rand.Source, target Target) *History {
	h := NewHistory(0, target)
	h.Generator = newGenerator(src)
	h.rng = rand.New(src)
	return h
}

// Run sends n requests, mixed with random actions such as restarts and crashes. It returns an error at the first
// difference from the model.
func (h *History) Run(n int) error {
	h.Tally.Histories++
	for range n {
		if err := h.step(); err != nil {
			return fmt.Errorf("%w\nthe last steps were:\n%s", err, strings.Join(h.trace, "\n"))
		}
	}
	return nil
}

func (h *History) step() error {
	intervals := h.ActionIntervals
	for _, action := range []struct {
		chance int
		do     func() error
	}{
		{intervals.Stream, h.stream},
		{intervals.Pages, h.pages},
		{intervals.Changes, h.changes},
		{intervals.Hash, h.hash},
		{intervals.Leases, h.leases},
		{intervals.Restart, h.restart},
		{intervals.Crash, h.crash},
	} {
		if action.chance > 0 && h.rng.IntN(action.chance) == 0 {
			if err := action.do(); err != nil {
				return err
			}
		}
	}
	return h.runAndCompare(h.Generator.Next(h.Model))
}

// runAndCompare runs one request on the target and the model, and compares the results.
func (h *History) runAndCompare(op evaluate.Op) error {
	h.note("%s", FormatOp(op))
	want, wantErr := h.Model.Do(op)
	h.Tally.Count(op, wantErr)
	got, gotErr := h.Target.Do(op)
	if err := checkSameAnswer(FormatResult(op, got, gotErr), FormatResult(op, want, wantErr)); err != nil {
		return err
	}
	return sameRevisions(h.Target, h.Model)
}

func (h *History) note(format string, args ...any) {
	if len(h.trace) == traceLines {
		h.trace = slices.Delete(h.trace, 0, 1)
	}
	h.trace = append(h.trace, fmt.Sprintf("%6d: ", h.Tally.Ops)+fmt.Sprintf(format, args...))
}

// stream compares the target's RangeStream with the model's Range.
func (h *History) stream() error {
	r := h.Generator.Range(h.Model)
	r.SortTarget = evaluate.SortByKey
	r.SortOrder = evaluate.SortNone
	r.MinMod = 0
	r.MaxMod = 0
	r.MinCreate = 0
	r.MaxCreate = 0
	h.note("stream: %s", FormatOp(r))
	h.Tally.Streams++
	want, wantErr := h.Model.Do(r)
	got, gotErr := h.Target.RangeStream(r)
	return checkSameAnswer(FormatResult(r, got, gotErr), FormatResult(r, want, wantErr))
}

// pages reads a key range page by page at one revision, and compares each page with the model.
func (h *History) pages() error {
	r := &evaluate.Range{Limit: 1 + h.rng.Int64N(3), Revision: h.Generator.Revision(h.Model), KeysOnly: h.rng.IntN(2) == 0}
	r.Key, r.End = h.Generator.Span()
	for {
		h.note("page: %s", FormatOp(r))
		want, wantErr := h.Model.Do(r)
		got, gotErr := h.Target.Do(r)
		if err := checkSameAnswer(FormatResult(r, got, gotErr), FormatResult(r, want, wantErr)); err != nil {
			return err
		}
		if !want.More {
			return nil
		}
		next := *r
		next.Key = append(bytes.Clone(want.KVs[len(want.KVs)-1].Key), 0)
		if r.Revision <= 0 {
			next.Revision = want.Revision
		}
		r = &next
		switch h.rng.IntN(20) {
		case 0:
			// Run a compaction between two pages. It may remove the revision at which the pages are read.
			if err := h.runAndCompare(h.Generator.Compact(h.Model)); err != nil {
				return err
			}
			fallthrough
		case 1:
			next.CountOnly = true
			return h.runAndCompare(&next)
		}
	}
}

// changes compares the target's events with the model's, for a random span of keys and a random range of revisions.
func (h *History) changes() error {
	key, end := h.Generator.Span()
	from := h.Generator.Revision(h.Model)
	to := h.Generator.Revision(h.Model)
	if to <= 0 || to > h.Model.Revision() || h.rng.IntN(2) == 0 {
		to = h.Model.Revision()
	}
	if from = max(1, from); from > to {
		from = 1
		to = h.Model.Revision()
	}
	h.note("changes of %s from %d to %d", span(key, end), from, to)
	h.Tally.Changes++
	n, err := sameChanges(h.Target, h.Model, key, end, from, to)
	h.Tally.Events += n
	return err
}

func (h *History) hash() error {
	revision := h.Generator.Revision(h.Model)
	h.note("hash of %d", revision)
	h.Tally.Hashes++
	want, wantErr := h.Model.HashKV(revision)
	got, gotErr := h.Target.HashKV(revision)
	if gotErr == nil && h.Model.IsHashKV(revision, got) {
		return nil
	}
	return checkSameAnswer(
		fmt.Sprintf("hash %08x, %s", got, FormatError(gotErr)),
		fmt.Sprintf("hash %08x, %s", want, FormatError(wantErr)))
}

func (h *History) leases() error {
	h.note("leases")
	return sameLeases(h.Target, h.Model)
}

func (h *History) restart() error {
	h.note("restart")
	h.Tally.Restarts++
	if err := h.Target.Restart(); err != nil {
		return fmt.Errorf("sim: cannot restart the store under test: %w", err)
	}
	return CheckEqual(h.Target, h.Model)
}

func (h *History) crash() error {
	h.note("crash")
	h.Tally.Crashes++
	if err := h.Target.Crash(h.rng); err != nil {
		return fmt.Errorf("sim: cannot simulate a crash and restart of the store under test: %w", err)
	}
	return CheckEqual(h.Target, h.Model)
}
