package group_test

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/revline"
	"github.com/pebbledash/pebbledash/storage/sequencer"
)

// This file imitates the path of a request through storage/member. Wherever the real code blocks, this code
// suspends a task instead. This lets the simulation decide how soon the task resumes after its wait is over.

// task stands in for a goroutine of a member. It continues when its condition holds.
type task struct {
	member      *member
	incarnation int
	// ready reports whether the task may continue. It is nil once the task is finished.
	ready func() bool
	// next is the task's continuation. It is nil once the task is finished.
	next func()
	// timedOut is set if a serializable read gave up waiting for the member to catch up. The read may then return an
	// older revision than earlier answers did.
	timedOut bool
}

func (m *member) newTask() *task {
	t := &task{member: m, incarnation: m.incarnation}
	m.c.tasks = append(m.c.tasks, t)
	return t
}

// wait suspends the task until ready() returns true. The task then continues with next().
func (t *task) wait(ready func() bool, next func()) {
	t.ready = ready
	t.next = next
}

// isDone reports whether the task is finished or its member has stopped.
func (t *task) isDone() bool {
	return t.next == nil || !t.member.up || t.member.incarnation != t.incarnation
}

func (t *task) run() {
	next := t.next
	t.ready = nil
	t.next = nil
	next()
}

// do is the simulation's counterpart of member.Member.Do.
func (m *member) do(ctx context.Context, t *task, op evaluate.Op, done func(evaluate.Result, error)) {
	var res evaluate.Result
	m.retryAtSequencer(t, func(tried func(error)) {
		set := func(r evaluate.Result, err error) {
			res = r
			tried(err)
		}
		if m.isSequencer {
			m.doAtSequencer(ctx, t, op, set)
		} else {
			m.forward(ctx, t, op, set)
		}
	}, func(err error) { done(res, err) })
}

// retryAtSequencer repeats an attempt for as long as it fails with group.ErrNotSequencer.
func (m *member) retryAtSequencer(t *task, try func(tried func(error)), done func(error)) {
	try(func(err error) {
		if !errors.Is(err, group.ErrNotSequencer) {
			done(err)
			return
		}
		changeCount := m.changeCount
		ticks := m.ticks
		t.wait(func() bool { return m.changeCount != changeCount || m.ticks != ticks }, func() { m.retryAtSequencer(t, try, done) })
	})
}

func (m *member) doAtSequencer(ctx context.Context, t *task, op evaluate.Op, done func(evaluate.Result, error)) {
	m.tryAtSequencer(ctx, t, op, func(res evaluate.Result, err error) {
		uncounted, ok := errors.AsType[*evaluate.UncountedError](err)
		if !ok {
			done(res, err)
			return
		}
		m.c.tally.Recounted++
		counts, err := uncounted.Count(context.WithoutCancel(ctx))
		must(err)
		t.wait(always, func() { m.doAtSequencer(counts.With(ctx), t, op, done) })
	})
}

func (m *member) tryAtSequencer(ctx context.Context, t *task, op evaluate.Op, done func(evaluate.Result, error)) {
	tried := func(res evaluate.Result, err error) {
		if rev := compactRevisionOf(op); rev > 0 && err == nil {
			m.waitCompacted(t, rev, func() { done(res, nil) })
			return
		}
		done(res, err)
	}
	g, ok := m.needs(op).Only()
	if !ok {
		m.doMultiGroup(ctx, t, op, tried)
		return
	}
	p := m.groups[g-mvcc.CoreGroup].Propose(ctx, op)
	t.wait(p.Answered, func() {
		res, err := p.Outcome()
		if errors.Is(err, evaluate.ErrMultiGroup) {
			m.doMultiGroup(ctx, t, op, tried)
			return
		}
		tried(*res, err)
	})
}

// doMultiGroup passes op to Sequencer.Do. Do blocks, so it runs on a new goroutine.
func (m *member) doMultiGroup(ctx context.Context, t *task, op evaluate.Op, done func(evaluate.Result, error)) {
	var res evaluate.Result
	var err error
	var finished atomic.Bool
	go func() {
		res, err = m.sequencer.Do(ctx, op, evaluate.TableVersion{})
		finished.Store(true)
	}()
	m.c.waitIdle()
	t.wait(finished.Load, func() { done(res, err) })
}

// forward sends the request to the sequencer and waits until the result can be read at this member.
func (m *member) forward(ctx context.Context, t *task, op evaluate.Op, done func(evaluate.Result, error)) {
	m.call(t, &remoteCall{ctx: ctx, op: op}, func(k *remoteCall) {
		if k.err != nil {
			done(evaluate.Result{}, k.err)
			return
		}
		res := k.reply.res
		m.line.ObserveRevision(res.Revision)
		t.wait(func() bool { return m.line.Closed() >= res.Revision }, func() {
			if compactRevisionOf(op) == 0 {
				done(res, nil)
				return
			}
			m.linearizableRevision(t, 0, func(_ int64, err error) { done(res, err) })
		})
	})
}

