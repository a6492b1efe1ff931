package sequencer

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/cockroachdb/datadriven"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/steps"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// TestScripts runs the scenarios in testdata. There is one member, with the groups core, events, leases and pods.
// A key pods/a belongs to the group pods. The script controls when the member leads core, when a batch of
// transactions is evaluated, and when the power is lost. Everything else happens immediately.
//
// The output shows the changes:
//
//	core decides 5          core has applied the decision with the id 5
//	pods completes 5        pods has applied its part of it
//	pods/a@3 is there       the state has the key pods/a, with revision 3
//	put pods/a: revision 3  the client gets this answer.
func TestScripts(t *testing.T) {
	datadriven.Walk(t, "testdata", func(t *testing.T, path string) {
		synctest.Test(t, func(t *testing.T) {
			s := &script{fs: engine.NewCrashableMem()}
			s.start(t)
			s.lastState = s.currentState(t)
			defer func() { s.rig.stop() }()
			datadriven.RunTest(t, path, s.step)
		})
	})
}

type script struct {
	fs  *engine.MemFS
	rig *rig
	// evaluation evaluates the waiting batch. The script's command "evaluate" calls it.
	evaluation func()
	// keys lists the keys that clients have put.
	keys  []string
	calls []scriptCall
	// lastState is the state that was printed last.
	lastState scriptState
	out       strings.Builder
}

type scriptCall struct {
	name string
	done chan answer
}

// scriptState holds the parts of the member's state that the script prints.
type scriptState struct {
	epoch uint64
	held  mvcc.GroupSet
	// revisions holds the revision of each key in script.keys, or "" for a missing key.
	revisions []string
	// decided is the ID of the last decision.
	decided uint64
	// completed holds the last decision that each group has completed.
	completed []uint64
}

func (s *script) printf(format string, args ...any) { fmt.Fprintf(&s.out, format+"\n", args...) }

// step runs the commands of a step, one per line.
func (s *script) step(t *testing.T, d *datadriven.TestData) string {
	t.Helper()
	s.out.Reset()
	steps.Each(t, d, s.run)
	return s.out.String()
}

func (s *script) run(t *testing.T, d *datadriven.TestData) {
	t.Helper()
	var args []string
	for _, a := range d.CmdArgs {
		args = append(args, a.Key)
	}
	switch d.Cmd {
	// lead EPOCH: the member is elected leader of core in the term EPOCH.
	// lose: the member loses the leadership.
	case "lead":
		epoch, err := strconv.ParseUint(args[0], 10, 64)
		require.NoError(t, err)
		s.rig.SetLeaderTerm(epoch)
	case "lose":
		s.rig.SetLeaderTerm(0)

	// put KEY...: a client puts a key, or several in one transaction.
	case "put":
		s.put(args)

	// "evaluate [crash=N]" evaluates the waiting batch. With crash=N, the member loses power just before the Nth
	// log sync from now, and then restarts.
	case "evaluate":
		crash := 0
		d.MaybeScanArgs(t, "crash", &crash)
		s.evaluate(t, crash)

	default:
		d.Fatalf(t, "no such command")
	}
	synctest.Wait()
	s.printChanges(t)
}

// start starts the member.
func (s *script) start(t *testing.T) {
	t.Helper()
	s.rig = newRig(t, s.fs)
	s.rig.cfg.GoEvaluate = func(f func()) { s.evaluation = f }
}

func (s *script) put(names []string) {
	txn := &evaluate.Txn{}
	for _, name := range names {
		if !slices.Contains(s.keys, name) {
			s.keys = append(s.keys, name)
			s.lastState.revisions = append(s.lastState.revisions, "")
		}
		txn.Success = append(txn.Success, put("/registry/"+name, "x"))
	}
	op := evaluate.Op(txn)
	if len(names) == 1 {
		op = txn.Success[0]
	}
	s.calls = append(s.calls, scriptCall{"put " + strings.Join(names, " "), s.rig.async(op)})
}

func (s *script) evaluate(t *testing.T, crash int) {
	t.Helper()
	var found *engine.MemFS
	if crash > 0 {
		s.rig.gate.beforeSync = func() {
			if crash--; crash == 0 {
				found = s.fs.CrashClone(engine.CrashCloneCfg{})
			}
		}
	}
	go s.evaluation()
	s.evaluation = nil
	synctest.Wait()
	if crash > 0 {
		t.Fatal("the log was synced fewer than crash=N times")
	}
	if found == nil {
		return
	}
	// Discard everything that happened after the crash point.
	s.rig.stop()
	s.fs = found
	s.calls = nil
	s.start(t)
	s.printf("the power is lost, and the member starts again")
}

func (s *script) currentState(t *testing.T) (k scriptState) {
	t.Helper()
	k.epoch = s.rig.activeEpoch.Load()
	s.rig.mu.Lock()
	if s.rig.round != nil {
		k.held = s.rig.round.groups
	}
	s.rig.mu.Unlock()
	var err error
	k.decided, _, err = s.rig.stores[0].Decision()
	require.NoError(t, err)
	for _, store := range s.rig.stores {
		k.completed = append(k.completed, store.Applied().Completed)
	}
	for _, key := range s.keys {
		_, revision, _ := strings.Cut(s.rig.get("/registry/"+key), "@")
		k.revisions = append(k.revisions, revision)
	}
	return k
}

// printChanges prints what has changed since the last command.
func (s *script) printChanges(t *testing.T) {
	t.Helper()
	now := s.currentState(t)
	if now.decided != s.lastState.decided {
		s.printf("core decides %d", now.decided)
	}
	for i, g := range s.rig.routes.Groups() {
		if now.completed[i] != s.lastState.completed[i] {
			s.printf("%s completes %d", g.Name, now.completed[i])
		}
	}
	for i, key := range s.keys {
		if now.revisions[i] != s.lastState.revisions[i] {
			s.printf("%s@%s is there", key, now.revisions[i])
		}
	}
	if now.epoch != s.lastState.epoch {
		if now.epoch == 0 {
			s.printf("epoch %d ends", s.lastState.epoch)
		} else {
			s.printf("epoch %d begins", now.epoch)
		}
	}
	if now.held != s.lastState.held && now.held != 0 {
		var names []string
		for _, g := range s.rig.routes.Groups() {
			if now.held.Has(g.ID) {
				names = append(names, g.Name)
			}
		}
		s.printf("a batch holds %s", strings.Join(names, " and "))
	}
	s.lastState = now
	s.calls = slices.DeleteFunc(s.calls, func(c scriptCall) bool {
		select {
		case a := <-c.done:
			if a.err != nil {
				s.printf("%s: %v", c.name, a.err)
			} else {
				s.printf("%s: revision %d", c.name, a.res.Revision)
			}
			return true
		default:
			return false
		}
	})
}
