package group_test

import (
	"fmt"
	"os"
	"path/filepath"
	"runtime/debug"
	"slices"
	"strings"
	"testing"
	"testing/cryptotest"
	"testing/synctest"

	"github.com/cockroachdb/datadriven"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/steps"
	"github.com/pebbledash/pebbledash/storage/evaluate"
)

// TestScripts runs the scenarios in testdata, with the same simulated members as TestSimulation. These members
// have every part of a real member except sockets and clocks. They act only when the script tells them to.
//
// A step consists of one or more commands, one per line. The step's output lists the changes, by member and
// group:
//
//	m1 core: proposes 2.1 a   m1 proposes entry 1 of epoch 2; the entry changes the key "a"
//	m1 core: logs 4 (2.1 a)   the entry is durable at index 4 of core's log on m1
//	m1 core: commits 4        m1 knows that a majority has the entry
//	m1 core: applies 4        the change can be read at m1 ("drops 4" if the entry has no effect)
//	put a: revision 2         the client gets this answer.
func TestScripts(t *testing.T) {
	paths, err := filepath.Glob("testdata/*.txt")
	require.NoError(t, err)
	require.NotEmpty(t, paths)
	for _, path := range paths {
		t.Run(strings.TrimSuffix(filepath.Base(path), ".txt"), func(t *testing.T) {
			cryptotest.SetGlobalRandom(t, 1) // Make raft's random election timeouts repeatable.
			synctest.Test(t, func(t *testing.T) {
				s := &script{t: t}
				defer s.end()
				datadriven.RunTest(t, path, s.step)
			})
		})
	}
}

type script struct {
	t *testing.T
	c *cluster
	// groups are the groups' names.
	groups []string
	// keys lists the keys that clients have put.
	keys []string
	// calls holds the requests that are not answered yet.
	calls   []*scriptCall
	printer scriptPrinter
}

type scriptCall struct {
	*call
	name string
}

// end stops all members, also after a failure.
func (s *script) end() {
	if found := recover(); found != nil {
		if _, ok := found.(violation); !ok {
			// An assertion in the code under test has failed, so no clean shutdown is possible.
			fmt.Fprintf(os.Stderr, "%v\n%s", found, debug.Stack())
			panic(found)
		}
		s.t.Error(found)
	}
	s.c.stopAll()
}

// step runs the commands of a step.
func (s *script) step(t *testing.T, d *datadriven.TestData) string {
	t.Helper()
	steps.Each(t, d, s.run)
	return s.printer.take()
}

// run runs a command. Most commands take members as their first arguments.
func (s *script) run(t *testing.T, d *datadriven.TestData) {
	t.Helper()
	if d.Cmd == "cluster" {
		s.create(d)
		return
	}
	var members []*member
	var args []string
	for _, a := range d.CmdArgs {
		if m := s.member(a.Key); m != nil {
			members = append(members, m)
		} else if len(a.Vals) == 0 {
			args = append(args, a.Key)
		}
	}
	if len(members) == 0 {
		members = s.c.members
	}
	switch d.Cmd {
	// run [MEMBER...] [but=apply]: these members, or all, run until they are idle. With but=apply
	// their appliers are paused.
	case "run":
		s.act(members, func(a action) bool { return !d.HasArg("but") || (a.kind != applies && a.kind != resumesApplier) })

	// Each of the next four commands does one part of the work of "run".
	//
	// receive [MEMBER...] [from=MEMBER] [n=N]: the members get all pending messages, or N from each sender.
	case "receive":
		s.receive(d, members)
	// turn [MEMBER...] [GROUP...]: the groups' loops process their inboxes.
	case "turn":
		for _, m := range members {
			for _, g := range s.groupIndexes(args) {
				m.groups[g].RunOnce()
			}
		}
	// write [MEMBER...]: the log writer writes and syncs its queue.
	case "write":
		s.act(members, func(a action) bool { return a.kind == writesLog })
	// apply [MEMBER...] [GROUP...]: the appliers apply the committed entries.
	case "apply":
		groups := s.groupIndexes(args)
		s.act(members, func(a action) bool { return a.kind == applies && slices.Contains(groups, a.i) })

	// put MEMBER KEY... [bytes=N] [busy=MEMBER]: a client puts the keys in one request, with values of N bytes. The
	// option "busy" names the sequencer. It makes the sequencer's pending messages arrive after the request is
	// evaluated, but before it is proposed.
	case "put":
		s.put(d, members[0], args)

	// read MEMBER KEY: a client makes a serializable read at the member.
	case "read":
		k := s.c.send(members[0], &evaluate.Range{Key: []byte("/" + args[0])}, callSerializableRead)
		s.calls = append(s.calls, &scriptCall{k, "read " + args[0]})

	// change MEMBER add-voter=MEMBER: the first member, which must be the sequencer, adds the second as a voter.
	// add-learner and remove are similar.
	case "change":
		s.change(d, members[0])

	default:
		s.fault(d, members, args)
	}
	// Resume the requests that were waiting for a group.
	s.act(s.c.members, func(a action) bool { return a.kind == resumesTask })
	s.c.afterStep()
	s.printChanges()
}

