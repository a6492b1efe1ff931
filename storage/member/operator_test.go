package member_test

import (
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/member"
)

// The tests in this file do what operators do, by mistake or on purpose.

// aside returns the paths of the matching files in the folders of the given kind.
func (m *machine) aside(kind, pattern string) (found []string) {
	for name := range readTree(m.disk.Load(), "data") {
		if ok, _ := filepath.Match("data/member/"+kind+"/*/"+pattern, name); ok {
			found = append(found, name)
		}
	}
	return found
}

// copyBack copies the files below a path from another disk, and deletes none.
func (m *machine) copyBack(from *engine.MemFS, path string) {
	for name, content := range readTree(from, path) {
		_ = m.disk.Load().Remove(name)
		overwrite(m.t, m.disk.Load(), name, content)
	}
}

// replaceWith replaces the given paths with those of another disk.
func (m *machine) replaceWith(from *engine.MemFS, paths ...string) {
	for _, path := range paths {
		require.NoError(m.t, errors.Join(m.disk.Load().RemoveAll(path), engine.SyncDir(m.disk.Load(), filepath.Dir(path))))
		m.copyBack(from, path)
	}
}

// requireRefusal starts the member, and requires that it exits without changing a file.
func (m *machine) requireRefusal(reason string) {
	m.t.Helper()
	before := readTree(m.disk.Load(), "")
	require.NotEmpty(m.t, before)
	m.start()
	require.ErrorContains(m.t, m.awaitExit(), reason)
	require.True(m.t, maps.Equal(before, readTree(m.disk.Load(), "")), "a refused start has changed files")
}

func (c *machines) ids() (ids []uint64) {
	for _, m := range c.all {
		ids = append(ids, m.awaitReady().Status().MemberID)
	}
	return ids
}

func TestForeignLogIsUntouched(t *testing.T) { simulate(t, testForeignLogIsUntouched) }

func testForeignLogIsUntouched(t *testing.T) {
	withWAL := func(cfg *member.Config) { cfg.WALDir = "wal" }
	c := newMachines(t, 3, withWAL)
	other := newMachines(t, 1, withWAL).all[0]
	m := c.all[0]
	c.awaitSeen()
	other.kill()
	m.kill()
	own := m.copyDisk()
	m.replaceWith(other.copyDisk(), "wal")
	m.requireRefusal("holds the raft log of member")
	overwrite(t, m.disk.Load(), "wal/OWNER", "garbage")
	m.requireRefusal("cannot read whose raft log")
	require.NoError(t, m.disk.Load().RemoveAll("data"))
	m.replaceWith(other.copyDisk(), "wal")
	m.requireRefusal("holds the raft log of member")
	require.NoError(t, m.disk.Load().Remove("wal/OWNER"))
	m.requireRefusal("holds the raft log of an unknown member")

	m.disk.Store(own)
	m.cfg.WALDir = ""
	failReads(m, "data/member/WALDIR")
	m.requireRefusal("cannot read where the raft log")
}

func TestLogOfEarlierStoreIsRefused(t *testing.T) { simulate(t, testLogOfEarlierStoreIsRefused) }

func testLogOfEarlierStoreIsRefused(t *testing.T) {
	c := newMachines(t, 1, func(cfg *member.Config) { cfg.WALDir = "wal" })
	m := c.all[0]
	c.write(m, 8)
	m.kill()
	earlier := m.copyDisk()
	m.wipe()
	c.start(m)
	m.kill()
	m.replaceWith(earlier, "wal")
	m.requireRefusal("does not name the store")
}

// An unreadable verdict does not cancel a repair. And a damaged copy that is older than the member may be a backup.
func TestDoubtfulFilesStay(t *testing.T) { simulate(t, testDoubtfulFilesStay) }

