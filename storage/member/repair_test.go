package member_test

import (
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/ports"
	"github.com/pebbledash/pebbledash/pkg/testing/seeds"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/member"
)

// flipInLog flips a bit in the last record of a stopped member's raft log that holds the given text.
func (m *machine) flipInLog(text string) {
	m.t.Helper()
	for name, content := range readTree(m.disk.Load(), "data/member/raft") {
		at := strings.LastIndex(content, text)
		require.Positive(m.t, at)
		overwrite(m.t, m.disk.Load(), name, content[:at]+string(content[at]^1))
	}
}

// awaitSeen waits until all machines remember how far the logs of the others are.
func (c *machines) awaitSeen() {
	c.t.Helper()
	for _, a := range c.all {
		for _, b := range c.all {
			a.await("the marks are not exchanged", func() bool { return a == b || a.awaitReady().HasSeen(b.ready()) })
		}
	}
}

// Two members acknowledge a write, and one of them forgets it. It must not elect the third, which lacks the write.
func TestForgetfulMemberDoesNotVote(t *testing.T) {
	t.Parallel()
	for name, forget := range map[string]func(m *machine, older *engine.MemFS){
		"last record": func(m *machine, _ *engine.MemFS) { m.flipInLog(groupKeys[0]) },
		"rolled back": func(m *machine, older *engine.MemFS) { m.disk.Store(older) },
		"wiped":       func(m *machine, _ *engine.MemFS) { m.wipe() },
	} {
		t.Run(name, simulated(func(t *testing.T) {
			c := newMachines(t, 3, nil)
			complete := c.all[0]
			forgetful := c.all[1]
			lagging := c.all[2]
			forgetful.stop()
			older := forgetful.copyDisk()
			c.start(forgetful)
			c.awaitSeen()
			lagging.kill()
			c.write(forgetful, 1)
			forgetful.kill()
			complete.kill()
			forget(forgetful, older)
			lagging.start()
			forgetful.start()
			forgetful.awaitWaiting("not a healthy quorum")
			require.Nil(t, lagging.ready())
			id := lagging.running.Load().Members()
			lagging.await("it does not know of the repair", func() bool {
				return slices.ContainsFunc(id, func(i member.Info) bool { return lagging.running.Load().RepairOf(i.ID).Step == member.RepairWaiting })
			})
			complete.start()
			c.requireWhole()
		}))
	}
}

// A restarted member must ignore raft until a peer has compared its log with what the peer remembers.
func TestUnvouchedMemberIgnoresRaft(t *testing.T) { simulate(t, testUnvouchedMemberIgnoresRaft) }

func testUnvouchedMemberIgnoresRaft(t *testing.T) {
	c := newMachines(t, 3, nil)
	for _, m := range c.all {
		m.kill()
	}
	m := c.all[0]
	m.start()
	m.await("not open", func() bool { return m.running.Load() != nil })
	term, err := m.running.Load().TermAfterHeartbeat(1, 999)
	require.NoError(t, err)
	require.Less(t, term, uint64(999))
}

// Two wiped members that were told of their loss must not found a cluster when the third is gone. They join it once a
// person has made it the only member, and has added them.
func TestWipedMajorityRemembers(t *testing.T) { simulate(t, testWipedMajorityRemembers) }

func testWipedMajorityRemembers(t *testing.T) {
	c := newMachines(t, 3, nil)
	survivor := c.all[0]
	wiped := c.all[1:]
	c.write(survivor, 4)
	c.awaitSeen()
	for _, m := range wiped {
		m.kill()
		m.wipe()
	}
	for _, m := range wiped {
		m.start()
		m.awaitWaiting("waits for the other members")
	}
	for _, m := range wiped {
		m.awaitWaiting("--force-new-cluster")
	}
	for _, m := range wiped {
		m.kill()
	}
	survivor.kill()
	for _, m := range wiped {
		m.start()
	}
	for _, m := range wiped {
		m.awaitWaiting("no other member answers")
	}
	survivor.cfg.ForceNewCluster = true
	c.start(survivor)
	for _, m := range wiped {
		m.awaitWaiting("etcdctl member add")
		survivor.onceHealthy(func(via *member.Member) error {
			_, _, err := via.MemberAdd(t.Context(), m.cfg.PeerURLs, false)
			return err
		})
		m.awaitReady()
	}
	c.requireWhole()
}

