package crash_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"

	"github.com/pebbledash/pebbledash/pkg/testing/etcdclient"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// spares is the number of members by which a cluster grows and shrinks.
const spares = 2

// A scenario is a series of membership changes, and the moment at which all members are killed.
type scenario struct {
	name  string
	steps func(*round) []step
	// killAt, if set, makes the kill follow the last step of this kind. The other steps come after the restart. Without
	// killAt, the kill comes when all members know of the last change.
	killAt stepKind
	// interrupts is set if the kill does not wait for the answer to that step.
	interrupts bool
	// minMembers is the smallest initial size that the scenario supports.
	minMembers int
}

// scenarios are taken in turn. The default rounds take the first four.
var scenarios = []scenario{
	{name: "after growth", steps: (*round).growth, minMembers: 1},
	{name: "right after a removal", steps: (*round).shrinkage, killAt: remove, minMembers: 3},
	{name: "right after a promotion", steps: (*round).growthByLearner, killAt: promote, minMembers: 3},
	{name: "after a majority was replaced", steps: (*round).replacement, minMembers: 3},
	{name: "right after an addition", steps: (*round).growth, killAt: add, minMembers: 3},
	{name: "after removals", steps: (*round).shrinkage, minMembers: 1},
	{name: "during a promotion", steps: (*round).growthByLearner, killAt: promote, interrupts: true, minMembers: 3},
	{name: "right after a new voter has started", steps: (*round).growthByVoter, killAt: start, minMembers: 3},
	{name: "during an addition", steps: (*round).growthByVoter, killAt: add, interrupts: true, minMembers: 3},
}

// A stepKind is the action of a step on its member.
type stepKind string

const (
	add     stepKind = "add"
	start   stepKind = "start"
	promote stepKind = "promote"
	remove  stepKind = "remove"
	destroy stepKind = "destroy" // kills the member, and deletes its data
	lead    stepKind = "lead"    // tries to make the member the leader
	write   stepKind = "write"   // makes a few writes; the step has no member
)

// A step is a part of a scenario.
type step struct {
	kind   stepKind
	member *server.Server
	// learner is set if the member is added as a learner.
	learner bool
}

// growth returns steps that bring the cluster to its full size. If it has that size, the oldest members leave first.
func (r *round) growth() []step          { return r.growthEndingWith(r.random.IntN(2) == 0) }
func (r *round) growthByLearner() []step { return r.growthEndingWith(true) }
func (r *round) growthByVoter() []step   { return r.growthEndingWith(false) }

func (r *round) growthEndingWith(learner bool) []step {
	var steps []step
	if r.random.IntN(4) > 0 {
		// The other old members can then be killed early. And as they send no snapshot, their states on disk stay old.
		steps = append(steps, step{kind: lead, member: r.server})
	}
	if len(r.voters) > r.initialSize {
		steps = append(steps, leaving(r.voters[1:1+spares])...)
	}
	for range spares - 1 {
		steps = append(steps, joining(r.newMember(), r.random.IntN(2) == 0)...)
	}
	return append(steps, joining(r.newMember(), learner)...)
}

// shrinkage returns steps that remove the oldest members. If the cluster has its initial size, it grows first.
func (r *round) shrinkage() []step {
	var steps []step
	others := slices.Clone(r.voters[1:])
	if len(r.voters) == r.initialSize {
		for range spares {
			m := r.newMember()
			others = append(others, m)
			steps = append(steps, joining(m, true)...)
		}
	}
	if r.random.IntN(2) == 0 {
		// Avoid an election. It makes the members save their commit index, which they must do without this help.
		steps = append(steps, step{kind: lead, member: r.server})
	}
	return append(steps, leaving(others[:spares])...)
}

// replacement returns steps that destroy and replace a majority of the members, one at a time.
//
// The survivors must restart from an outdated state on disk, and a leader brings that state up to date when it sends a
// snapshot. So the last victim leads until it is destroyed, and then the newest member.
func (r *round) replacement() []step {
	victims := r.voters[1:][:len(r.voters)/2+1]
	last := victims[len(victims)-1]
	steps := []step{{kind: lead, member: last}}
	var newest *server.Server
	for _, m := range victims {
		steps = append(steps, step{kind: destroy, member: m}, step{kind: write})
		if m == last {
			steps = append(steps, step{kind: lead, member: newest})
		}
		newest = r.newMember()
		steps = append(steps, step{kind: remove, member: m})
		steps = append(steps, joining(newest, true)...)
	}
	return steps
}