func testDoubtfulFilesStay(t *testing.T) {
	c := newMachines(t, 3, nil)
	m := c.all[0]
	c.awaitSeen()
	m.stop()
	overwrite(t, m.disk.Load(), "data/member/REPAIR", "garbage")
	c.start(m)
	require.Len(t, m.aside("stray", "VERSION"), 1)

	c.write(m, 1)
	c.awaitSeen()
	backup := m.copyDisk()
	c.write(m, 1)
	c.awaitSeen()
	m.kill()
	m.disk.Store(backup)
	m.flipInLog(groupKeys[0])
	c.start(m)
	require.Len(t, m.aside("stray", "VERSION"), 2)
}

func TestDamagedLogStaysBesideDamagedState(t *testing.T) {
	simulate(t, testDamagedLogStaysBesideDamagedState)
}

func testDamagedLogStaysBesideDamagedState(t *testing.T) {
	c := newMachines(t, 1, nil)
	m := c.all[0]
	c.write(m, 8)
	require.NoError(t, m.awaitReady().Flush())
	m.flipInLog(groupKeys[0])
	cell{file: "state/*.blob", fault: "zeros"}.harm(t, m, nil, c.rng)
	logs := slices.Collect(maps.Keys(readTree(m.disk.Load(), "data/member/raft")))
	m.awaitReady().CheckFiles(t.Context())
	require.NotEmpty(t, readTree(m.disk.Load(), logs[0]))
	require.ErrorContains(t, m.awaitExit(), "pebbledash salvage")
}

func TestWrongDataDirIsRefused(t *testing.T) { simulate(t, testWrongDataDirIsRefused) }

func testWrongDataDirIsRefused(t *testing.T) {
	c := newMachines(t, 3, nil)
	c.awaitSeen()
	m := c.all[0]
	m.stop()
	m.wipe()
	c.start(m) // The cluster must know the path of a repaired member too.
	c.awaitSeen()
	ids := c.ids()
	m.stop()
	m.cfg.DataDir = "typo"
	m.requireRefusal("check --data-dir")
	m.cfg.DataDir = "data"
	c.start(m)
	require.Equal(t, ids, c.ids())
}

// Damaged files stay for a week, or until a purge. Intact ones stay until a person deletes them.
func TestOldFilesAreKept(t *testing.T) { simulate(t, testOldFilesAreKept) }

func testOldFilesAreKept(t *testing.T) {
	c := newMachines(t, 3, nil)
	m := c.all[0]
	for range 2 {
		c.write(m, 1)
		c.awaitSeen()
		m.kill()
		m.flipInLog(groupKeys[0])
		c.start(m)
	}
	m.stop()
	backup := m.copyDisk()
	c.start(m)
	c.write(m, 1)
	c.awaitSeen()
	m.stop()
	m.disk.Store(backup)
	c.start(m)
	dates := m.aside("*", "EXPIRES")
	require.Len(t, dates, 2)
	require.Len(t, m.aside("stray", "raft/*.log"), 1)

	m.stop()
	overwrite(t, m.disk.Load(), dates[0], "1999")
	c.start(m)
	m.await("nothing expires", func() bool { return len(m.aside("*", "EXPIRES")) < 2 })
	require.Len(t, m.aside("damaged", "raft/*.log"), 1)

	require.ErrorContains(t, m.awaitReady().EraseCopies(0), "data/member/stray/")
	require.Len(t, m.aside("damaged", "raft/*.log"), 1, "an earlier purge has reached these files")
	require.ErrorContains(t, m.awaitReady().EraseCopies(1), "data/member/stray/")
	require.Empty(t, m.aside("damaged", "*"))
	require.Len(t, m.aside("stray", "raft/*.log"), 1)
}

func TestNewestCopyIsNotRepairedFromOlderOnes(t *testing.T) {
	simulate(t, testNewestCopyIsNotRepairedFromOlderOnes)
}