// If nothing listens at the third member's address, two wiped members cannot know better than to found a cluster. When
// that member returns, they stop, and it keeps its data.
func TestYoungStoreGivesWay(t *testing.T) { simulate(t, testYoungStoreGivesWay) }

func testYoungStoreGivesWay(t *testing.T) {
	c := newMachines(t, 3, nil)
	survivor := c.all[0]
	wiped := c.all[1:]
	c.write(survivor, 4)
	c.awaitSeen()
	for _, m := range c.all {
		m.kill()
	}
	for _, m := range wiped {
		m.wipe()
	}
	c.start(wiped...)
	survivor.start()
	for _, m := range wiped {
		m.await("still serving", func() bool { return m.status.Load().Step == member.RepairWaiting })
	}
	survivor.kill()
	survivor.cfg.ForceNewCluster = true
	c.all = c.all[:1]
	c.start(survivor)
	c.requireWhole()
}

// A damaged member may have the last copy of the data. It must not exchange that for an empty store.
func TestLastCopyIsNotRepaired(t *testing.T) { simulate(t, testLastCopyIsNotRepaired) }

func testLastCopyIsNotRepaired(t *testing.T) {
	c := newMachines(t, 3, nil)
	last := c.all[0]
	wiped := c.all[1:]
	c.write(last, 1)
	c.awaitSeen()
	for _, m := range c.all {
		m.kill()
	}
	for _, m := range wiped {
		m.wipe()
	}
	c.start(wiped...)
	last.flipInLog(groupKeys[0])
	for _, unreadable := range []string{"notes", "SEEN", "ORIGIN"} {
		overwrite(t, last.disk.Load(), "data/member/"+unreadable, "garbage")
		before := readTree(last.disk.Load(), "data")
		last.start()
		last.awaitWaiting("the last copy")
		last.stop()
		require.True(t, maps.Equal(before, readTree(last.disk.Load(), "data")), unreadable)
	}
}

// A member with damage in cold data must keep serving while the others could not repair it. Its history survives a repair.
func TestColdDamageWaitsForSoundQuorum(t *testing.T) {
	t.Parallel()
	harm := cell{file: "state/*.blob", fault: "truncated", role: "follower"}
	c, m, _ := harm.prepare(t)
	m.await("not dispensable", func() bool { return m.awaitReady().CheckDispensable(t.Context()) == nil })
	other := c.all[2]
	other.stop()
	other.cfg.FileCheckInterval = time.Hour
	c.start(other)
	require.ErrorContains(t, m.awaitReady().CheckDispensable(t.Context()), "have found their own files intact")

	damaged := m.ready()
	overwrite(t, m.disk.Load(), "data/member/history/witness", "x")
	harm.harm(t, m, nil, c.rng)
	damaged.CheckFiles(t.Context())
	other.awaitReady().CheckFiles(t.Context())
	m.await("not stopped", func() bool { return damaged.Err() != nil })
	c.requireWhole()
	require.NotEqual(t, damaged.Status().MemberID, m.awaitReady().Status().MemberID)
	require.Contains(t, readTree(m.disk.Load(), "data/member/history"), "data/member/history/witness")
}

// A host that does not answer may have the data. A majority without data must wait for it.
func TestFoundersWaitForSilentHost(t *testing.T) { simulate(t, testFoundersWaitForSilentHost) }

func testFoundersWaitForSilentHost(t *testing.T) {
	c := newMachines(t, 3, withStableLeader)
	for _, m := range c.all {
		m.kill()
	}
	silent, err := listen(c.all[0].addr)
	require.NoError(t, err)
	defer silent.Close()
	var dropped atomic.Int64
	go func() {
		for conn, err := silent.Accept(); err == nil; conn, err = silent.Accept() {
			dropped.Add(1)
			conn.Close()
		}
	}()
	logs := map[*machine]*logRecorder{}
	for _, m := range c.all[1:] {
		m.wipe()
		logs[m] = newLog(t)
		m.cfg.Logger = slog.New(logs[m])
		m.start()
	}
	for m, log := range logs {
		m.await("not waiting", func() bool {
			return log.count("waiting for an initial member, in case it knows of the cluster's data") >= 2 || m.ready() != nil
		})
		require.Nil(t, m.ready())
		m.stop()
	}
	require.Positive(t, dropped.Load())
}

