package group_test

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"runtime"
	"slices"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/keyspace"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/raftlog"
	"github.com/pebbledash/pebbledash/storage/revline"
	"github.com/pebbledash/pebbledash/storage/sequencer"
)

// member is a simulated member. It is built from the production components, but has no goroutines, sockets or clocks.
// The cluster schedules every step.
type member struct {
	c  *cluster
	id uint64
	// logFS and stateFS lose their unsynced writes independently.
	logFS, stateFS *engine.MemFS
	// joined is set if the member was added to an existing cluster.
	joined bool
	// up is true while the member runs.
	up bool
	// gone is set once the member has been removed and will not run again.
	gone bool
	// restartsLate is set if the member restarts later than the other members.
	restartsLate bool
	// incarnation counts the starts of the member.
	incarnation int
	tickWeight  int

	// The remaining fields are reset at each start of the member.
	logs        *raftlog.Files
	state       *engine.DB
	writer      *group.LogWriter
	logOf       []*group.Log
	stores      []*mvcc.Store
	groups      []*group.ManualGroup
	space       *keyspace.Space
	line        *revline.Line
	sequencer   *sequencer.Sequencer
	leases      leases
	compactions keyspace.PendingCompactions
	isSequencer bool
	// firstPromise is the first closed revision that a sequencer announced to this member.
	firstPromise int64
	ready        bool
	// changeCount is incremented whenever a leader, the sequencer or a connection changes. Waiting requests poll it.
	changeCount int
	// confSteps is incremented whenever a membership change makes progress.
	confSteps  int
	ticks      int
	pointQueue readPointQueue
	colocator  leaderColocator
	// These flags record, by member ID, which members were removed from the cluster and which are connected to this
	// member.
	removed, connected [maxMembers + 1]bool
	// campaignTicks is the number of ticks for which this member will keep campaigning for core.
	campaignTicks int
	// lostMember is the ID of the leader whose loss started the campaign.
	lostMember uint64
	// inConfChange is set during a membership change.
	inConfChange bool
	exports      []pendingSnapshot
	pause        pause
	// waitingAppliers holds the appliers that are waiting for a reply from their group's loop.
	waitingAppliers []*waitingApplier
	// busy records, for each group, whether its loop and its applier are running.
	busy []busy
	// dead is closed when the member stops or crashes.
	dead chan struct{}

	// The checks use the following fields.

	// appliedCounts counts the revisions that the member has applied, by group.
	appliedCounts []int
	// published is the last revision published to watchers.
	published int64
	// maxAnsweredRevision is the highest revision in a response of this member.
	maxAnsweredRevision int64
	// gapsCheckedUpTo is the revision up to which this member's epoch has been checked for skipped revisions.
	gapsCheckedUpTo int64
	// publications holds the calls to the sink that have not been checked yet.
	publications []publication
	// uncheckedExposed holds the revisions that the member has exposed and that have not been checked yet.
	uncheckedExposed []int64
}

// pause holds the simulation step at which each part of a member may run again.
type pause struct {
	all, disk, tasks int
	loops, appliers  []int
}

// publication is one update that a member has published to its watchers.
type publication struct {
	events   []*mvccpb.Event
	revision int64
	restored bool
	// bulk holds the spans in which the revision deleted keys without producing events.
	bulk []mvcc.Span
}

var quietLog = slog.New(slog.DiscardHandler)

