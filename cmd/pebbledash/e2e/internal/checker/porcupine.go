package checker

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"sort"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/e2e/keystate"
)

const (
	// windowOps is the number of requests in one porcupine search. The memory of a search grows with the square of this
	// number.
	windowOps = 10_000

	// porcupineTimeout is ample time for one search. Exceeding it fails the test.
	porcupineTimeout = time.Minute
)

// orderedOp is a request with its position in the order of all requests. A change is placed at the revision that it
// created. A read is placed at the revision in its response header, after that revision's change.
type orderedOp struct {
	*Op
	rev     int64
	change  bool
	prevRev int64 // for a change, the previous revision
}

// storeState is porcupine's state: the whole store at a revision. It is immutable, so that the search can backtrack.
type storeState struct {
	rev    int64
	reads  int          // number of reads checked so far at this revision
	items  []ItemHandle // sorted by key
	parent *storeState  // the state at the previous revision
}

func (s *storeState) scan(key, end string) []ItemHandle {
	i := sort.Search(len(s.items), func(i int) bool { return s.items[i].Value().Key >= key })
	items := []ItemHandle{}
	for ; i < len(s.items) && keystate.Covers(key, end, s.items[i].Value().Key); i++ {
		items = append(items, s.items[i])
	}
	return items
}

func (s *storeState) attached(lease int64) []ItemHandle {
	return slices.DeleteFunc(slices.Clone(s.items), func(h ItemHandle) bool { return h.Value().Lease != lease })
}

// order sorts the requests by the revision at which they were executed. It omits serializable reads, and unanswered
// requests that had no effect.
func order(ops []*Op) []orderedOp {
	var all []orderedOp
	changes := []int64{FirstRevision - 1}
	for _, o := range ops {
		ordered := orderedOp{Op: o, change: true}
		switch {
		case o.ProvesChange():
			ordered.rev = o.Rev
		case o.createdRev != 0: // a request of unknown outcome, or a revocation
			ordered.rev = o.createdRev
		case o.Outcome == Answered && !o.Serializable && o.Grant == 0 && o.Revoke == 0:
			ordered.rev = o.Rev
			ordered.change = false
		default:
			continue
		}
		if ordered.change {
			changes = append(changes, ordered.rev)
		}
		all = append(all, ordered)
	}
	slices.Sort(changes)
	upTo := func(rev int64) int64 { // the last change at or before rev
		i := sort.Search(len(changes), func(i int) bool { return changes[i] > rev })
		return changes[max(i-1, 0)]
	}
	for i := range all {
		if ordered := &all[i]; ordered.change {
			ordered.prevRev = upTo(ordered.rev - 1)
		} else {
			ordered.rev = upTo(ordered.rev)
		}
	}
	slices.SortStableFunc(all, func(a, b orderedOp) int { return cmp.Compare(a.rev, b.rev) })
	return all
}

// linearize uses porcupine to search for an order of all requests that agrees with real time and with the model. The
// whole store is treated as one object.
//
// Only the judge can tell at which revision an unanswered request took effect, so the search takes that from j.
func linearize(v *verdict, j *judge, window int) (windows int) {
	begin := int64(FirstRevision - 1)
	// Search one window of revisions at a time. Each window starts from the final state of the previous window.
	for all := order(j.opsAndExpiries()); ; {
		n := min(window, len(all))
		for n < len(all) && all[n].rev == all[n-1].rev {
			n++
		}
		end := begin
		for _, o := range all[:n] {
			end = max(end, o.rev)
		}
		last := modelView{j.model, end}
		if n == len(all) {
			last.rev = max(end, j.Final.Last())
		}
		windows++
		switch porcupine.CheckOperationsTimeout(storeModel(all[:n], modelView{j.model, begin}), operations(all[:n], end, last), porcupineTimeout) {
		case porcupine.Ok:
		case porcupine.Illegal:
			v.Violation("porcupine finds no order of revisions %d to %d (%d requests)", begin, end, n)
		default:
			v.Violation("porcupine timed out after %v on revisions %d to %d (%d requests)", porcupineTimeout, begin, end, n)
		}
		if all = all[n:]; len(all) == 0 {
			return windows
		}
		begin = end
	}
}

