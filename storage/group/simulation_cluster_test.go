package group_test

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"testing/synctest"
	"time"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/route"
	"github.com/pebbledash/pebbledash/storage/sim"
)

// maxMembers limits the total number of members that a cluster ever has.
const maxMembers = 14

// cluster simulates several members and groups. A single random source chooses every action, so a seed replays exactly.
type cluster struct {
	seed  uint64
	rng   *rand.Rand
	table *route.Table
	clock *clock.Manual
	// groups lists the group IDs, in the same order as revline.Config.Groups.
	groups   []mvcc.GroupID
	founders []uint64
	members  []*member
	net      network
	faults   faults
	requests requestGenerator
	// The following settings stay fixed for the life of the cluster.
	electionTicks int
	maxHeldBytes  int
	// pieceBytes and longBytes are usually small, so that the code for large entries runs often. An entry above
	// pieceBytes is cut into pieces. An entry above longBytes is written to the store in several batches.
	pieceBytes, longBytes int
	// maxListed is the maximum number of deleted keys that an entry lists individually. 0 means no limit.
	maxListed    int
	reconfigures bool

	// now counts the steps.
	now            int
	tasks          []*task
	calls          []*remoteCall
	enabledActions []action

	truth truth
	model *sim.Model
	// openCalls holds the unanswered calls. sent holds all calls of this schedule, by their number.
	openCalls []*call
	sent      map[int]*call
	// deposing is the member that will be deposed once it has nothing in flight.
	deposing *member
	// deposed is the most recently deposed member. It might not have noticed yet.
	deposed *member
	// delayToDeposed is set if messages to the deposed member are delayed rather than lost. They may then arrive while
	// that member is evaluating or proposing a request.
	delayToDeposed bool
	// noMultiGroup stops clients from sending multi-group requests to a deposed sequencer. Such a request would hang
	// there, and block all other requests.
	noMultiGroup bool
	// overtaken is a sequencer whose core loop is paused while another member takes over (see cluster.overtake).
	overtaken *member
	// noFaultsUntil is the step before which no further fault is injected.
	noFaultsUntil int
	// interleaving is set while actions run nested inside another action (see cluster.maybeInterleave).
	interleaving bool
	// laggard is a member that stays cut off until it needs a snapshot.
	laggard *member
	// restoring is a member that is restoring a snapshot.
	restoring *member
	// failedProbes lists the members at which a write to test availability has failed and must be retried.
	failedProbes []*member
	// watchedConfChange is the most recently proposed membership change.
	watchedConfChange watchedChange
	// answers holds the successful calls of the current simulation round.
	answers []*call
	// callByRevision maps a revision to the write that was answered with that revision.
	callByRevision map[int64]*call
	// revisionOf maps a call's number to the revision that the call created.
	revisionOf map[int]int64
	// maxAnsweredRevision is the greatest revision in any answer.
	maxAnsweredRevision int64
	// compacted is the revision of the highest acknowledged compaction.
	compacted int64
	// maxRequestedCompaction is the revision of the highest requested compaction.
	maxRequestedCompaction     int64
	leases                     map[int64]*leaseTruth
	newestLease                int64
	callCount, judgedRevisions int
	// epochs counts the epochs that have begun.
	epochs int

	tally   tally
	tracing bool
	out     io.Writer
	digest  uint64
	// failure is a violation that another goroutine has found.
	failure any
}

// tally counts events, so that the test can check that they really occurred.
type tally struct {
	Schedules, Steps, Ticks                                 int
	Answered, Refused, Unknown, Reads                       int
	Revisions, MultiGroup, Compactions, Revoked             int
	Elections, Epochs, Starts, Crashes, Stops               int
	Snapshots, Restored, ConfChanges, Dropped, Cuts, Pauses int
	// Staged counts the restarts and snapshot restores that happened while an entry's pieces were only partly applied.
	Staged int
	// RestoresCrashed counts the crashes during a snapshot restore.
	RestoresCrashed int
	// Abandoned counts the log tails that --force-new-cluster would have discarded.
	Abandoned int
	// Bulk counts the bulk deletes that members have applied.
	Bulk int
	// Recounted counts the retries after an evaluate.UncountedError.
	Recounted int
	// Outages counts the simulation rounds with a power failure during membership changes.
	Outages int
	// FirstBack counts the members that restarted ahead of the others after an outage.
	FirstBack int
	// LostForGood counts the members that never came back.
	LostForGood int
	// These count the power failures right after each step of a membership change.
	FailedProposed, FailedLogged, FailedCommitted, FailedApplied, FailedAnswered int
	// Repairs counts the members that were replaced. Twins counts those that kept running meanwhile. Harmless counts the
	// members that needed no repair after their files were harmed.
	Repairs, Twins, Harmless int
	// These count the power failures during each membership change of a repair.
	KilledAdding, KilledRemoving, KilledPromoting int
	// ReadsOfOwn counts the serializable reads that former sequencers served above their closed revision.
	ReadsOfOwn int
	// ConfNotes counts how often all groups were asked to save their commit indexes after a membership change.
	ConfNotes int
	// Overthrown counts the members that still acted as the sequencer after another member had replaced them.
	Overthrown int
	// Overtaken counts how often a sequencer learned of its successor through a fence in a non-core group.
	Overtaken int
	// LateNews counts how often a deposed leader learned of its successor while a group's loop was in the middle of an
	// iteration.
	LateNews int
	// Between counts how often the simulation interrupted a group's loop or applier to run something else.
	Between     int
	LongestHeal int
}