// If a majority has lost writes unnoticed, the member that has them must stop and say so, and keep them.
func TestDivergedMemberKeepsItsData(t *testing.T) { simulate(t, testDivergedMemberKeepsItsData) }

func testDivergedMemberKeepsItsData(t *testing.T) {
	c := newMachines(t, 3, nil)
	complete := c.all[0]
	forgetful := c.all[1]
	lagging := c.all[2]
	lagging.kill()
	// Let any election end before the copy. TestReusedTermIsNoticed has a majority that forgets a term too.
	c.write(complete, len(groupKeys))
	older := forgetful.copyDisk()
	c.write(complete, 16)
	complete.kill()
	forgetful.kill()
	forgetful.disk.Store(older)
	c.start(forgetful, lagging)
	for range 2 {
		complete.start()
		require.ErrorContains(t, complete.awaitExit(), "the other members have lost committed writes")
	}
	forgetful.kill()
	lagging.kill()
	complete.cfg.ForceNewCluster = true
	c.all = c.all[:1]
	c.start(complete)
	c.requireWhole()
	complete.stop()
	complete.cfg.ForceNewCluster = false
	c.start(complete)
}

// A majority that was rolled back across an election uses the same term again. The member with the lost writes must stop,
// whether the new log is shorter than its own or longer. The majority is a sole voter, whose terms are predictable.
func TestReusedTermIsNoticed(t *testing.T) { simulate(t, testReusedTermIsNoticed) }

func testReusedTermIsNoticed(t *testing.T) {
	const lostWrites = 32
	for _, newWrites := range []int{len(groupKeys), 3 * lostWrites} {
		c := newMachines(t, 1, nil)
		voter := c.all[0]
		addrs, err := ports.Free(1)
		require.NoError(t, err)
		cfg := voter.cfg
		cfg.Name = "learner"
		cfg.PeerURLs = []string{"http://" + addrs[0]}
		cfg.Join = true
		cfg.InitialCluster += ",learner=" + cfg.PeerURLs[0]
		_, _, err = voter.awaitReady().MemberAdd(t.Context(), cfg.PeerURLs, true)
		require.NoError(t, err)
		learner := newMachine(t, cfg, addrs[0])
		c.start(learner)
		voter.stop()
		older := voter.copyDisk()
		live := func(writes int) (terms []uint64) {
			c.start(voter)
			c.write(voter, writes)
			for _, g := range voter.awaitReady().Groups() {
				terms = append(terms, g.Term)
			}
			return terms
		}
		lost := live(lostWrites)
		learner.await("does not catch up", func() bool {
			got, err := readAll(t.Context(), learner.ready())
			return err == nil && len(got) == lostWrites
		})
		learner.kill()
		voter.kill()
		voter.disk.Store(older)
		require.Equal(t, lost, live(newWrites))
		learner.start()
		require.ErrorContains(t, learner.awaitExit(), "used its term again")
		c.write(voter, 1)
	}
}

// A second process with a member's flags must not get that member replaced, whether the member runs or not.
func TestTwoProcessesUnderOneName(t *testing.T) { simulate(t, testTwoProcessesUnderOneName) }

func testTwoProcessesUnderOneName(t *testing.T) {
	c := newMachines(t, 3, nil)
	c.awaitSeen()
	first := c.all[2]
	id := first.awaitReady().Status().MemberID
	addrs, err := ports.Free(1)
	require.NoError(t, err)
	second := newMachine(t, first.cfg, addrs[0])
	second.start()
	second.awaitWaiting("another process still runs")
	first.stop()
	second.awaitWaiting("was not confirmed")
	c.start(first)
	require.Equal(t, id, first.awaitReady().Status().MemberID)
	c.requireWhole()
}

// A directory from before a repair has an ID that the cluster has removed. It is repaired again.
func TestRollbackToBeforeRepair(t *testing.T) { simulate(t, testRollbackToBeforeRepair) }

func testRollbackToBeforeRepair(t *testing.T) {
	c := newMachines(t, 3, nil)
	c.awaitSeen()
	m := c.all[0]
	m.stop()
	older := m.copyDisk()
	m.wipe()
	c.start(m)
	c.write(m, 4)
	m.kill()
	m.disk.Store(older)
	m.start()
	c.requireWhole()
}

