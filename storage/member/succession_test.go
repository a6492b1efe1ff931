package member_test

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"path"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/testing/seeds"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// A succession is a cluster with a backup, and with later writes that a restore gives up.
type succession struct {
	*machines
	files member.BackupFiles
	oldID uint64
	// lost is a key that was written after the backup.
	lost string
}

func newSuccession(t *testing.T, size int, configure func(*member.Config)) *succession {
	t.Helper()
	c := newMachines(t, size, configure)
	for _, m := range c.all {
		m.kill()
		m.cfg.FoundingDelay = time.Second
	}
	c.start(c.all...)
	c.write(c.all[0], 8)
	fs := engine.NewMem()
	ready := c.all[0].awaitReady()
	s := &succession{machines: c, oldID: ready.Status().ClusterID, lost: "/lost"}
	s.files = member.BackupFiles{Plan: backUp(t, ready, fs).Plan(), Repository: repositoryOn(t, fs), Progress: func(int64) {}}
	c.all[0].await("a write fails", func() bool { return s.put(ready, s.lost) })
	return s
}

func (s *succession) put(m *member.Member, key string) bool {
	ctx, cancel := context.WithTimeout(s.t.Context(), 500*time.Millisecond)
	defer cancel()
	_, err := m.Do(ctx, &evaluate.Put{Key: []byte(key), Value: []byte(key)}, evaluate.TableVersion{})
	return err == nil
}

func (s *succession) pause(d time.Duration) {
	require.NoError(s.t, clock.Sleep(s.t.Context(), clock.Real{}, d))
}

func (s *succession) killAll() {
	for _, m := range s.all {
		m.kill()
	}
}

// A command is one run of "pebbledash restore".
type command struct {
	isJoining bool
	id        string
	peers     []string
	// cutAt, if positive, is the number of the change on the disk before which the power fails.
	cutAt int
}

// run runs a command on a machine. It requires that every file of the member's store is still somewhere afterwards.
func (s *succession) run(m *machine, c command) (isCut bool, err error) {
	s.t.Helper()
	isStopped := m.hasExited()
	before := readTree(m.disk.Load(), "")
	var changes atomic.Int64
	var cut atomic.Pointer[engine.MemFS]
	cfg := m.cfg
	cfg.FS = engine.WrapFaulty(m.disk.Load(), errorfs.InjectorFunc(func(op errorfs.Op) error {
		if (isSync(op) || op.Kind == errorfs.OpRename) && changes.Add(1) == int64(c.cutAt) {
			cut.Store(m.cutDisk(50*(c.cutAt%3), uint64(c.cutAt)))
		}
		return nil
	}))
	begun, err := member.BeginSuccession(s.t.Context(), cfg, c.id, c.isJoining, c.peers)
	if err == nil {
		if c.isJoining {
			err = begun.Join()
		} else {
			_, err = begun.Restore(s.t.Context(), member.RestoreConfig{Files: &s.files, Routes: cfg.Routes, RaiseAbove: mvcc.FirstRevision})
		}
		require.NoError(s.t, err)
		require.NoError(s.t, begun.Close())
		require.True(s.t, isStopped, "the command has changed the directory of a running member")
	}
	if !isStopped {
		return false, err
	}
	if cut.Load() != nil {
		m.disk.Store(cut.Load())
	}
	kept := map[string]bool{}
	for name, content := range readTree(m.disk.Load(), "") {
		kept[path.Base(name)+content] = true
	}
	for name, content := range before {
		isData := strings.Contains(name, "/state/") || strings.HasSuffix(name, ".log") || path.Base(name) == "VERSION"
		if isData && !strings.Contains(name, "/restoring/") {
			require.True(s.t, kept[path.Base(name)+content], "%s has lost %s", m.cfg.Name, name)
		}
	}
	return cut.Load() != nil, err
}

func (s *succession) mustRun(m *machine, c command) {
	s.t.Helper()
	_, err := s.run(m, c)
	require.NoError(s.t, err)
}

// requireOneWriter writes through each member that serves. It requires that at most one cluster acknowledges.
func (s *succession) requireOneWriter() (writer uint64) {
	s.t.Helper()
	for _, m := range s.all {
		key := fmt.Sprint(groupKeys[s.rng.IntN(len(groupKeys))], s.rng.Uint64())
		ready := m.ready()
		if ready == nil || !s.put(ready, key) {
			continue
		}
		id := ready.Status().ClusterID
		require.Contains(s.t, []uint64{0, id}, writer, "two clusters take writes")
		writer = id
		if id != s.oldID {
			s.acked[key] = key
		}
	}
	return writer
}

// requireRestored requires one whole cluster with the backup's data, and with all that it has acknowledged since.
func (s *succession) requireRestored() {
	s.t.Helper()
	s.requireWhole()
	require.NotContains(s.t, []uint64{0, s.oldID}, s.requireOneWriter())
	got, err := readAll(s.t.Context(), s.all[0].awaitReady())
	require.NoError(s.t, err)
	require.NotContains(s.t, slices.Collect(maps.Keys(got)), s.lost)
}

