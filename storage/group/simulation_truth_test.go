package group_test

import (
	"bytes"
	"fmt"
	"slices"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/sim"
)

// truth holds the groups' committed changes, each as reported by the first replica that applied it. The other
// replicas are checked against this record. The rules are:
//
//   - All replicas of a group apply the same entries once, in the same order, with the same revisions.
//   - A member reports a revision to clients or peers only after some replica has reached that revision.
//   - Once a revision has been reported, all later changes get higher revisions.
//   - No gap below a closed revision is filled later.
type truth struct {
	groups []groupTruth
	// byRevision holds the changes of each revision.
	byRevision map[int64]*revision
	// revisions lists the keys of byRevision in order.
	revisions []int64
	// maxVisible is the greatest revision that any client has seen.
	maxVisible int64
	// closed is the highest closed revision that any member has reported.
	closed int64
	// abandoned holds the log entries that --force-new-cluster would have discarded. They must never commit.
	abandoned map[logPosition]bool
}

// groupTruth holds one group's committed changes.
type groupTruth struct {
	// revisions holds the revisions of the group's changes, in log order.
	revisions []int64
	// appliedAt maps a log index to the mvcc.Applied value that a replica reported at that index. Some indexes are
	// missing.
	appliedAt map[uint64]mvcc.Applied
	// closed is the revision up to which some member has claimed to have all of this group's changes.
	closed    int64
	elections elections
}

// revision holds the changes of one revision.
type revision struct {
	main int64
	// groups holds the changes that the revision made in each group.
	groups []groupEvents
	// appliedToModel is set once the revision is applied to the model.
	appliedToModel bool
}

// groupEvents holds the changes that one revision made in one group.
type groupEvents struct {
	group  int
	events []*mvccpb.Event
	subs   []uint32
}

func newTruth(groups int, founders []uint64) truth {
	t := truth{byRevision: map[int64]*revision{}, maxVisible: mvcc.FirstRevision, closed: mvcc.FirstRevision, abandoned: map[logPosition]bool{}}
	for range groups {
		t.groups = append(t.groups, groupTruth{appliedAt: map[uint64]mvcc.Applied{}, elections: newElections(founders)})
	}
	return t
}

// last returns the greatest revision that any replica has applied.
func (t *truth) last() int64 {
	if len(t.revisions) == 0 {
		return mvcc.FirstRevision
	}
	return t.revisions[len(t.revisions)-1]
}

// countUpTo returns how many of a group's revisions are not greater than rev.
func (g *groupTruth) countUpTo(rev int64) int {
	n, found := slices.BinarySearch(g.revisions, rev)
	if found {
		n++
	}
	return n
}

// recordChanges records the latest changes on a replica of group g. count is the number of revisions that the replica
// had before, and the result is the number that it has now.
func (t *truth) recordChanges(g, count int, applied mvcc.Applied, out *mvcc.Outcome) int {
	gt := &t.groups[g]
	for i := 0; i < len(out.Events); count++ {
		main := out.Events[i].Kv.ModRevision
		n := i + 1
		for n < len(out.Events) && out.Events[n].Kv.ModRevision == main {
			n++
		}
		p := groupEvents{g, out.Events[i:n:n], out.Subs[i:n:n]}
		i = n
		if count < len(gt.revisions) {
			if gt.revisions[count] != main {
				violated("group %d: revision %d where another replica has %d", g, main, gt.revisions[count])
			}
			t.byRevision[main].checkSame(p)
			continue
		}
		t.add(g, main, p)
	}
	t.recordApplied(g, applied)
	if want := gt.revisionAt(count); applied.Revision != want {
		violated("group %d: entry %d ends at revision %d, which should be %d", g, applied.Index, applied.Revision, want)
	}
	return count
}

func (g *groupTruth) revisionAt(count int) int64 {
	if count == 0 {
		return mvcc.FirstRevision
	}
	return g.revisions[count-1]
}

// recordApplied records a replica's applied state in group g. It checks that every other replica had the same state at
// the same log index.
func (t *truth) recordApplied(g int, applied mvcc.Applied) {
	appliedAt := t.groups[g].appliedAt
	if before, ok := appliedAt[applied.Index]; ok && before != applied {
		violated("group %d: replicas differ after entry %d: %+v and %+v", g, applied.Index, applied, before)
	}
	appliedAt[applied.Index] = applied
}

