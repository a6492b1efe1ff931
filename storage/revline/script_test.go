package revline

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/cockroachdb/datadriven"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/pkg/testing/steps"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// TestScripts runs the scenarios in testdata. A scenario has members, and one log per group. Each
// member has a Line, and applies the logs when the script says so. There is no raft: an entry that a
// script commits stays in the log.
//
// A step is one command or several, one per line. A key begins with the name of its group: pods/a
// is a key of the group pods. The output uses this notation:
//
//	pods/a@5           revision 5 changes the key pods/a
//	pods 3: ...        the entry with index 3 in the log of pods
//	m1: core 2, pods 3; present 5, closed 4
//	                   member m1 has applied the logs up to these indexes. It reports revision 5
//	                   to clients, and has every change up to 4. This line
//	                   is printed when any of these values changes.
func TestScripts(t *testing.T) {
	datadriven.Walk(t, "testdata", func(t *testing.T, path string) {
		synctest.Test(t, func(t *testing.T) {
			s := &script{members: map[string]*scriptMember{}}
			ctx, cancel := context.WithCancel(t.Context())
			s.ctx = ctx
			datadriven.RunTest(t, path, s.step)
			cancel() // ends the remaining waits
		})
	})
}

type script struct {
	// ctx cancels any blocked commands when the script ends.
	ctx    context.Context
	groups []string
	// logs holds each group's committed entries.
	logs    [][]scriptEntry
	members map[string]*scriptMember
	// promise is the last promise of a sequencer.
	promise Promise
	// point is the sequencer's answer to the last "ask" command.
	point Point
	out   strings.Builder

	// mu guards waitResults.
	mu sync.Mutex
	// waitResults has a line for each wait that has ended in this step.
	waitResults []string
}

// scriptEntry is a fence, or the changes of one revision in one group.
type scriptEntry struct {
	epoch    uint64
	revision int64 // 0 marks a fence
	keys     []scriptKey
}

// scriptKey is a change of a key, with its sub-revision.
type scriptKey struct {
	name string
	sub  uint32
}

func (e scriptEntry) String() string {
	if e.revision == 0 {
		return fmt.Sprintf("fence of epoch %d", e.epoch)
	}
	var keys []string
	for _, k := range e.keys {
		keys = append(keys, fmt.Sprintf("%s@%d", k.name, e.revision))
	}
	return fmt.Sprintf("%s of epoch %d", strings.Join(keys, " "), e.epoch)
}

type scriptMember struct {
	s    *script
	name string
	line *Line
	// applied holds the applied position of each replica.
	// proposed holds, for each group, the entries that the member proposed while it was the sequencer.
	applied  []mvcc.Applied
	proposed [][]scriptEntry
	// shown is the last output of show.
	shown string
}

func (s *script) printf(format string, args ...any) { fmt.Fprintf(&s.out, format+"\n", args...) }

// step runs the commands of a step.
func (s *script) step(t *testing.T, d *datadriven.TestData) string {
	t.Helper()
	s.out.Reset()
	steps.Each(t, d, s.run)
	return s.out.String()
}