// faults configures how often faults occur. Each rate is given as "one in n", and 0 means never.
type faults struct {
	// tick is the rate of clock ticks, and request is the rate of client requests. Both apply at each step.
	tick, request int
	// fault is the rate at which a step injects one of the faults in faults.kinds, such as a crash.
	fault int
	// interleave sets how often the simulation interrupts a group's loop or applier to run something else.
	interleave               int
	lose, duplicate, reorder int
	// colocateLeaders makes core's leader take over the leadership of the other groups.
	colocateLeaders bool
	// kinds lists the enabled faults.
	kinds []func(*cluster)
}

// action is something that may happen next.
type action struct {
	kind actionKind
	m    *member
	i    int
	t    *task
}

type actionKind int

const (
	runsLoop actionKind = iota
	applies
	resumesApplier
	writesLog
	exports
	delivers
	deliversPromise
	resumesTask
	writesTombstones
)

func newCluster(seed uint64) *cluster {
	c := &cluster{
		seed: seed, rng: rand.New(rand.NewPCG(seed, 0)), clock: clock.NewManual(time.Unix(0, 0)), model: sim.NewModel(),
		sent: map[int]*call{}, callByRevision: map[int64]*call{}, revisionOf: map[int]int64{}, leases: map[int64]*leaseTruth{},
		maxAnsweredRevision: mvcc.FirstRevision, out: io.Discard,
	}
	var err error
	c.table, err = route.Parse(route.DefaultResourceGroups, route.DefaultEtcdPrefix)
	must(err)
	for _, g := range c.table.Groups() {
		c.groups = append(c.groups, g.ID)
	}
	c.net.c = c
	c.requests.c = c
	c.electionTicks = 4 + c.rng.IntN(5)
	c.maxHeldBytes = []int{0, 0, 3000}[c.rng.IntN(3)]
	c.reconfigures = c.rng.IntN(4) == 0
	c.pieceBytes = []int{0, 10, 40}[c.rng.IntN(3)]
	c.longBytes = []int{1 << 20, 50, 200}[c.rng.IntN(3)]
	c.maxListed = []int{0, 1, 3}[c.rng.IntN(3)]
	size := []int{1, 3, 3, 3, 3, 3, 5, 5}[c.rng.IntN(8)]
	for id := range uint64(size) {
		c.founders = append(c.founders, id+1)
	}
	c.truth = newTruth(len(c.groups), c.founders)
	for range c.founders {
		c.newMember(false).open()
	}
	return c
}

// newMember makes a member that has never run.
func (c *cluster) newMember(joined bool) *member {
	m := &member{
		c: c, id: uint64(len(c.members) + 1), joined: joined, tickWeight: 1 + c.rng.IntN(3),
		logFS: engine.NewCrashableMem(), stateFS: engine.NewCrashableMem(),
	}
	c.members = append(c.members, m)
	return m
}

// waitIdle waits until all other goroutines are idle: those of the databases, and the short-lived ones of the code
// under test.
func (c *cluster) waitIdle() {
	synctest.Wait()
	if c.failure != nil {
		panic(c.failure)
	}
}

func (c *cluster) fatal(err error) { violated("fatal error in a member: %v", err) }

func (c *cluster) panicked(op evaluate.Op, cause any, stack []byte) {
	violated("evaluation of %s panics: %v\n%s", sim.FormatOp(op), cause, stack)
}

func (c *cluster) trace(format string, args ...any) {
	if c.tracing {
		fmt.Fprintf(c.out, "%d: %s\n", c.now, fmt.Sprintf(format, args...))
	}
}

// addToDigest adds an event to the schedule's digest.
func (c *cluster) addToDigest(values ...uint64) {
	const prime = 1099511628211 // the FNV-1a prime
	for _, v := range values {
		c.digest = (c.digest ^ v) * prime
	}
}