// operations converts requests to porcupine's form, and appends a read of the final state.
func operations(all []orderedOp, end int64, last modelView) []porcupine.Operation {
	ops := make([]porcupine.Operation, 0, len(all)+1)
	for i := range all {
		o := &all[i]
		ret := int64(o.ReturnedAt)
		if o.Outcome == Unknown {
			ret = math.MaxInt64
		}
		ops = append(ops, porcupine.Operation{Input: o, Call: int64(o.SentAt), Return: ret})
	}
	readAll := &orderedOp{rev: end, Op: &Op{
		Request: Request{Then: []Step{{Verb: Get, Key: everything, End: everything}}},
		Answer:  Answer{Succeeded: true, Parts: []StepResult{getResponse(last.scan(everything, everything), 0)}},
		Outcome: Answered,
	}}
	return append(ops, porcupine.Operation{Input: readAll, Call: math.MaxInt64 - 1, Return: math.MaxInt64})
}

// storeModel returns porcupine's model of the store, starting from the given state.
func storeModel(all []orderedOp, initial modelView) porcupine.Model {
	// Count the reads at each revision. Step uses the counts to prune the search: it accepts a change only after
	// it has accepted every read at the previous revision. The pruning loses no valid order, because such a read
	// would fail if it came after the change.
	reads := map[int64]int{}
	for _, o := range all {
		if !o.change {
			reads[o.rev]++
		}
	}
	return porcupine.Model{
		Init: func() any {
			return &storeState{rev: initial.rev, items: initial.scan(everything, everything)}
		},
		// To shorten porcupine's search, accept requests only in the order of their revisions.
		Step: func(state, input, _ any) (bool, any) {
			s := state.(*storeState)
			o := input.(*orderedOp)
			if o.change {
				if o.prevRev != s.rev || s.reads != reads[s.rev] {
					return false, nil
				}
				return s.change(o)
			}
			return s.read(o)
		},
		Equal: func(a, b any) bool {
			s := a.(*storeState)
			other := b.(*storeState)
			return s.rev == other.rev && s.reads == other.reads && slices.Equal(s.items, other.items)
		},
		Hash: func(state any) uint64 {
			s := state.(*storeState)
			return uint64(s.rev)*1_000_003 + uint64(s.reads)
		},
		DescribeOperation: func(input, _ any) string { return input.(*orderedOp).String() },
		DescribeState:     func(state any) string { return fmt.Sprint(state.(*storeState).rev) },
	}
}

// change applies a request that created a revision.
func (s *storeState) change(o *orderedOp) (bool, any) {
	x := execute(s, &o.Request, o.rev)
	if len(x.events) == 0 || !o.agrees(x) {
		return false, nil
	}
	next := &storeState{rev: o.rev, items: s.items, parent: s}
	for _, e := range x.events {
		next.items = withEvent(next.items, e)
	}
	return true, next
}

// read checks a request that changed nothing.
func (s *storeState) read(o *orderedOp) (bool, any) {
	if o.rev != s.rev {
		return false, nil
	}
	at := s
	if old := o.Then[0].Rev; old != 0 {
		for at != nil && at.rev > old {
			at = at.parent
		}
	}
	// Skip the comparison if the read asks for a revision older than all available states. checkHistory checks such
	// reads.
	if at != nil && !o.agrees(execute(at, &o.Request, 0)) {
		return false, nil
	}
	next := *s
	next.reads++
	return true, &next
}

// agrees reports whether a request's response, if it has one, matches an execution.
func (o *orderedOp) agrees(x execution) bool {
	if o.Outcome != Answered || o.Revoke != 0 {
		return true
	}
	return o.Succeeded == x.succeeded && slices.EqualFunc(o.Parts, x.parts, StepResult.equal)
}