func (s *script) run(t *testing.T, d *datadriven.TestData) {
	t.Helper()
	args := make([]string, len(d.CmdArgs))
	for i, a := range d.CmdArgs {
		args[i] = a.Key
	}
	switch d.Cmd {
	// new groups=(GROUP,...) members=(MEMBER,...) [sequencer=MEMBER] [held=BYTES] creates the cluster.
	// With sequencer=, that member begins epoch 1, and all members apply its fences.
	// held= sets Config.MaxHeldBytes.
	case "new":
		held := 0
		sequencer := ""
		d.MaybeScanArgs(t, "held", &held)
		d.MaybeScanArgs(t, "sequencer", &sequencer)
		s.create(d, held)
		if sequencer != "" {
			s.begin(sequencer)
		}
		return

	// fence EPOCH [GROUP...]: raft commits a fence of the epoch in the named groups, by default in all groups.
	case "fence":
		for _, g := range s.groupIndexes(args[1:]) {
			s.log(g, scriptEntry{epoch: uint64(number(t, args[0]))})
		}
		return
	}

	m := s.members[args[0]]
	if m == nil {
		d.Fatalf(t, "there is no member %s", args[0])
	}
	args = args[1:]
	switch d.Cmd {
	// begin MEMBER EPOCH: the member begins its epoch.
	// end MEMBER: the member no longer leads core.
	case "begin":
		if m.line.Begin(uint64(number(t, args[0]))) {
			s.printf("%s is the sequencer of epoch %s", m.name, args[0])
		} else {
			s.printf("%s can not begin epoch %s", m.name, args[0])
		}
		m.show()
	case "end":
		m.line.End()
		m.show()

	// next MEMBER KEY...: the member, acting as the sequencer, takes the next revision for a request that changes these
	// keys. It proposes an entry in each group that owns one of the keys.
	case "next":
		m.next(args)

	// commit MEMBER GROUP: raft commits the oldest uncommitted entry that the member has proposed in the group.
	case "commit":
		g := s.groupIndex(args[0])
		s.log(g, m.proposed[g][0])
		m.proposed[g] = m.proposed[g][1:]

	// release MEMBER GROUP... tells the member that a multi-group transaction is applied in core, but not yet in these
	// groups.
	case "release":
		m.line.SetMultiGroupScope(s.groupSet(args))

	// settle MEMBER tells the member that a multi-group transaction is applied in all groups.
	case "settle":
		m.line.SettleMultiGroup()
		m.show()

	// apply MEMBER [GROUP...]: the member applies everything that is committed in these
	// groups, or in all.
	case "apply":
		for _, g := range s.groupIndexes(args) {
			for int(m.applied[g].Index) < len(s.logs[g]) {
				m.apply(g)
			}
		}
		m.show()

	// restored MEMBER GROUP: the member gets the group's state as a snapshot, which has
	// everything that is committed.
	case "restored":
		g := s.groupIndex(args[0])
		for int(m.applied[g].Index) < len(s.logs[g]) {
			m.consumeEntry(g)
		}
		m.line.Restored(mvcc.GroupID(g+1), m.applied[g])
		m.show()

	// "promise MEMBER" makes the member create a promise. "promised MEMBER" delivers the last promise to the
	// member.
	case "promise":
		p, ok := m.line.Promise()
		if !ok {
			s.printf("%s is not the sequencer, and promises nothing", m.name)
			break
		}
		s.promise = p
		s.printf("%s promises: a member with %s has everything up to %d", m.name, s.indexes(p.Indexes), p.Closed)
	case "promised":
		m.line.AddPromise(s.promise)
		m.show()

	// saw MEMBER REVISION: the sequencer has answered with this revision, and the member has passed the answer to a
	// client.
	case "saw":
		m.line.ObserveRevision(number(t, args[0]))
		m.show()

	// wait MEMBER REVISION waits until the member has every change up to the revision.
	case "wait":
		rev := number(t, args[0])
		m.wait(fmt.Sprintf("everything up to %d", rev), func() error { return m.line.WaitClosed(s.ctx, rev) })

	// ask MEMBER GROUP... asks the sequencer which revision and log indexes a linearizable read of these groups needs.
	case "ask":
		m.ask(args)

	// reach MEMBER GROUP... waits until the member can read these groups at the revision from the last "ask" command.
	case "reach":
		p := s.point
		groups := s.groupSet(args)
		m.wait(fmt.Sprintf("%s at %d", strings.Join(args, " and "), p.Revision),
			func() error { return m.line.WaitPoint(s.ctx, groups, p) })

	default:
		d.Fatalf(t, "no such command")
	}
	synctest.Wait()
	slices.Sort(s.waitResults)
	for _, line := range s.waitResults {
		s.printf("%s", line)
	}
	s.waitResults = nil
}

func number(t *testing.T, s string) int64 {
	t.Helper()
	n, err := strconv.ParseInt(s, 10, 64)
	require.NoError(t, err)
	return n
}

func (s *script) create(d *datadriven.TestData, held int) {
	for _, arg := range d.CmdArgs {
		switch arg.Key {
		case "groups":
			s.groups = arg.Vals
		case "members":
			for _, name := range arg.Vals {
				s.members[name] = &scriptMember{s: s, name: name}
			}
		}
	}
	cfg := Config{MaxHeldBytes: held}
	for i := range s.groups {
		cfg.Groups = append(cfg.Groups, mvcc.GroupID(i+1))
		cfg.Applied = append(cfg.Applied, mvcc.Applied{Revision: mvcc.FirstRevision})
	}
	s.logs = make([][]scriptEntry, len(s.groups))
	for _, m := range s.members {
		cfg.Sink = m
		m.line = New(cfg)
		m.applied = slices.Clone(cfg.Applied)
		m.proposed = make([][]scriptEntry, len(s.groups))
	}
}

// begin makes a member the sequencer of epoch 1.
func (s *script) begin(sequencer string) {
	for g := range s.groups {
		s.logs[g] = append(s.logs[g], scriptEntry{epoch: 1})
		for _, m := range s.members {
			m.apply(g)
		}
	}
	m := s.members[sequencer]
	m.line.Begin(1)
	m.show()
}

// groupIndex returns the index of the named group.
func (s *script) groupIndex(name string) int {
	g := slices.Index(s.groups, name)
	if g < 0 {
		panic("there is no group " + name)
	}
	return g
}

// groupIndexes returns the indexes of the named groups, or of all groups if names is empty.
func (s *script) groupIndexes(names []string) (all []int) {
	if len(names) == 0 {
		names = s.groups
	}
	for _, name := range names {
		all = append(all, s.groupIndex(name))
	}
	return all
}

func (s *script) groupSet(names []string) (set mvcc.GroupSet) {
	for _, g := range s.groupIndexes(names) {
		set = set.With(mvcc.GroupID(g + 1))
	}
	return set
}

func (s *script) indexes(indexes []uint64) string {
	var all []string
	for g, name := range s.groups {
		all = append(all, fmt.Sprintf("%s %d", name, indexes[g]))
	}
	return strings.Join(all, ", ")
}