// open starts the member.
func (m *member) open() {
	c := m.c
	m.incarnation++
	*m = member{
		c: c, id: m.id, logFS: m.logFS, stateFS: m.stateFS, joined: m.joined, incarnation: m.incarnation, tickWeight: m.tickWeight, up: true,
		waitingAppliers: make([]*waitingApplier, len(c.groups)), busy: make([]busy, len(c.groups)), dead: make(chan struct{}), appliedCounts: make([]int, len(c.groups)),
		pause: pause{loops: make([]int, len(c.groups)), appliers: make([]int, len(c.groups))},
	}
	c.tally.Starts++
	logs, err := c.openLogFiles(m.logFS)
	must(err)
	m.logs = logs
	m.state = c.openState(m.stateFS)
	m.writer = group.NewIdleLogWriter(m.logs)
	must(mvcc.RemoveIngests(m.stateFS, "ingest"))
	m.openReplicas()
	m.leases.load(m.stores[0])
	m.openLine()
	m.openGroups()
	c.waitIdle()
	c.trace("member %d runs: closed %d, revisions %v", m.id, m.line.Closed(), m.revisions())
}

func (c *cluster) openLogFiles(fs engine.FS) (*raftlog.Files, error) {
	must(fs.MkdirAll("log", 0o700))
	must(engine.SyncDir(fs, ""))
	return raftlog.Open(raftlog.Config{Dir: "log", MarkPath: "log/SYNCED", FS: fs, SegmentBytes: 64 << 10, Logger: quietLog, Fatal: c.fatal})
}

func (c *cluster) openState(fs engine.FS) *engine.DB {
	db, err := engine.Open(engine.Config{
		Dir: "state", FS: fs, CacheBytes: 8 << 10, Logger: quietLog, Fatal: c.fatal,
		// NB: the memtable must never fill up between the simulation's own flushes. Pebble would then flush at an
		// unpredictable time, and runs would not be repeatable.
		MemTableBytes: 1 << 20,
	})
	must(err)
	return db
}

func (m *member) openReplicas() {
	stores := map[mvcc.GroupID]*mvcc.Store{}
	rows := map[uint64][]byte{}
	for _, v := range m.c.founders {
		rows[v] = memberRow(v)
	}
	for _, g := range m.c.groups {
		store, err := mvcc.Open(m.state, g)
		must(err)
		store.SetLongBytes(m.c.longBytes)
		m.c.tally.Staged += min(len(store.Staged()), 1)
		log, err := group.OpenLog(m.logs, g)
		must(err)
		switch {
		case log.Bootstrapped():
		case m.joined:
			must(log.BeginEmpty())
		default:
			must(group.Bootstrap(log, store, m.c.founders, rows, m.state.Flush))
		}
		rows = nil
		m.compactions.Add(store.DeferCompactions(), maxPending)
		stores[g] = store
		m.stores = append(m.stores, store)
		m.logOf = append(m.logOf, log)
	}
	m.space = keyspace.New(m.c.table, stores)
}

func memberRow(id uint64) []byte { return fmt.Appendf(nil, "member %d", id) }

func (m *member) openLine() {
	cfg := revline.Config{
		Groups: m.c.groups, Sink: sink{m}, OnAdvance: func() { m.compact(); m.maybeReady() }, OnPromise: m.sendPromise,
		MaxHeldBytes: m.c.maxHeldBytes,
	}
	for g, s := range m.stores {
		closed, err := s.Closed()
		must(err)
		cfg.Applied = append(cfg.Applied, s.Applied())
		cfg.Closed = max(cfg.Closed, closed)
		m.loadPos(g)
	}
	m.line = revline.New(cfg)
	multiGroup := m.evaluateConfig()
	multiGroup.Next = m.line.NextMultiGroup
	multiGroup.OnYield = func() { m.c.maybeInterleave(m, noGroup) }
	m.published = m.line.Closed()
	m.c.checkClosed(m, m.published, "the rows of a restart")
	m.compact()
	evaluation := evaluate.NewMultiGroup(m.space, multiGroup)
	evaluation.SetYieldInterval(1)
	m.sequencer = sequencer.New(sequencer.Config{
		Line: m.line, Core: m.stores[0], Logger: quietLog,
		MultiGroup:   evaluation,
		OnEpochBegin: m.onEpochBegin, OnEpochEnd: m.onEpochEnd, Fatal: m.c.fatal,
		Go: func(f func()) { m.newTask().wait(always, f) },
	})
}