// TestRestoresAtRandom lets an operator take the steps of a restore in any order, repeat them, mistype addresses, and restart
// old members, while the power fails. Then the operator follows the manual.
func TestRestoresAtRandom(t *testing.T) {
	first := seeds.First()
	for seed := range uint64(scaleForShort(8)) {
		t.Run(fmt.Sprint(first+seed), simulated(func(t *testing.T) { restoreAtRandom(t, first+seed) }))
	}
}

func restoreAtRandom(t *testing.T, seed uint64) {
	t.Helper()
	rng := rand.New(rand.NewPCG(seed, 0))
	hasWALDir := rng.IntN(2) == 0
	s := newSuccession(t, 3+2*(rng.IntN(4)/3), func(cfg *member.Config) {
		if hasWALDir {
			cfg.WALDir = "wal"
		}
	})
	chosen := s.all[rng.IntN(len(s.all))]
	id := []string{"", "drill"}[rng.IntN(2)]
	isExisting := rng.IntN(2) == 0
	for _, m := range s.all {
		if rng.IntN(4) > 0 {
			m.kill()
		}
		if m.hasExited() {
			m.cfg.Join = isExisting
		}
	}
	if lost := s.all[rng.IntN(len(s.all))]; rng.IntN(3) == 0 {
		lost.kill()
		lost.wipe()
	}
	if seed%3 == 1 {
		t.Log("restore first, and let a supervisor start the old members again")
		s.killAll()
		s.mustRun(chosen, command{id: id})
		for _, m := range s.all {
			if m != chosen {
				m.start()
			}
		}
		s.pause(3 * time.Second)
		chosen.start()
		s.pause(3 * time.Second)
		s.requireOneWriter()
	}
	for range 40 {
		m := s.all[rng.IntN(len(s.all))]
		c := command{isJoining: m != chosen, id: id, cutAt: rng.IntN(2) * rng.IntN(45)}
		if rng.IntN(3) == 0 {
			c.peers = []string{"http://127.0.0.1:1", m.cfg.PeerURLs[0]}
		}
		switch step := rng.IntN(10); {
		case step < 1:
			t.Log("kill", m.cfg.Name)
			m.kill()
		case step < 5 && m.hasExited():
			t.Log("start", m.cfg.Name)
			m.kill()
			m.start()
		case step == 5 && m.ready() != nil:
			_, err := s.run(m, c)
			require.ErrorIs(t, err, member.ErrLocked)
		case step > 5:
			m.kill()
			// While the restored member serves, the operator may restore on a second machine by mistake.
			if ready := chosen.ready(); ready != nil && ready.Status().ClusterID != s.oldID && ready.Leader() != 0 && step == 9 {
				members, _ := ready.LinearizableMembers(t.Context())
				c.isJoining = len(members) != 1
			}
			isCut, err := s.run(m, c)
			t.Logf("run %+v on %s: cut %v, %v", c, m.cfg.Name, isCut, err)
			require.True(t, err != nil || c.isJoining || m == chosen, "a second member was restored")
		}
		s.pause(time.Duration(rng.IntN(1500)) * time.Millisecond)
		s.requireOneWriter()
	}

	s.killAll()
	for _, m := range s.all {
		if _, err := s.run(m, command{isJoining: m != chosen, id: id}); err != nil {
			require.ErrorIs(t, err, member.ErrRepeated)
		}
	}
	s.start(s.all...)
	s.requireRestored()
}

func TestPowerCutAtEachStepOfRestore(t *testing.T) { simulate(t, testPowerCutAtEachStepOfRestore) }

func testPowerCutAtEachStepOfRestore(t *testing.T) {
	s := newSuccession(t, 3, func(cfg *member.Config) { cfg.WALDir = "wal" })
	s.killAll()
	for i, m := range s.all {
		old := m.copyDisk()
		for n, isCut := 1, true; isCut; n += 1 + i/2 {
			m.disk.Store(old)
			m.kill() // This copies the disk.
			var err error
			isCut, err = s.run(m, command{isJoining: i > 0, cutAt: n})
			require.NoError(t, err)
			if _, err := s.run(m, command{isJoining: i > 0}); err != nil {
				require.ErrorIs(t, err, member.ErrRepeated)
			}
		}
	}
	s.start(s.all...)
	s.requireRestored()
}

func TestInterruptedRestoreDoesNotStart(t *testing.T) {
	simulate(t, testInterruptedRestoreDoesNotStart)
}

func testInterruptedRestoreDoesNotStart(t *testing.T) {
	s := newSuccession(t, 3, nil)
	s.killAll()
	m := s.all[1]
	s.mustRun(m, command{isJoining: true, cutAt: 14})
	m.start()
	require.ErrorContains(t, m.awaitExit(), "pebbledash restore was interrupted; run it again")
}