func (s *script) log(g int, e scriptEntry) {
	s.logs[g] = append(s.logs[g], e)
	s.printf("%s %d: %s", s.groups[g], len(s.logs[g]), e)
}

// show prints the member's state if it has changed.
func (m *scriptMember) show() {
	var indexes []uint64
	for _, a := range m.applied {
		indexes = append(indexes, a.Index)
	}
	now := fmt.Sprintf("%s: %s; present %d, closed %d", m.name, m.s.indexes(indexes), m.line.Current(), m.line.Closed())
	if now != m.shown {
		m.shown = now
		m.s.printf("%s", now)
	}
}

func (m *scriptMember) next(keys []string) {
	parts := map[int][]scriptKey{}
	var groups mvcc.GroupSet
	for i, key := range keys {
		name, _, _ := strings.Cut(key, "/")
		g := m.s.groupIndex(name)
		parts[g] = append(parts[g], scriptKey{key, uint32(i)})
		groups = groups.With(mvcc.GroupID(g + 1))
	}
	var rev int64
	if g, ok := groups.Only(); ok {
		rev = m.line.Next(g)
	} else {
		m.line.SetMultiGroupScope(groups)
		rev = m.line.NextMultiGroup()
	}
	for g, keys := range parts {
		m.proposed[g] = append(m.proposed[g], scriptEntry{m.line.Epoch(), rev, keys})
	}
	m.s.printf("%s takes revision %d for %s", m.name, rev, strings.Join(keys, " "))
}

// consumeEntry consumes the next entry of a group, and reports whether the entry takes effect. A change takes effect
// only if it has the same epoch as the last fence.
func (m *scriptMember) consumeEntry(g int) (e scriptEntry, counts bool) {
	a := &m.applied[g]
	e = m.s.logs[g][a.Index]
	a.Index++
	switch {
	case e.revision == 0:
		a.Epoch = max(a.Epoch, e.epoch)
		return e, false
	case e.epoch != a.Epoch:
		m.s.printf("%s drops %s %d", m.name, m.s.groups[g], a.Index)
		return e, false
	}
	a.Revision = e.revision
	return e, true
}

func (m *scriptMember) apply(g int) {
	out := &mvcc.Outcome{}
	if e, counts := m.consumeEntry(g); counts {
		for _, k := range e.keys {
			kv := &mvccpb.KeyValue{Key: []byte(k.name), ModRevision: e.revision}
			out.Events = append(out.Events, &mvccpb.Event{Kv: kv})
			out.Subs = append(out.Subs, k.sub)
		}
	}
	m.line.Applied(mvcc.GroupID(g+1), m.applied[g], out)
}

// wait runs the given function on a new goroutine, and prints a line if the function blocks. The function's
// result appears in the output of the script step during which the function returns.
func (m *scriptMember) wait(what string, wait func() error) {
	over := false
	go func() {
		err := wait()
		if m.s.ctx.Err() == nil {
			m.s.mu.Lock()
			defer m.s.mu.Unlock()
			over = true
			m.s.waitResults = append(m.s.waitResults, fmt.Sprintf("%s has %s%s", m.name, what, errorSuffix(err)))
		}
	}()
	synctest.Wait()
	if !over {
		m.s.printf("%s waits for %s", m.name, what)
	}
}

func errorSuffix(err error) string {
	if err == nil {
		return ""
	}
	return ": " + err.Error()
}

func (m *scriptMember) ask(groups []string) {
	what := strings.Join(groups, " and ")
	rev := m.line.Current()
	if m.line.Epoch() == 0 {
		m.s.printf("%s is not the sequencer", m.name)
		return
	}
	over := false
	m.line.WhenSettled(m.line.Epoch(), m.s.groupSet(groups), rev, func(p Point, err error) {
		over = true
		if err != nil {
			m.s.printf("%s can not say where to read %s: %v", m.name, what, err)
			return
		}
		m.s.point = p
		m.s.printf("%s answers: read %s at %d, with %s", m.name, what, p.Revision, m.s.indexes(p.Indexes))
	})
	if !over {
		m.s.printf("%s waits until nothing up to %d is outstanding in %s", m.name, rev, what)
	}
}

// Publish implements Sink.
func (m *scriptMember) Publish(events []*mvccpb.Event, revision int64) {
	what := "nothing"
	if len(events) > 0 {
		var all []string
		for _, e := range events {
			all = append(all, fmt.Sprintf("%s@%d", e.Kv.Key, e.Kv.ModRevision))
		}
		what = strings.Join(all, " ")
	}
	m.s.printf("%s publishes, up to %d: %s", m.name, revision, what)
}

// PublishBulk implements Sink.
func (m *scriptMember) PublishBulk([]*mvccpb.Event, []mvcc.Span, int64) {
	panic("no script has a bulk delete")
}

// Restored implements Sink.
func (m *scriptMember) Restored(revision int64) {
	m.s.printf("%s publishes nothing up to %d: watches read it from the store", m.name, revision)
}