// evaluateConfig mirrors member.Member.evaluateConfig.
func (m *member) evaluateConfig() evaluate.Config {
	return evaluate.Config{
		Leases: &m.leases, MinTTL: 2, CurrentRevision: m.line.Current, Compacted: func() int64 { return m.compactions.Decided }, Panicked: m.c.panicked,
		Limits: func() evaluate.Limits {
			l := group.Limits(group.NewestFormats)
			l.MaxListedKeys = m.c.maxListed
			return l
		},
	}
}

// loadPos sets m.appliedCounts[g] from the state of group g, after the member has started or has restored a snapshot.
func (m *member) loadPos(g int) {
	a := m.stores[g].Applied()
	t := &m.c.truth
	if a.Index == 0 {
		return
	}
	t.recordApplied(g, a)
	m.appliedCounts[g] = t.groups[g].countUpTo(a.Revision)
	if want := t.groups[g].revisionAt(m.appliedCounts[g]); want != a.Revision {
		violated("member %d: the rows of group %d have revision %d, which the group never applied", m.id, g, a.Revision)
	}
}

// loadConf records the stored configuration of group g, so that elections can be checked against it.
func (m *member) loadConf(g int) {
	row, err := m.stores[g].ConfState()
	must(err)
	replicas, err := group.DecodeReplicas(row)
	must(err)
	m.c.truth.groups[g].elections.recordConf(m.stores[g].Applied().Index, replicas)
}

func (m *member) openGroups() {
	var groups []*group.Group
	var core group.Core // nil for core itself, which is opened first
	for i, g := range m.c.groups {
		mg, err := group.OpenManual(group.Config{
			ID: g, Replica: m.id, Log: m.logOf[i], Writer: m.writer, Store: m.stores[i],
			Line: m.line, Evaluation: m.evaluateConfig(),
			Observer: observer{m, i}, Core: core, Transport: m,
			Clock: gate{m.c.clock, m, i}, Tick: 100 * time.Millisecond, ElectionTicks: m.c.electionTicks,
			Logger: quietLog, Fatal: m.c.fatal, PieceBytes: m.c.pieceBytes,
		}, func() { m.c.maybeInterleave(m, i) }, func() { m.c.beforePieces(m, i) })
		must(err)
		m.groups = append(m.groups, mg)
		groups = append(groups, mg.Group)
		core = groups[0]
	}
	m.loadMembers()
	m.colocator.ticksSinceRequest = make([]int, len(m.groups))
	m.sequencer.Start(groups)
	for i, mg := range m.groups {
		runBusy(&m.busy[i].loop, mg.RunStartup)
	}
}

func (m *member) core() *group.ManualGroup { return m.groups[0] }

// maybeReady is the simulation's counterpart of readiness.update in storage/member.
func (m *member) maybeReady() {
	if m.firstPromise > 0 && m.line.Closed() >= m.firstPromise {
		m.ready = true
	}
}

func (m *member) onEpochBegin(epoch uint64) {
	m.isSequencer = true
	m.ready = true
	m.gapsCheckedUpTo = m.line.Current()
	m.changeCount++
	m.c.recordEpoch(m, epoch)
}

func (m *member) onEpochEnd() {
	m.isSequencer = false
	m.changeCount++
	m.c.trace("member %d is not the sequencer any more", m.id)
}

// needs returns the groups that a request touches.
func (m *member) needs(op evaluate.Op) mvcc.GroupSet { return evaluate.Needs(op, m.space, &m.leases) }

// loadMembers updates m.removed, the set of members whose messages m refuses. A removed member enters the set only
// after it has left every group. This imitates membership.Roster.Load.
func (m *member) loadMembers() {
	removed := m.removed
	must(m.stores[0].Members(func(id uint64, row []byte) { removed[id] = len(row) == 0 }))
	for _, s := range m.stores {
		row, err := s.ConfState()
		must(err)
		replicas, err := group.DecodeReplicas(row)
		must(err)
		for id := range removed {
			removed[id] = removed[id] && !replicas.Has(uint64(id)) && slices.Contains(replicas.Voters, m.id)
		}
	}
	if removed != m.removed {
		must(m.state.Flush())
	}
	m.removed = removed
}