// The old members run, and the restored one cannot see them at first.
func TestRestoredMemberWaitsForOldCluster(t *testing.T) {
	simulate(t, testRestoredMemberWaitsForOldCluster)
}

func testRestoredMemberWaitsForOldCluster(t *testing.T) {
	s := newSuccession(t, 3, nil)
	first := s.all[0]
	others := s.all[1:]
	first.kill()
	for _, isJoining := range []bool{false, true} {
		_, err := s.run(first, command{isJoining: isJoining})
		require.ErrorContains(t, err, "still has a quorum")
	}

	// The first node of kubeadm knows no other member, once its disk is lost.
	first.wipe()
	first.cfg.InitialCluster = member.FormatPeerURLs(first.cfg.Name, first.cfg.PeerURLs)
	_, err := s.run(first, command{isJoining: true})
	require.ErrorContains(t, err, "--peers")
	s.mustRun(first, command{})
	first.start()
	s.pause(10 * time.Second)
	require.Nil(t, first.ready())
	require.Equal(t, s.oldID, s.requireOneWriter())

	others[0].kill()
	first.awaitReady()
	require.ErrorContains(t, others[1].awaitExit(), "was replaced by a restore")
	require.Contains(t, fmt.Sprint(first.awaitReady().Concerns()), "from before the restore still runs")
	// Together they would be a quorum again.
	for _, m := range others {
		m.kill()
		m.start()
	}
	for _, m := range others {
		require.ErrorContains(t, m.awaitExit(), "pebbledash restore --join")
		m.kill()
		s.mustRun(m, command{isJoining: true})
	}
	s.start(others...)
	s.requireRestored()
}

// With their old flags, the two would be a majority of an empty cluster.
func TestNewMachinesFoundNothingAfterRestore(t *testing.T) {
	simulate(t, testNewMachinesFoundNothingAfterRestore)
}

func testNewMachinesFoundNothingAfterRestore(t *testing.T) {
	s := newSuccession(t, 3, nil)
	s.killAll()
	first := s.all[0]
	others := s.all[1:]
	s.mustRun(first, command{})
	s.start(first)
	for _, m := range others {
		m.wipe()
		m.start()
		require.ErrorContains(t, m.awaitExit(), "pebbledash restore --join")
		m.kill()
		s.mustRun(m, command{isJoining: true})
	}
	first.kill()
	for _, m := range others {
		m.start()
		m.awaitWaiting("no restored member serves")
	}
	s.start(first)
	s.requireRestored()

	// The restored member is an ordinary one now.
	first.kill()
	first.wipe()
	s.start(first)
	s.requireRestored()
}

func TestSecondRestore(t *testing.T) { simulate(t, testSecondRestore) }

func testSecondRestore(t *testing.T) {
	s := newSuccession(t, 3, nil)
	inBackup := maps.Clone(s.acked)
	restoreOn := func(chosen *machine, id string) {
		s.killAll()
		s.acked = maps.Clone(inBackup)
		for _, m := range s.all {
			s.mustRun(m, command{isJoining: m != chosen, id: id})
		}
		s.start(s.all...)
		s.requireRestored()
		s.oldID = chosen.awaitReady().Status().ClusterID
		s.killAll()
		for _, m := range s.all {
			_, err := s.run(m, command{isJoining: m != chosen, id: id})
			require.ErrorIs(t, err, member.ErrRepeated)
		}
	}
	restoreOn(s.all[0], "")
	restoreOn(s.all[1], "second")
	s.pause(25 * time.Hour)
	restoreOn(s.all[2], "")
	for _, m := range s.all {
		_, err := s.run(m, command{isJoining: m != s.all[1], id: "second"})
		require.ErrorIs(t, err, member.ErrRepeated)
	}
}

// A chart that is rolled back runs the command of an earlier restore. Here a power cut has interrupted the last one.
func TestEarlierRestoreIsNotRepeated(t *testing.T) { simulate(t, testEarlierRestoreIsNotRepeated) }

func testEarlierRestoreIsNotRepeated(t *testing.T) {
	s := newSuccession(t, 1, nil)
	m := s.all[0]
	m.kill()
	s.mustRun(m, command{id: "first"})
	s.mustRun(m, command{id: "second"})
	old := m.disk.Load()
	for n, isCut := 1, true; isCut; n += 3 {
		m.disk.Store(old)
		m.kill() // This copies the disk.
		var err error
		isCut, err = s.run(m, command{id: "third", cutAt: n})
		require.NoError(t, err)
		require.True(t, isCut || n > 20, "the power was hardly cut")
		if _, err := s.run(m, command{id: "third"}); err != nil {
			require.ErrorIs(t, err, member.ErrRepeated)
		}
		for _, id := range []string{"first", "second"} {
			_, err := s.run(m, command{id: id})
			require.ErrorIs(t, err, member.ErrRepeated, "the %s restore, after a cut at step %d", id, n)
		}
	}
	s.start(m)
	s.requireRestored()
}