// read mirrors member.Member.Read.
func (m *member) read(t *task, op evaluate.Op, serializable bool, done func(evaluate.Result, error)) {
	compacted := m.space.Compacted()
	m.readRevision(t, m.needs(op), serializable, func(head int64, err error) {
		if err != nil {
			done(evaluate.Result{}, err)
			return
		}
		look := func() {
			m.c.truth.recordVisible(head, "a read")
			res, err := m.readAt(op, head)
			if !errors.Is(err, mvcc.ErrCompacted) || (compacted <= head && m.space.Compacted() == compacted) {
				done(res, err)
				return
			}
			m.read(t, op, serializable, done)
		}
		if m.c.rng.IntN(2) == 0 {
			look()
			return
		}
		t.wait(always, look)
	})
}

func always() bool { return true }

func (m *member) readAt(op evaluate.Op, head int64) (evaluate.Result, error) {
	if txn, ok := op.(*evaluate.Txn); ok {
		return evaluate.ReadTxn(context.Background(), m.space, head, txn)
	}
	return evaluate.Read(context.Background(), m.space, head, op.(*evaluate.Range))
}

func (m *member) readRevision(t *task, groups mvcc.GroupSet, serializable bool, done func(int64, error)) {
	if m.isSequencer && (serializable || m.core().IsSoleVoter()) {
		if rev := m.line.Current(); m.line.IsSettled(groups, rev) {
			done(rev, nil)
			return
		}
	}
	if serializable {
		m.serializableRevision(t, groups, done)
		return
	}
	m.linearizableRevision(t, groups, done)
}

// serializableRevision chooses the revision for a serializable read. It imitates serializableRevision in
// storage/member.
func (m *member) serializableRevision(t *task, groups mvcc.GroupSet, done func(int64, error)) {
	closed := func() {
		// A former sequencer may read above the closed revision. It knows which writes it evaluated during its epoch,
		// so it can tell whether the groups have applied all writes up to rev.
		if rev := m.line.Current(); rev > m.line.Closed() && rev >= m.space.Compacted() &&
			m.line.HasAppliedOwnChanges(groups, rev) {
			m.c.tally.ReadsOfOwn++
			done(rev, nil)
			return
		}
		m.closedRevision(t, done)
	}
	if !m.isSequencer {
		closed()
		return
	}
	rev := m.line.Current()
	var err error
	t.wait(func() bool {
		err = m.line.WaitSettled(canceledCtx, groups, rev)
		return err == nil || errors.Is(err, revline.ErrEpochEnded)
	}, func() {
		if err == nil {
			done(rev, nil)
			return
		}
		closed()
	})
}

func (m *member) closedRevision(t *task, done func(int64, error)) {
	t.wait(func() bool { return m.ready }, func() {
		exposed := m.line.Current()
		until := m.ticks + m.c.electionTicks
		t.wait(func() bool { return m.line.Closed() >= exposed || m.ticks >= until }, func() {
			t.timedOut = m.line.Closed() < exposed
			compacted := m.space.Compacted()
			t.wait(func() bool { return m.line.Closed() >= compacted }, func() { done(m.line.Closed(), nil) })
		})
	})
}

func (m *member) linearizableRevision(t *task, groups mvcc.GroupSet, done func(int64, error)) {
	var p revline.Point
	m.retryAtSequencer(t, func(tried func(error)) {
		m.awaitReadPoint(t, groups, func(q revline.Point, err error) {
			p = q
			tried(err)
		})
	}, func(err error) {
		if err != nil {
			done(0, err)
			return
		}
		m.line.ObserveRevision(p.Revision)
		isNew := p.Compacted > m.space.Compacted()
		if isNew {
			groups = groups.With(mvcc.CoreGroup) // Core decides compactions.
		}
		t.wait(func() bool { return m.hasPoint(groups, p) }, func() {
			if !isNew {
				done(p.Revision, nil)
				return
			}
			m.waitCompacted(t, p.Compacted, func() { done(p.Revision, nil) })
		})
	})
}

// canceledCtx is a canceled context. It makes a blocking call return at once.
var canceledCtx = func() context.Context {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	return ctx
}()

func (m *member) hasPoint(groups mvcc.GroupSet, p revline.Point) bool {
	return m.line.WaitPoint(canceledCtx, groups, p) == nil
}

// readPointQueue holds the linearizable reads that are waiting to get their revision from the sequencer. All waiting
// reads share one request.
type readPointQueue struct {
	waiting []*pointWait
	asking  bool
}

type pointWait struct {
	groups   mvcc.GroupSet
	finished bool
	point    revline.Point
	err      error
}

func (m *member) awaitReadPoint(t *task, groups mvcc.GroupSet, done func(revline.Point, error)) {
	if m.isSequencer {
		m.readPointAtSequencer(t, sequencer.Follower{}, groups, done)
		return
	}
	w := &pointWait{groups: groups}
	m.pointQueue.waiting = append(m.pointQueue.waiting, w)
	if !m.pointQueue.asking {
		m.pointQueue.asking = true
		asker := m.newTask()
		asker.wait(always, func() { m.askPoints(asker) })
	}
	t.wait(func() bool { return w.finished }, func() { done(w.point, w.err) })
}