// stopIfRemoved stops a removed member if it can reach another member that knows of the removal.
func (m *member) stopIfRemoved() {
	for _, o := range m.c.members {
		if o != m && o.up && o.removed[m.id] && !m.c.net.links[m.id][o.id].cut && !m.c.net.links[o.id][m.id].cut {
			m.gone = true
		}
	}
}

func (m *member) revisions() []int64 {
	var revs []int64
	for _, s := range m.stores {
		revs = append(revs, s.Revision())
	}
	return revs
}

// crash cuts the member's power. keptLog and keptState decide whether unsynced writes to the log and to the state
// survive.
func (m *member) crash(keptLog, keptState bool) {
	crash := func(fs *engine.MemFS, kept bool) *engine.MemFS {
		cfg := engine.CrashCloneCfg{}
		if kept {
			// NB: keep all unsynced data, so that runs are repeatable. If only a part were kept, map iteration order
			// would decide which part.
			cfg.UnsyncedDataPercent = 100
			cfg.RNG = rand.New(rand.NewPCG(0, 0))
		}
		return fs.CrashClone(cfg)
	}
	m.c.waitIdle()
	logFS := crash(m.logFS, keptLog)
	stateFS := crash(m.stateFS, keptState)
	m.halt()
	m.logFS = logFS
	m.stateFS = stateFS
}

// halt stops the member, and leaves its files as they are.
func (m *member) halt() {
	m.up = false
	m.pause.all = 0
	close(m.dead)
	for _, mg := range m.groups {
		mg.Abort()
	}
	m.sequencer.End()
	m.c.failRemoteCalls(m)
	m.c.waitIdle()
	must(m.logs.Close())
	must(m.state.Close())
	m.logs = nil
	m.state = nil
	m.exports = nil
}

// stop shuts down cleanly, which flushes the state.
func (m *member) stop() {
	m.sequencer.End()
	for m.writer.Waiting() > 0 {
		m.writer.Write(m.writer.Waiting())
	}
	must(m.state.Flush())
	m.halt()
}

// Send implements group.Transport.
func (m *member) Send(g mvcc.GroupID, ms []*raftpb.Message) {
	for _, msg := range ms {
		m.c.checkMessage(int(g-mvcc.CoreGroup), msg)
		m.c.net.send(m, msg.GetTo(), &packet{kind: carriesRaft, group: int(g - mvcc.CoreGroup), raft: msg})
	}
	m.c.maybeInterleave(m, int(g-mvcc.CoreGroup))
}

// SendSnapshot implements group.Transport.
func (m *member) SendSnapshot(g mvcc.GroupID, msg *raftpb.Message) {
	m.exports = append(m.exports, pendingSnapshot{int(g - mvcc.CoreGroup), msg})
}

// sink records what a member publishes. The records are checked after the step, once cluster.truth is up to date.
type sink struct{ m *member }

// Publish implements revline.Sink.
func (s sink) Publish(events []*mvccpb.Event, revision int64) {
	s.m.publications = append(s.m.publications, publication{events: events, revision: revision})
}

// PublishBulk implements revline.Sink.
func (s sink) PublishBulk(events []*mvccpb.Event, spans []mvcc.Span, revision int64) {
	s.m.publications = append(s.m.publications, publication{events: events, revision: revision, bulk: spans})
}

// Restored implements revline.Sink.
func (s sink) Restored(revision int64) {
	s.m.publications = append(s.m.publications, publication{revision: revision, restored: true})
}

