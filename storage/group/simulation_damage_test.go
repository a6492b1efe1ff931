package group_test

import (
	"io"
	"math/rand/v2"
	"slices"
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/raftlog"
)

// canDamage reports whether the cluster can lose a voter's data, and has an ID to spare.
func (c *cluster) canDamage() bool {
	m := c.sequencer()
	if m == nil || len(c.members) >= maxMembers-2 {
		return false
	}
	voters := m.core().Replicas().Voters
	return len(voters) >= 3 && !slices.ContainsFunc(voters, func(id uint64) bool { return !c.members[id-1].up })
}

// damage harms a voter's files at the worst time: a bare quorum has committed entries, and the rest of that quorum is
// down. The entries are lost if the victim votes. REQUIRES: canDamage.
func (c *cluster) damage() {
	c.faults.fault = 0
	c.faults.tick = 60
	var voters []*member
	for _, id := range c.sequencer().core().Replicas().Voters {
		voters = append(voters, c.members[id-1])
	}
	c.rng.Shuffle(len(voters), func(i, j int) { voters[i], voters[j] = voters[j], voters[i] })
	victim := voters[0]
	quorum := len(voters)/2 + 1
	if c.rng.IntN(5) == 0 {
		// A second process has the victim's name and no data. The first keeps running, and may return at any time.
		c.tally.Twins++
		c.setConnected(victim, false)
		c.repair(victim)
		return
	}
	for _, m := range voters[quorum:] {
		c.setConnected(m, false)
	}
	older := victim.copyFiles()
	revisions := len(c.truth.revisions)
	for until := c.now + 2000; len(c.truth.revisions) < revisions+3 && c.now < until; {
		c.step()
	}
	seen := victim.harm(older)
	for _, m := range voters[1:quorum] {
		c.powerOff(m)
	}
	c.healNetwork()
	if victim.gone = !victim.mayVote(seen); !victim.gone {
		c.tally.Harmless++
		victim.open()
	}
	for range 600 {
		c.step()
	}
	if victim.gone {
		c.repair(victim)
	}
}

// files is a copy of a member's files.
type files struct {
	log, state *engine.MemFS
	mark       raftlog.Mark
}

func (m *member) copyFiles() files {
	all := engine.CrashCloneCfg{UnsyncedDataPercent: 100, RNG: rand.New(rand.NewPCG(0, 0))}
	f := files{log: m.logFS.CrashClone(all), state: m.stateFS.CrashClone(all)}
	if m.logs != nil {
		f.mark = m.logs.Mark()
	}
	return f
}

// harm kills the member and damages its files. If only its peers can notice that, it returns the mark that they have seen.
func (m *member) harm(older files) (seen raftlog.Mark) {
	mark := m.copyFiles().mark
	kind := m.c.rng.IntN(9)
	m.c.trace("member %d is killed, and suffers harm %d", m.id, kind)
	m.crash(true, true)
	switch kind {
	case 0:
		m.logFS = engine.NewCrashableMem()
		m.stateFS = engine.NewCrashableMem()
		return mark
	case 1:
		m.logFS = older.log
		m.stateFS = older.state
		return mark
	case 2, 3:
		m.stateFS = older.state
	case 4:
		m.stateFS = engine.NewCrashableMem()
	default:
		from := mark.Offset / 2
		if older.mark.Segment == mark.Segment {
			from = min(older.mark.Offset, mark.Offset-1)
		}
		m.editNewestSegment(func(b []byte) []byte {
			switch kind {
			case 5:
				b[from+m.c.rng.Int64N(mark.Offset-from)] ^= 1 << m.c.rng.IntN(8)
			case 6:
				b = b[:from]
			default:
				clear(b[from:])
			}
			return b
		})
	}
	return raftlog.Mark{}
}

func (m *member) editNewestSegment(edit func([]byte) []byte) {
	names, err := m.logFS.List("log")
	must(err)
	path := "log/" + slices.Max(slices.DeleteFunc(names, func(name string) bool { return !strings.HasSuffix(name, ".log") }))
	f, err := m.logFS.Open(path)
	must(err)
	content, err := io.ReadAll(f)
	must(err)
	must(f.Close())
	f, err = m.logFS.Create(path, vfs.WriteCategoryUnspecified)
	must(err)
	_, err = f.Write(edit(content))
	must(err)
	must(f.Sync())
	must(f.Close())
	must(engine.SyncDir(m.logFS, "log"))
}

// mayVote makes the checks of a start in storage/member (DataDir.examine and Gate.exchange), on a copy of the files.
func (m *member) mayVote(seen raftlog.Mark) bool {
	f := m.copyFiles()
	logs, err := m.c.openLogFiles(f.log)
	if err != nil {
		return false
	}
	state := m.c.openState(f.state)
	defer func() {
		must(logs.Close())
		must(state.Close())
	}()
	return !logs.Mark().Before(seen) && !slices.ContainsFunc(m.c.groups, func(g mvcc.GroupID) bool {
		store, err := mvcc.Open(state, g)
		must(err)
		log, err := group.OpenLog(logs, g)
		return err != nil || log.CheckState(store) != nil
	})
}

// repair replaces a member as membership.Reconfig.ServeReplace and guard.Recovery.Finish do. During one of the three
// changes, members lose their power at a random step.
func (c *cluster) repair(old *member) {
	c.faults = faults{tick: 150, request: 60, colocateLeaders: true}
	id := uint64(len(c.members) + 1)
	killed := c.rng.IntN(3)
	for i, change := range []memberChange{{group.AddLearner, id}, {group.RemoveReplica, old.id}, {group.AddVoter, id}} {
		step := changeStep(c.rng.IntN(int(changeSteps)))
		g := c.rng.IntN(len(c.groups))
		mustKill := i == killed
		c.watchedConfChange = watchedChange{}
		c.runUntil("the repair does not end", func() bool {
			if w := &c.watchedConfChange; mustKill && w.m != nil && (w.g == g || step == changeAnswered) && w.hasReached(step) {
				mustKill = false
				*[...]*int{&c.tally.KilledAdding, &c.tally.KilledRemoving, &c.tally.KilledPromoting}[i]++
				c.powerOffAround(w.m)
			}
			return c.pursue(change, old)
		})
		if i > 0 {
			c.healNetwork()
		}
	}
	c.tally.Repairs++
}

// pursue has a sequencer other than old begin the change. It reports whether the change is complete.
func (c *cluster) pursue(change memberChange, old *member) bool {
	m := c.randomMember(func(m *member) bool { return m.up && m.isSequencer && m != old })
	if m == nil || m.inConfChange {
		return false
	}
	if r := m.core().Replicas(); r.Equal(change.after(r)) {
		return true
	}
	if change.kind != group.AddVoter || (c.members[change.id-1].up && c.members[change.id-1].ready) {
		c.change(m, change)
	}
	return false
}