// recordEpoch is called when a member becomes the sequencer.
func (c *cluster) recordEpoch(m *member, epoch uint64) {
	c.epochs++
	c.tally.Epochs++
	c.trace("member %d is the sequencer of epoch %d from revision %d on", m.id, epoch, m.line.Current())
}

// checkClosed is called when a member declares rev closed. The member must have applied all changes up to rev, in every
// group.
func (c *cluster) checkClosed(m *member, rev int64, what string) {
	t := &c.truth
	t.recordVisible(rev, fmt.Sprintf("member %d, %s,", m.id, what))
	for g := range t.groups {
		c.checkAppliedUpTo(m, g, rev, what)
	}
	t.closed = max(t.closed, rev)
}

// checkAppliedUpTo checks that a member has applied all changes of group g up to rev.
func (c *cluster) checkAppliedUpTo(m *member, g int, rev int64, what string) {
	t := &c.truth.groups[g]
	if n := t.countUpTo(rev); m.appliedCounts[g] < n {
		violated("member %d has closed revision %d (%s), but group %d is only at %d", m.id, rev, what, g, t.revisionAt(m.appliedCounts[g]))
	}
	t.closed = max(t.closed, rev)
}

// collectActions collects the actions that are possible now.
func (c *cluster) collectActions() {
	c.enabledActions = c.enabledActions[:0]
	for _, m := range c.members {
		if !m.up || m.pause.all > c.now {
			continue
		}
		for i, mg := range m.groups {
			if m.pause.loops[i] <= c.now && mg.HasInput() {
				c.enabledActions = append(c.enabledActions, action{kind: runsLoop, m: m, i: i})
			}
			switch w := m.waitingAppliers[i]; {
			case m.pause.appliers[i] > c.now:
			case w != nil && w.atGate.Load():
				c.enabledActions = append(c.enabledActions, action{kind: resumesApplier, m: m, i: i})
			case w == nil && mg.ApplyQueueLen() > 0:
				c.enabledActions = append(c.enabledActions, action{kind: applies, m: m, i: i})
			}
		}
		for i, s := range m.stores {
			if s.MissingTombstones() > 0 {
				c.enabledActions = append(c.enabledActions, action{kind: writesTombstones, m: m, i: i})
			}
		}
		if m.pause.disk <= c.now && m.writer.Waiting() > 0 {
			c.enabledActions = append(c.enabledActions, action{kind: writesLog, m: m})
		}
		if len(m.exports) > 0 {
			c.enabledActions = append(c.enabledActions, action{kind: exports, m: m})
		}
	}
	for _, m := range c.members {
		if m.pause.all > c.now {
			continue
		}
		for from := range c.members {
			l := &c.net.links[from+1][m.id]
			if l.heldUntil > c.now {
				continue
			}
			if len(l.queue) > 0 {
				c.enabledActions = append(c.enabledActions, action{kind: delivers, m: m, i: from + 1})
			}
			if l.promise != nil {
				c.enabledActions = append(c.enabledActions, action{kind: deliversPromise, m: m, i: from + 1})
			}
		}
	}
	c.tasks = slices.DeleteFunc(c.tasks, (*task).isDone)
	for _, t := range c.tasks {
		if t.member.pause.all <= c.now && t.member.pause.tasks <= c.now && t.ready() {
			c.enabledActions = append(c.enabledActions, action{kind: resumesTask, m: t.member, t: t})
		}
	}
}

// step performs one random action.
func (c *cluster) step() {
	c.now++
	c.tally.Steps++
	f := &c.faults
	switch {
	case f.tick > 0 && c.rng.IntN(f.tick) == 0:
		c.tick()
	case f.fault > 0 && c.rng.IntN(8) == 0 && c.findRestoring():
		c.crashRestoring()
	case c.readyToDepose():
		c.deposeNow(c.deposing)
	case f.fault > 0 && c.now >= c.noFaultsUntil && len(f.kinds) > 0 && c.rng.IntN(f.fault) == 0:
		f.kinds[c.rng.IntN(len(f.kinds))](c)
	case f.request > 0 && c.rng.IntN(f.request) == 0:
		c.request()
	default:
		c.collectActions()
		if len(c.enabledActions) == 0 {
			c.tick()
			break
		}
		c.act(c.enabledActions[c.rng.IntN(len(c.enabledActions))])
	}
	c.afterStep()
	if c.now%16 == 0 {
		c.noteAbandoned()
	}
}