// check verifies the events and revisions that the member has published since the last step.
func (m *member) check() {
	if len(m.publications) > 0 {
		all := m.publications
		m.publications = nil
		for _, p := range all {
			m.checkPublication(p)
		}
	}
	if len(m.uncheckedExposed) > 0 {
		for _, rev := range m.uncheckedExposed {
			m.c.truth.recordVisible(rev, fmt.Sprintf("member %d", m.id))
		}
		m.uncheckedExposed = m.uncheckedExposed[:0]
	}
	if current := m.line.Current(); current > m.c.truth.maxVisible {
		m.c.truth.recordVisible(current, fmt.Sprintf("the line of member %d", m.id))
	}
	m.checkNoRevisionGaps()
	m.checkAppliedOwnChanges()
}

// checkAppliedOwnChanges verifies HasAppliedOwnChanges, which lets a former sequencer read above its closed revision.
// Whenever such a read is allowed, the member must have applied all of the group's changes up to the read's revision.
func (m *member) checkAppliedOwnChanges() {
	rev := m.line.Current()
	if rev <= m.line.Closed() {
		return
	}
	for g, id := range m.c.groups {
		if m.line.HasAppliedOwnChanges(mvcc.GroupSet(0).With(id), rev) {
			m.c.checkAppliedUpTo(m, g, rev, "what it has made")
		}
	}
}

// checkNoRevisionGaps checks that the sequencer's revisions have no gaps up to the closed revision.
func (m *member) checkNoRevisionGaps() {
	if m.line.Epoch() == 0 || !m.isSequencer {
		return
	}
	closed := m.line.Closed()
	if got := int64(m.c.truth.count(m.gapsCheckedUpTo, closed)); got != closed-m.gapsCheckedUpTo {
		violated("member %d has closed the revisions from %d to %d of its epoch, and only %d of them were made",
			m.id, m.gapsCheckedUpTo+1, closed, got)
	}
	m.gapsCheckedUpTo = closed
}

func (m *member) checkPublication(p publication) {
	if p.revision < m.published || (p.restored && p.revision == m.published) {
		violated("member %d publishes %d after %d", m.id, p.revision, m.published)
	}
	m.c.checkClosed(m, p.revision, "what is published")
	want := m.c.truth.between(m.published, p.revision)
	if p.restored || len(p.bulk) > 0 {
		m.checkChanges(m.published, p.revision, want)
	}
	if p.restored {
		m.c.tally.Restored++
		m.published = p.revision
		return
	}
	want = slices.DeleteFunc(slices.Clone(want), func(e *mvccpb.Event) bool {
		return e.Type == mvccpb.Event_DELETE &&
			slices.ContainsFunc(p.bulk, func(s mvcc.Span) bool { return s.Contains(e.Kv.Key) }) &&
			!slices.ContainsFunc(p.events, func(f *mvccpb.Event) bool { return sameEvent(e, f) })
	})
	if !slices.EqualFunc(p.events, want, sameEvent) {
		violated("member %d publishes, after %d and up to %d,\n%s\nwhich should be\n%s", m.id, m.published, p.revision,
			formatEvents(p.events), formatEvents(want))
	}
	m.published = p.revision
}

// checkChanges checks the store's events for the revisions in (after, upTo]. Watchers depend on these stored events
// after a snapshot or a bulk delete, because neither publishes any events.
func (m *member) checkChanges(after, upTo int64, want []*mvccpb.Event) {
	var got []*mvccpb.Event
	from := after + 1
	if from <= m.space.Compacted() {
		return
	}
	err := m.space.Changes(context.Background(), mvcc.Span{}, from, upTo, func(e *mvccpb.Event) error {
		got = append(got, e)
		return nil
	})
	must(err)
	if !slices.EqualFunc(got, want, sameEvent) {
		violated("the store of member %d has, from %d to %d,\n%s\nwhich should be\n%s", m.id, from, upTo,
			formatEvents(got), formatEvents(want))
	}
}

// leases holds the leases that a member has applied in core.
type leases struct {
	ttls   map[int64]int64
	joined map[int64][]mvcc.GroupID
}