func TestRecurringRepairsBlameTheDisk(t *testing.T) { simulate(t, testRecurringRepairsBlameTheDisk) }

func testRecurringRepairsBlameTheDisk(t *testing.T) {
	c := newMachines(t, 3, nil)
	m := c.all[0]
	for range 4 {
		c.write(m, 1)
		m.kill()
		m.flipInLog(groupKeys[0])
		m.start()
	}
	require.ErrorContains(t, m.awaitExit(), "repaired 3 times within a day, so the disk is probably failing")
}

// A read that fails once on all members must need no person and no replacement.
func TestPassingReadErrorOnAllMembers(t *testing.T) { simulate(t, testPassingReadErrorOnAllMembers) }

func testPassingReadErrorOnAllMembers(t *testing.T) {
	c := newMachines(t, 3, nil)
	c.write(c.all[0], 8)
	before := c.all[0].awaitReady().Members()
	for _, m := range c.all {
		var hasFailed atomic.Bool
		m.inject.Store(new(func(op errorfs.Op) error {
			if op.Kind == errorfs.OpFileReadAt && strings.Contains(op.Path, "/raft/") && !hasFailed.Swap(true) {
				return syscall.EIO
			}
			return nil
		}))
		running := m.ready()
		running.CheckFiles(t.Context())
		require.True(t, hasFailed.Load())
		require.NoError(t, running.Err())
		// A request that meets such an error stops the member.
		running.Fail(engine.Damaged("data/member/state", syscall.EIO))
	}
	c.requireWhole()
	require.Equal(t, before, c.all[0].awaitReady().Members())
}

// cutPowerAt cuts a machine's power at the nth operation that isStep selects. It returns a function that reports whether
// that has happened. If so, that function ends the process, and leaves a random part of the unsynced pages.
func (m *machine) cutPowerAt(n int, isStep func(errorfs.Op) bool) (finish func() bool) {
	var steps atomic.Int64
	var cut atomic.Pointer[engine.MemFS]
	m.inject.Store(new(func(op errorfs.Op) error {
		if isStep(op) && steps.Add(1) == int64(n) {
			m.isDead.Store(true)
			cut.Store(m.cutDisk(50, uint64(n)))
		}
		return nil
	}))
	return func() bool {
		if cut.Load() == nil {
			return false
		}
		m.kill()
		m.inject.Store(nil)
		m.disk.Store(cut.Load())
		return true
	}
}

func isSync(op errorfs.Op) bool {
	return op.Kind == errorfs.OpFileSync || op.Kind == errorfs.OpFileSyncData
}

// TestPowerCutAtEachStepOfRepair cuts the power of the damaged member, or of another, before each of its syncs.
func TestPowerCutAtEachStepOfRepair(t *testing.T) {
	t.Parallel()
	stride := 1
	if !*allCells {
		stride = 200 / scaleForShort(20)
	}
	for victim, name := range []string{"damaged", "leader"} {
		t.Run(name, simulated(func(t *testing.T) {
			c := newMachines(t, 3, nil)
			m := c.all[0]
			cuts := 0
			for step, wasCut := 1+int(seeds.First()%uint64(stride)), true; wasCut; step += stride {
				c.write(m, 1)
				m.kill()
				m.flipInLog(groupKeys[0])
				_ = m.disk.Load().Remove("data/member/REPAIR") // Forget the earlier repairs.
				require.NoError(t, engine.SyncDir(m.disk.Load(), "data/member"))
				c.write(c.all[1], 1)
				target := c.all[victim]
				if other := c.all[2].ready(); victim > 0 && other.Leader() == other.Status().MemberID {
					target = c.all[2]
				}
				finish := target.cutPowerAt(step, func(op errorfs.Op) bool { return isSync(op) && m.ready() == nil })
				m.start()
				m.await("neither cut nor repaired", func() bool {
					wasCut = finish()
					return wasCut || (m.ready() != nil && !target.isDead.Load())
				})
				if wasCut {
					cuts++
					target.start()
				}
				c.requireWhole()
			}
			require.Positive(t, cuts)
			t.Logf("%d power cuts", cuts)
		}))
	}
}