// askPoints asks the sequencer at which revision to serve the waiting reads. It repeats this until no read is waiting.
func (m *member) askPoints(t *task) {
	waiting := m.pointQueue.waiting
	m.pointQueue.waiting = nil
	m.pointQueue.asking = len(waiting) > 0
	if len(waiting) == 0 {
		return
	}
	var groups mvcc.GroupSet
	for _, w := range waiting {
		groups |= w.groups
	}
	m.call(t, &remoteCall{ctx: context.Background(), groups: groups}, func(k *remoteCall) {
		err := k.err
		if errors.Is(err, group.ErrLeaderChanged) {
			err = group.ErrNotSequencer // The request had no effect, so it may be retried.
		}
		for _, w := range waiting {
			w.finished = true
			w.err = err
			if err == nil {
				w.point = k.reply.point
			}
		}
		t.wait(always, func() { m.askPoints(t) })
	})
}

// readPointAtSequencer computes the revision at which to serve a read.
func (m *member) readPointAtSequencer(t *task, f sequencer.Follower, groups mvcc.GroupSet, done func(revline.Point, error)) {
	w := &pointWait{}
	compacted := m.space.Compacted()
	m.sequencer.ReadPointFor(f, groups, func(p revline.Point, err error) {
		p.Compacted = compacted
		w.finished = true
		w.point = p
		w.err = err
		if err == nil {
			m.uncheckedExposed = append(m.uncheckedExposed, p.Revision)
		}
	})
	t.wait(func() bool { return w.finished }, func() { done(w.point, w.err) })
}

// leaderColocator holds the state of the loop that moves the leadership of all groups to core's leader.
type leaderColocator struct {
	ticksSinceRequest []int
	ledCore           bool
	stalledTicks      int
}

// tick advances all timers of a member.
func (m *member) tick() {
	m.ticks++
	for i, mg := range m.groups {
		if m.pause.loops[i] <= m.c.now {
			runBusy(&m.busy[i].loop, mg.Tick)
		}
	}
	for i := range m.colocator.ticksSinceRequest {
		m.colocator.ticksSinceRequest[i]++
	}
	if m.c.faults.colocateLeaders {
		m.colocateLeaders()
	}
	m.stopIfRemoved()
	m.sendPromise()
	m.checkSequencer()
	m.reconcileWithCore()
	if m.campaignTicks > 0 {
		m.campaignTicks--
		if l := m.core().Status().Leader; l != 0 && l != m.lostMember {
			m.campaignTicks = 0
		} else if m.campaignTicks < m.c.electionTicks/2 {
			m.core().ReportMemberDown(m.lostMember, true)
		}
	}
}

func (m *member) colocateLeaders() {
	leads := m.core().Status().Leader == m.id
	if leads && !m.colocator.ledCore {
		for i := range m.colocator.ticksSinceRequest {
			m.colocator.ticksSinceRequest[i] = m.c.electionTicks
		}
	}
	m.colocator.ledCore = leads
	for i := 1; leads && i < len(m.groups); i++ {
		switch s := m.groups[i].Status(); {
		case s.Leader == m.id:
		case s.Leader == 0:
			m.colocator.ticksSinceRequest[i] = 0
			m.groups[i].RequestLeadership(false)
		case !m.connected[s.Leader]:
			m.colocator.ticksSinceRequest[i] = 0
			m.groups[i].ReportMemberDown(s.Leader, true)
		case m.colocator.ticksSinceRequest[i] < m.c.electionTicks/2:
		default:
			m.colocator.ticksSinceRequest[i] = 0
			m.groups[i].RequestLeadership(false)
		}
	}
}

func (m *member) checkSequencer() {
	inAll := !slices.ContainsFunc(m.groups, func(mg *group.ManualGroup) bool { return !mg.Replicas().Has(m.id) })
	if m.core().Status().Leader != m.id || (m.isSequencer && inAll) {
		m.colocator.stalledTicks = 0
		return
	}
	if m.colocator.stalledTicks++; m.colocator.stalledTicks < 3*m.c.electionTicks {
		return
	}
	m.colocator.stalledTicks = 0
	if to := m.otherVoter(); to != 0 {
		m.core().TransferLeadership(to)
	}
}

// otherVoter returns the ID of a voter other than m, or 0 if there is none.
func (m *member) otherVoter() uint64 {
	others := m.core().Replicas().Without(m.id).Voters
	if len(others) == 0 {
		return 0
	}
	return others[m.c.rng.IntN(len(others))]
}

// onMemberDown is called when another member's process is gone.
func (m *member) onMemberDown(id uint64) {
	m.connected[id] = false
	led := m.core().Status().Leader == id
	for _, mg := range m.groups {
		mg.ReportMemberDown(id, false)
	}
	voters := m.core().Replicas().Voters
	if !led || !slices.Contains(voters, m.id) {
		return
	}
	rank := 0
	for _, v := range voters {
		if v < m.id && v != id && m.connected[v] {
			rank++
		}
	}
	m.campaignTicks = m.c.electionTicks/2 + rank
	m.lostMember = id
}