func (l *leases) load(core *mvcc.Store) {
	l.ttls = map[int64]int64{}
	l.joined = map[int64][]mvcc.GroupID{}
	must(core.Leases(func(id, ttl, _ int64) { l.ttls[id] = ttl }))
	must(core.Joins(func(id int64, g mvcc.GroupID) { l.joined[id] = append(l.joined[id], g) }))
}

func (l *leases) applyChanges(changes []mvcc.LeaseChange) {
	for _, c := range changes {
		switch c.Kind {
		case mvcc.LeaseGranted:
			l.ttls[c.ID] = c.TTL
		case mvcc.LeaseRevoked:
			delete(l.ttls, c.ID)
		case mvcc.LeaseJoined:
			l.joined[c.ID] = append(slices.Clip(l.joined[c.ID]), c.Group)
		case mvcc.LeaseLeft:
			l.joined[c.ID] = slices.DeleteFunc(slices.Clone(l.joined[c.ID]), func(g mvcc.GroupID) bool { return g == c.Group })
			if len(l.joined[c.ID]) == 0 {
				delete(l.joined, c.ID)
			}
		case mvcc.LeaseCheckpointed:
		}
	}
}

// String lists the leases in order.
func (l *leases) String() string {
	s := fmt.Sprint(l.ttls)
	for _, id := range slices.Sorted(maps.Keys(l.joined)) {
		s += fmt.Sprintf(" %d:%v", id, slices.Sorted(slices.Values(l.joined[id])))
	}
	return s
}

// Exists implements evaluate.Leases.
func (l *leases) Exists(id int64) bool { return l.ttls[id] != 0 }

// Joined implements evaluate.Leases.
func (l *leases) Joined(id int64, g mvcc.GroupID) bool { return slices.Contains(l.joined[id], g) }

// Groups implements evaluate.Leases.
func (l *leases) Groups(id int64) []mvcc.GroupID { return l.joined[id] }

// observer is the member's group.Observer for one group.
type observer struct {
	m          *member
	groupIndex int
}

// Applied implements group.Observer.
func (o observer) Applied(_ uint64, out *mvcc.Outcome) {
	m := o.m
	if w := m.waitingAppliers[o.groupIndex]; w != nil {
		w.writing = false
	}
	m.loadConf(o.groupIndex)
	if out.ConfChanged {
		m.loadMembers()
	}
	m.appliedCounts[o.groupIndex] = m.c.truth.recordChanges(o.groupIndex, m.appliedCounts[o.groupIndex], m.stores[o.groupIndex].Applied(), m.expandBulk(o.groupIndex, out))
	if o.groupIndex == 0 {
		m.leases.applyChanges(out.Leases)
	}
	m.c.maybeInterleave(m, o.groupIndex)
}

// Compacted implements group.Observer.
func (o observer) Compacted(rev int64) {
	o.m.compactions.Add(rev, maxPending)
	o.m.compact()
}

// expandBulk returns out with its bulk deletes expanded into one delete event per key.
func (m *member) expandBulk(g int, out *mvcc.Outcome) *mvcc.Outcome {
	if len(out.Bulk) == 0 {
		return out
	}
	type change struct {
		e   *mvccpb.Event
		sub uint32
	}
	var all []change
	for i, e := range out.Events {
		all = append(all, change{e, out.Subs[i]})
	}
	for _, d := range out.Bulk {
		m.c.tally.Bulk++
		sub := d.Rev.Sub
		must(m.stores[g].Changes(context.Background(), d.Span(), d.Rev.Main, d.Rev.Main, func(e *mvccpb.Event) error {
			all = append(all, change{e, uint32(sub)})
			sub++
			return nil
		}))
		if sub != d.Rev.Sub+d.Keys {
			violated("member %d: revision %d.%d has deleted %d keys of group %d, which should be %d", m.id, d.Rev.Main, d.Rev.Sub, sub-d.Rev.Sub, g, d.Keys)
		}
	}
	slices.SortFunc(all, func(a, b change) int {
		return cmp.Or(cmp.Compare(a.e.Kv.ModRevision, b.e.Kv.ModRevision), cmp.Compare(a.sub, b.sub))
	})
	named := &mvcc.Outcome{}
	for _, c := range all {
		named.Events = append(named.Events, c.e)
		named.Subs = append(named.Subs, c.sub)
	}
	return named
}