// fault runs the commands that inject faults.
func (s *script) fault(d *datadriven.TestData, members []*member, args []string) {
	for _, m := range members {
		switch d.Cmd {
		// stand MEMBER [GROUP...]: the member campaigns in the named groups, or in all groups if none is named.
		case "stand":
			for _, g := range s.groupIndexes(args) {
				m.groups[g].RequestLeadership(true)
			}

		// miss MEMBER... [GROUP...]: the members learn that the groups' leaders are down. With "campaign" they also start
		// a pre-vote.
		case "miss", "campaign":
			for _, g := range s.groupIndexes(args) {
				m.groups[g].ReportMemberDown(m.groups[g].Status().Leader, d.Cmd == "campaign")
			}

		// tick MEMBER... [n=N]: N ticks pass at these members. An election starts after 10 ticks without a leader.
		case "tick":
			n := 1
			d.MaybeScanArgs(s.t, "n", &n)
			for range n {
				m.tick()
			}

		// cut MEMBER: no message passes between the member and the others, until join MEMBER.
		case "cut", "join":
			s.dropMessages(m)
			s.c.setConnected(m, d.Cmd == "join")

		// lose MEMBER: the messages in flight between the member and the others are lost.
		case "lose":
			s.dropMessages(m)

		// flush MEMBER: the member's state is flushed, so that it survives a crash.
		case "flush":
			must(m.state.Flush())
		// truncate MEMBER: the logs drop the entries that the flushed state covers.
		case "truncate":
			for g, store := range m.stores {
				durable, err := store.DurableApplied()
				must(err)
				must(m.logOf[g].Truncate(durable.Index))
			}

		// crash MEMBER: the member loses power, and with it all unsynced data.
		// start MEMBER: the member starts again.
		case "crash":
			m.crash(false, false)
			s.printer.forget(m.id)
		case "start":
			m.open()

		default:
			d.Fatalf(s.t, "no such command")
		}
	}
}

// dropMessages drops the messages in flight from or to a member.
func (s *script) dropMessages(m *member) {
	for _, o := range s.c.members {
		s.c.net.drop(m.id, o.id)
		s.c.net.drop(o.id, m.id)
	}
}

// member returns the member with the given name, or nil if there is none.
func (s *script) member(name string) *member {
	i := slices.IndexFunc(s.c.members, func(m *member) bool { return m.name() == name })
	if i < 0 {
		return nil
	}
	return s.c.members[i]
}

// groupIndexes returns the indexes of the named groups, or of all groups if names is empty.
func (s *script) groupIndexes(names []string) (all []int) {
	if len(names) == 0 {
		names = s.groups
	}
	for _, name := range names {
		g := slices.Index(s.groups, name)
		require.GreaterOrEqual(s.t, g, 0, name)
		all = append(all, g)
	}
	return all
}

func anyAction(action) bool { return true }

// act runs the members' pending actions until none is left. It skips actions for which the callback returns false.
func (s *script) act(members []*member, may func(action) bool) {
	for range 100_000 {
		s.c.collectActions()
		i := slices.IndexFunc(s.c.enabledActions, func(a action) bool {
			return slices.Contains(members, a.m) && may(a)
		})
		if i < 0 {
			return
		}
		s.c.now++
		s.c.act(s.c.enabledActions[i])
		s.c.afterStep()
	}
	s.t.Fatal("the members did not become idle: " + s.c.describe())
}