// Power cuts that tear a write must need no person and no repair, on one member or on all.
func TestTornWritesAreNoDamage(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct{ members, cut int }{{1, 1}, {3, 1}, {3, 3}} {
		t.Run(fmt.Sprint(tc.cut, " of ", tc.members), simulated(func(t *testing.T) {
			log := &logRecorder{slog.DiscardHandler, new(sync.Mutex), new([]string)}
			c := newMachines(t, tc.members, func(cfg *member.Config) { cfg.AutoRepair = false })
			const torn = "ignoring an incomplete record at the end of the raft log; this is normal after a crash during a write"
			for round := 0; log.count(torn) < 3; round++ {
				require.Less(t, round, 100, "no write was torn")
				c.write(c.all[0], 2)
				// Any sync can cut the power, so take the member before the fault is armed.
				running := c.all[0].running.Load()
				var disks [3]atomic.Pointer[engine.MemFS]
				var once sync.Once
				c.all[0].inject.Store(new(func(op errorfs.Op) error {
					if isSync(op) && strings.Contains(op.Path, "/raft/") {
						once.Do(func() {
							for _, m := range c.all[:tc.cut] {
								m.isDead.Store(true)
							}
							for i, m := range slices.Backward(c.all[:tc.cut]) {
								disks[i].Store(m.cutDisk(60, uint64(round)))
							}
						})
					}
					return nil
				}))
				long := make([]byte, 40<<10)
				for i := range long {
					long[i] = byte(c.rng.Uint32())
				}
				go func() {
					_, _ = running.Do(t.Context(), &evaluate.Put{Key: []byte("long"), Value: long}, evaluate.TableVersion{})
				}()
				c.all[0].await("no power cut", func() bool { return disks[0].Load() != nil })
				for i, m := range c.all[:tc.cut] {
					m.kill()
					m.disk.Store(disks[i].Load())
					m.cfg.Logger = slog.New(log)
				}
				c.start(c.all[:tc.cut]...)
				c.requireWhole()
			}
		}))
	}
}

func TestWALDir(t *testing.T) { simulate(t, testWALDir) }

func testWALDir(t *testing.T) {
	c := newMachines(t, 3, nil)
	m := c.all[0]
	c.write(m, 4)
	id := m.awaitReady().Status().MemberID
	restart := func(walDir string) {
		m.stop()
		m.cfg.WALDir = walDir
		m.start()
	}

	// An existing log stays where it is, until it is moved.
	restart("wal")
	c.write(m, 4)
	m.stop()
	require.Empty(t, readTree(m.disk.Load(), "wal"))
	require.NoError(t, m.disk.Load().Rename("data/member/raft", "wal"))
	restart("wal")
	c.write(m, 4)
	require.Equal(t, id, m.awaitReady().Status().MemberID)
	require.Empty(t, readTree(m.disk.Load(), "data/member/raft"))

	restart("")
	require.ErrorContains(t, m.awaitExit(), `is in "wal": set --wal-dir`)
	_, missing := requireSalvage(t, m, c.acked)
	require.Zero(t, missing)

	// The loss of either volume is repaired.
	for _, lost := range []string{"wal", "data"} {
		m.stop()
		require.NoError(t, errors.Join(m.disk.Load().RemoveAll(lost), engine.SyncDir(m.disk.Load(), "")))
		restart("wal")
		c.requireWhole()
		require.NotEqual(t, id, m.awaitReady().Status().MemberID)
		id = m.awaitReady().Status().MemberID
		require.Len(t, readTree(m.disk.Load(), "wal"), 4, "want a segment, OWNER, STORE and DATADIR")
		require.Empty(t, readTree(m.disk.Load(), "data/member/raft"))
	}

	restart("typo")
	require.ErrorContains(t, m.awaitExit(), `is in "wal", not in --wal-dir=typo`)

	// The volume is missing at one start, and back at the next.
	rename := func(from, to string) {
		m.stop()
		require.NoError(t, errors.Join(m.disk.Load().Rename(from, to), engine.SyncDir(m.disk.Load(), "")))
	}
	rename("wal", "unmounted")
	restart("wal")
	c.requireWhole()
	rename("wal", "hidden")
	rename("unmounted", "wal")
	restart("wal")
	c.requireWhole()
	require.Len(t, m.aside("*", "raft/*.log"), 2, "the logs from before the loss of the data, and from before the missing mount")
}