// add records a revision that is applied for the first time.
func (t *truth) add(g int, main int64, p groupEvents) {
	gt := &t.groups[g]
	if last := gt.revisionAt(len(gt.revisions)); main <= last {
		violated("group %d: revision %d follows %d", g, main, last)
	}
	if closed := max(t.closed, gt.closed); main <= closed {
		violated("group %d: revision %d was applied after %d was declared closed", g, main, closed)
	}
	gt.revisions = append(gt.revisions, main)
	r := t.byRevision[main]
	if r == nil {
		r = &revision{main: main}
		t.byRevision[main] = r
		i, _ := slices.BinarySearch(t.revisions, main)
		t.revisions = slices.Insert(t.revisions, i, main)
	}
	if r.appliedToModel {
		violated("group %d: a share of revision %d has come late", g, main)
	}
	r.groups = append(r.groups, p)
}

// recordVisible records that a revision has become visible. Some replica must have applied the revision already.
func (t *truth) recordVisible(rev int64, what string) {
	if rev > t.last() {
		violated("%s shows revision %d, but the greatest applied revision is %d", what, rev, t.last())
	}
	t.maxVisible = max(t.maxVisible, rev)
}

// events returns the changes of a revision in their order.
func (r *revision) events() []*mvccpb.Event {
	if len(r.groups) == 1 {
		return r.groups[0].events
	}
	type placed struct {
		e   *mvccpb.Event
		sub uint32
	}
	var all []placed
	for _, p := range r.groups {
		for i, e := range p.events {
			all = append(all, placed{e, p.subs[i]})
		}
	}
	slices.SortFunc(all, func(a, b placed) int { return int(a.sub) - int(b.sub) })
	events := make([]*mvccpb.Event, len(all))
	for i, p := range all {
		if int(p.sub) != i {
			violated("revision %d has change %d in place %d", r.main, p.sub, i)
		}
		events[i] = p.e
	}
	return events
}

// checkSame checks that another replica's events equal the events recorded for this revision and group.
func (r *revision) checkSame(p groupEvents) {
	for _, q := range r.groups {
		if q.group == p.group {
			if !slices.Equal(p.subs, q.subs) || !slices.EqualFunc(p.events, q.events, sameEvent) {
				violated("revision %d of group %d differs between two replicas:\n%s\nand\n%s", r.main, p.group,
					sim.FormatEvents(p.events, false), sim.FormatEvents(q.events, false))
			}
			return
		}
	}
	violated("revision %d has no share of group %d", r.main, p.group)
}

func sameEvent(a, b *mvccpb.Event) bool {
	return a.Type == b.Type && bytes.Equal(a.Kv.Key, b.Kv.Key) && bytes.Equal(a.Kv.Value, b.Kv.Value) &&
		a.Kv.CreateRevision == b.Kv.CreateRevision && a.Kv.ModRevision == b.Kv.ModRevision &&
		a.Kv.Version == b.Kv.Version && a.Kv.Lease == b.Kv.Lease
}

// between returns all changes with a revision in (from, to].
func (t *truth) between(from, to int64) []*mvccpb.Event {
	i, found := slices.BinarySearch(t.revisions, from)
	if found {
		i++
	}
	var events []*mvccpb.Event
	for ; i < len(t.revisions) && t.revisions[i] <= to; i++ {
		events = append(events, t.byRevision[t.revisions[i]].events()...)
	}
	return events
}

// count returns the number of revisions in (from, to].
func (t *truth) count(from, to int64) int {
	after := func(rev int64) int {
		i, found := slices.BinarySearch(t.revisions, rev)
		if found {
			i++
		}
		return i
	}
	return after(to) - after(from)
}

// violation describes a failed check.
type violation string

// violated aborts the simulation with a panic that describes the failed check.
func violated(format string, args ...any) { panic(violation(fmt.Sprintf(format, args...))) }

// must reports a violation if err is not nil.
func must(err error) {
	if err != nil {
		violated("unexpected error: %v", err)
	}
}