func testNewestCopyIsNotRepairedFromOlderOnes(t *testing.T) {
	c := newMachines(t, 3, nil)
	newest := c.all[0]
	others := c.all[1:]
	var older []*engine.MemFS
	for _, m := range others {
		m.stop()
		older = append(older, m.copyDisk())
	}
	c.start(others...)
	c.write(newest, 60)
	c.awaitSeen()
	for _, m := range c.all {
		m.kill()
	}
	for i, m := range others {
		m.disk.Store(older[i])
	}
	c.start(others...)
	newest.flipInLog(groupKeys[0])
	newest.start()
	require.ErrorContains(t, newest.awaitExit(), "may have the last copy of some writes")
	_, missing := requireSalvage(t, newest, c.acked)
	require.LessOrEqual(t, missing, 4)
}

// Members that wait for a repair must notice that their data is back, even if the file REPAIR stays.
func TestVerdictEndsWithItsFiles(t *testing.T) { simulate(t, testVerdictEndsWithItsFiles) }

func testVerdictEndsWithItsFiles(t *testing.T) {
	c := newMachines(t, 3, nil)
	c.write(c.all[0], 4)
	c.awaitSeen()
	ids := c.ids()
	volumes := map[*machine]*engine.MemFS{}
	for _, m := range c.all[1:] {
		m.stop()
		volumes[m] = m.copyDisk()
		m.wipe()
	}
	for m := range volumes {
		m.start()
		m.awaitWaiting("waits for the other members")
		require.NotEmpty(t, readTree(m.disk.Load(), "data/member/REPAIR"))
	}
	c.all[0].stop()
	for m, volume := range volumes {
		m.copyBack(volume, "data")
	}
	c.all[0].start()
	c.requireWhole()
	require.Equal(t, ids, c.ids())
}

func TestVerdictEndsWithItsCluster(t *testing.T) { simulate(t, testVerdictEndsWithItsCluster) }

func testVerdictEndsWithItsCluster(t *testing.T) {
	c := newMachines(t, 3, nil)
	c.awaitSeen()
	old := c.all[0].awaitReady().Status().ClusterID
	for _, m := range c.all[1:] {
		m.stop()
		m.wipe()
	}
	for _, m := range c.all[1:] {
		m.start()
		m.awaitWaiting("waits for the other members")
	}
	c.all[0].stop()
	c.all[0].wipe()
	for _, m := range c.all[:2] { // The third goes on waiting.
		m.stop()
		m.cfg.ClusterToken = "second"
	}
	c.start(c.all[:2]...)
	require.NotEqual(t, old, c.all[1].awaitReady().Status().ClusterID)
}

// Copies of three moments: the newest must win, although the other two are a majority.
func TestVolumeSnapshotsOfDifferentMoments(t *testing.T) {
	simulate(t, testVolumeSnapshotsOfDifferentMoments)
}

func testVolumeSnapshotsOfDifferentMoments(t *testing.T) {
	c := newMachines(t, 3, nil)
	ids := c.ids()
	copies := []*engine.MemFS{}
	for _, m := range c.all {
		c.write(m, 8)
		c.awaitSeen()
		copies = append(copies, m.copyDisk())
	}
	for i, m := range c.all {
		m.kill()
		m.disk.Store(copies[i])
	}
	c.all[2].start()
	c.all[0].start()
	c.all[0].awaitWaiting("start the other members")
	c.all[1].start()
	c.requireWhole()
	require.NotEmpty(t, append(c.all[0].aside("damaged", "VERSION"), c.all[1].aside("damaged", "VERSION")...), "no member has resumed")
	require.Equal(t, ids[2], c.ids()[2])

	ids = c.ids() // The peers must have forgotten the marks of the lost logs.
	for _, m := range c.all {
		m.stop()
		c.start(m)
	}
	require.Equal(t, ids, c.ids())
}

// A bad byte in an applied entry must not break the quorum, whether the member runs or starts.
func TestDamageInAppliedEntry(t *testing.T) { simulate(t, testDamageInAppliedEntry) }