// Restoring implements group.Observer.
func (o observer) Restoring(floor int64) { o.m.space.RaiseFloor(floor) }

// Restored implements group.Observer.
func (o observer) Restored(mvcc.Applied) {
	o.m.c.tally.Snapshots++
	o.m.c.tally.Staged += min(len(o.m.stores[o.groupIndex].Staged()), 1)
	o.m.loadPos(o.groupIndex)
	o.m.loadMembers()
	if o.groupIndex != 0 {
		return
	}
	o.m.leases.load(o.m.stores[0])
	o.m.compactions.Add(o.m.stores[0].DecidedCompaction(), maxPending)
	o.m.compact()
}

// LeadershipChanged implements group.Observer.
func (o observer) LeadershipChanged(term uint64) {
	if term != 0 {
		// Leaders are normally detected by their messages. Report the leader here as well, because a group with a
		// single replica sends no messages.
		o.m.c.recordLeader(o.groupIndex, term, o.m.id)
		o.m.c.tally.Elections++
		o.m.c.trace("member %d leads group %d in term %d", o.m.id, o.groupIndex, term)
	}
	if o.groupIndex == 0 {
		o.m.sequencer.SetLeaderTerm(term)
	}
	o.m.changeCount++
}

// Fenced implements group.Observer.
func (o observer) Fenced(epoch, completed uint64) {
	o.m.sequencer.Fenced(o.groupIndex, epoch, completed)
}

// Changed implements group.Observer.
func (o observer) Changed() { o.m.changeCount++ }

// Configured implements group.Observer.
func (o observer) Configured() {
	if o.groupIndex == 0 {
		o.m.c.admit(o.m.core().Replicas())
	}
	o.m.confSteps++
}

var _ group.Observer = observer{}

// waitingApplier is an applier that runs on its own goroutine, because it must wait for the group's loop.
// After the loop replies, the applier continues in a separate simulation step.
type waitingApplier struct {
	atGate atomic.Bool
	open   chan struct{}
	// writing is set from the arrival at the gate until the applier reports the batch.
	writing bool
}

// gate lets the simulation pause an applier just before it writes to the state. The applier reads the time at that
// point, so gate wraps the group's clock and blocks in Now.
//
// The applier reads the time again after the write. It must not pause there, because a snapshot or a flush would then
// hold changes that cluster.truth has yet to record.
type gate struct {
	clock.Clock
	m          *member
	groupIndex int
}

// Now implements clock.Clock.
func (g gate) Now() time.Time {
	if w := g.m.waitingAppliers[g.groupIndex]; w != nil && !w.writing {
		w.writing = true
		w.atGate.Store(true)
		select {
		case <-w.open:
			w.atGate.Store(false)
		case <-g.m.dead:
			runtime.Goexit()
		}
	}
	return g.Clock.Now()
}

// apply runs the next task of a group's applier. A task that must wait for the loop runs on its own goroutine.
func (m *member) apply(g int) {
	mg := m.groups[g]
	if !mg.ApplyWaits() {
		runBusy(&m.busy[g].applier, func() { must(mg.Apply()) })
		return
	}
	m.waitingAppliers[g] = &waitingApplier{open: make(chan struct{}, 1)}
	go func() {
		defer func() {
			if found := recover(); found != nil {
				m.c.failure = found
			}
			m.waitingAppliers[g] = nil
		}()
		if err := mg.Apply(); err != group.ErrStopped { //nolint:errorlint // The applier returns it unwrapped.
			must(err)
		}
	}()
}