func joining(m *server.Server, learner bool) []step {
	steps := []step{{kind: add, member: m, learner: learner}, {kind: start, member: m}}
	if learner {
		steps = append(steps, step{kind: promote, member: m})
	}
	return steps
}

func leaving(members server.Cluster) []step {
	var steps []step
	for _, m := range members {
		steps = append(steps, step{kind: remove, member: m}, step{kind: destroy, member: m})
	}
	return steps
}

// perform runs steps in order.
func (r *round) perform(ctx context.Context, steps ...step) error {
	for _, st := range steps {
		if st.kind == write {
			if err := r.writeSlowly(ctx); err != nil {
				return err
			}
			continue
		}
		r.t.Logf("%s %s", st.kind, st.member.Name())
		if err := r.performOnMember(ctx, st); err != nil {
			return fmt.Errorf("%s %s: %w", st.kind, st.member.Name(), err)
		}
	}
	return nil
}

func (r *round) performOnMember(ctx context.Context, st step) error {
	m := st.member
	if (st.kind == remove || st.kind == destroy) && slices.Contains(r.members, m) {
		if err := r.noteIfLeader(ctx, m); err != nil {
			return err
		}
		r.members = r.members.Without(m)
	}
	switch st.kind {
	case lead:
		r.tryMakeLeader(ctx, m)
		return nil
	case destroy:
		return errors.Join(m.Kill(), os.RemoveAll(m.DataDir()))
	case start:
		_, initial, err := r.admin(r.members).Find(ctx, m.Name(), m.PeerURL())
		if err != nil {
			return err
		}
		m.Config().InitialCluster = initial
		m.AddArgs("--initial-cluster-state=existing")
		r.members = append(r.members, m)
		return m.Restart(ctx)
	default:
		if err := r.noteAppliedIndex(ctx); err != nil {
			return err
		}
		if err := st.send(ctx, r.admin(r.members.Without(m))); err != nil {
			return err
		}
		r.acknowledge(st)
		return nil
	}
}

// send asks for an addition, a promotion or a removal. An addition or a promotion may be repeated.
func (st step) send(ctx context.Context, admin etcdclient.Admin) error {
	switch st.kind {
	case add:
		return admin.Add(ctx, st.member.PeerURL(), st.learner)
	case remove:
		return admin.Remove(ctx, st.member.PeerURL())
	default:
		id, _, err := admin.Find(ctx, st.member.Name(), st.member.PeerURL())
		if err != nil {
			return err
		}
		return admin.Promote(ctx, id)
	}
}

// votersAfter returns the voters after an addition, a promotion or a removal.
func (st step) votersAfter(voters server.Cluster) server.Cluster {
	voters = voters.Without(st.member)
	if st.kind == remove || st.learner {
		return voters
	}
	return append(voters, st.member)
}

// acknowledge records that an addition, a promotion or a removal has been answered.
func (r *round) acknowledge(st step) {
	if !st.learner {
		r.otherVoters = r.voters
		r.voters = st.votersAfter(r.voters)
	}
	// Once Pebbledash has acknowledged growth, any majority of the new voters must do.
	if st.kind != remove && target.Target == server.Pebbledash {
		r.otherVoters = r.voters
	}
}

// noteIfLeader tells the ledger if one of the members that are about to go is the leader.
func (r *round) noteIfLeader(ctx context.Context, going ...*server.Server) error {
	leader, err := r.leader(ctx)
	if slices.Contains(going, leader) {
		r.ledger.recordLeaderChange()
	}
	return err
}

// noteAppliedIndex records core's applied index before a membership change.
func (r *round) noteAppliedIndex(ctx context.Context) error {
	if !r.countsStale {
		return nil
	}
	index, err := r.metric(ctx, r.server, coreAppliedMetric)
	r.indexBeforeChange = uint64(index)
	return err
}