func testDamageInAppliedEntry(t *testing.T) {
	c := newMachines(t, 3, nil)
	m := c.all[0]
	ids := c.ids()
	c.all[2].stop()
	c.write(m, 4)
	running := m.awaitReady()
	m.flipInLog(groupKeys[0])
	require.False(t, running.CheckFiles(t.Context()))
	require.NoError(t, running.Err())
	m.kill()
	c.start(m)
	require.Empty(t, m.aside("*", "VERSION"), "the running member has left the damage in its log")

	c.write(m, 1)
	require.NoError(t, m.awaitReady().Flush())
	key := fmt.Sprint(groupKeys[0], len(c.acked)-1)
	c.write(m, 4)
	m.kill()
	m.flipInLog(key)
	c.start(m)
	require.Len(t, m.aside("damaged", "VERSION"), 1)
	c.all[2].start()
	c.requireWhole()
	require.Equal(t, ids, c.ids())
}

// A copy of a running member has parts of different moments.
func TestCopyOfRunningMember(t *testing.T) { simulate(t, testCopyOfRunningMember) }

func testCopyOfRunningMember(t *testing.T) {
	c := newMachines(t, 1, nil)
	m := c.all[0]
	c.write(m, 8)
	early := m.copyDisk()
	c.write(m, 8)
	require.NoError(t, m.awaitReady().Flush())
	m.stop()
	c.start(m) // This writes the truncation to the log.
	require.NoError(t, m.awaitReady().Flush())
	c.write(m, 1)
	m.stop()
	late := m.copyDisk()
	mix := func(earlyParts ...string) {
		m.stop()
		m.disk.Store(late)
		m.disk.Store(m.copyDisk())
		m.replaceWith(early, earlyParts...)
	}
	for _, parts := range [][]string{{"data/member/raft", "data/member/SYNCED"}, {"data/member/state"}} {
		mix(parts...)
		m.start()
		c.requireWhole()
		require.Len(t, m.aside("damaged", "VERSION"), 1, parts)
	}
	mix("data/member/state")
	m.inject.Store(new(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpCreate && strings.Contains(op.Path, "/damaged/") {
			return syscall.ENOSPC
		}
		return nil
	}))
	m.requireRefusal("needs room for two copies")
	mix("data/member/raft")
	m.requireRefusal("pebbledash salvage --in-place")
}

func TestSalvageOfHalfRepairedMember(t *testing.T) { simulate(t, testSalvageOfHalfRepairedMember) }

func testSalvageOfHalfRepairedMember(t *testing.T) {
	c := newMachines(t, 3, nil)
	m := c.all[0]
	c.write(m, 8)
	c.awaitSeen()
	m.kill()
	m.flipInLog(groupKeys[0])
	// STARTED follows core's snapshot.
	finish := m.cutPowerAt(1, func(op errorfs.Op) bool { return op.Kind == errorfs.OpCreate && op.Path == "data/member/STARTED" })
	m.start()
	m.await("no power cut", finish)
	report, _ := requireSalvage(t, m, c.acked)
	require.Contains(t, report, "uncertain: all that an unfinished repair")
	require.Contains(t, report, "the older files in data/member/damaged/")
}

// The request of "members recover" forces one start, and only if the quorum is lost at that start.
func TestRecoverRequest(t *testing.T) { simulate(t, testRecoverRequest) }

func testRecoverRequest(t *testing.T) {
	c := newMachines(t, 3, nil)
	m := c.all[0]
	request := func() int {
		overwrite(t, m.disk.Load(), "data/RECOVER", "")
		c.start(m)
		require.Empty(t, readTree(m.disk.Load(), "data/RECOVER"))
		return len(m.awaitReady().Members())
	}
	require.Error(t, m.awaitReady().CheckQuorumLost(t.Context()))
	m.stop()
	require.Equal(t, 3, request())
	c.all[1].kill()
	c.all[2].kill()
	m.await("the quorum is not lost", func() bool { return m.awaitReady().CheckQuorumLost(t.Context()) == nil })
	m.stop()
	log := &failureLog{}
	m.cfg.Logger = slog.New(slog.NewTextHandler(log, nil))
	require.Equal(t, 1, request())
	m.stop()
	require.NotContains(t, strings.Join(log.lines, ""), "--force-new-cluster", "the operator has set no flag")
}