func (c *cluster) act(a action) {
	c.addToDigest(uint64(a.kind), a.m.id, uint64(a.i))
	m := a.m
	if *simActions {
		c.trace("action %d of member %d, %d", a.kind, m.id, a.i)
	}
	switch a.kind {
	case runsLoop:
		runBusy(&m.busy[a.i].loop, m.groups[a.i].RunOnce)
	case applies:
		m.apply(a.i)
	case resumesApplier:
		m.waitingAppliers[a.i].open <- struct{}{}
	case writesLog:
		m.writer.Write(1 + c.rng.IntN(m.writer.Waiting()))
	case exports:
		m.sendSnapshot()
	case delivers:
		c.net.deliver(uint64(a.i), m.id)
	case deliversPromise:
		c.net.deliverPromise(uint64(a.i), m.id)
	case resumesTask:
		a.t.run()
	case writesTombstones:
		_, err := m.stores[a.i].WriteTombstones(context.Background(), 1+c.rng.IntN(3))
		must(err)
	}
}

// tick ticks a random member. Some members' clocks run faster than others.
func (c *cluster) tick() {
	c.tally.Ticks++
	n := 0
	for _, m := range c.members {
		if m.up && m.pause.all <= c.now {
			n += m.tickWeight
		}
	}
	if n == 0 {
		return
	}
	n = c.rng.IntN(n)
	for _, m := range c.members {
		if m.up && m.pause.all <= c.now {
			if n -= m.tickWeight; n < 0 {
				c.addToDigest(100, m.id)
				m.tick()
				return
			}
		}
	}
}

// maxOpen limits the number of unanswered calls at one member.
const maxOpen = 6

// request sends a random request to a member. If several members each believe that they are the sequencer,
// request usually picks one of those members.
func (c *cluster) request() {
	open := map[*member]int{}
	for _, k := range c.openCalls {
		open[k.task.member]++
	}
	var up, sequencers []*member
	for _, m := range c.members {
		if !m.up || (open[m] >= maxOpen && m != c.deposed && m != c.overtaken) || open[m] >= 4*maxOpen {
			continue
		}
		up = append(up, m)
		if m.isSequencer {
			sequencers = append(sequencers, m)
		}
	}
	// A former sequencer is seldom above its closed revision, so do not leave a read there to chance.
	if i := slices.IndexFunc(up, func(m *member) bool {
		return !m.isSequencer && m.line.Current() > m.line.Closed() && m.line.HasAppliedOwnChanges(0, m.line.Current())
	}); i >= 0 && c.rng.IntN(2) == 0 {
		c.send(up[i], c.requests.rangeOp(c.requests.group()), callSerializableRead)
		return
	}
	if len(sequencers) > 1 && c.rng.IntN(4) > 0 {
		up = sequencers
	}
	if len(up) == 0 {
		return
	}
	m := up[c.rng.IntN(len(up))]
	if c.delayToDeposed && slices.Contains(up, c.deposed) && c.rng.IntN(2) == 0 {
		m = c.deposed
	}
	if slices.Contains(up, c.overtaken) && c.rng.IntN(2) == 0 {
		m = c.overtaken
	}
	op, kind := c.requests.next()
	switch {
	case c.overtaken != nil:
		// Send a plain put. A multi-group request would wait for core's loop, which is paused, and would block the
		// other groups while it waits.
		c.requests.numPuts = 0
		op = c.requests.putOf(c.requests.group())
		kind = callWrite
	case c.deposing != nil, m == c.deposed && m.isSequencer && !c.delayToDeposed:
		// Send a request that changes nothing. A write would never commit at a deposed sequencer, and would block that
		// member's other requests.
		op, kind = c.requests.noopRequest()
	case m == c.deposed && m.isSequencer:
		op = c.requests.largePut()
		kind = callWrite
	}
	c.send(m, op, kind)
}

// afterStep does the checks and the bookkeeping that follow each step.
func (c *cluster) afterStep() {
	c.waitIdle()
	for _, m := range c.members {
		if m.up {
			m.check()
		}
		if m.up && m.gone {
			c.trace("member %d was removed and stops", m.id)
			m.halt()
		}
	}
	canceled := false
	c.openCalls = slices.DeleteFunc(c.openCalls, func(k *call) bool {
		if !k.ended && k.task.isDone() {
			c.finishCall(k, evaluate.Result{}, group.ErrStopped)
			canceled = true
		}
		return k.ended
	})
	if canceled {
		c.waitIdle() // Another member may still be serving a canceled call on a goroutine.
	}
}

// failRemoteCalls ends the calls that a member was serving when it stopped.
func (c *cluster) failRemoteCalls(m *member) {
	c.calls = slices.DeleteFunc(c.calls, func(k *remoteCall) bool {
		if k.server == m.id {
			k.end(nil, group.ErrLeaderChanged)
		}
		return k.done
	})
}
