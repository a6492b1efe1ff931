package member_test

import (
	"errors"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/seeds"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/inspect"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

var allCells = flag.Bool("all-cells", false, "run every cell of TestDamageMatrix instead of a sample")

// A cell is one case of the matrix.
type cell struct {
	// file is a pattern for a path in the data directory.
	file, fault, when, role string
}

func damageCells() (cells []cell) {
	all := []string{"bit", "zeros", "truncated", "missing", "older", "EIO"}
	immutable := []string{"bit", "zeros", "truncated", "missing", "EIO"}
	for _, kind := range []struct{ files, faults []string }{
		{[]string{"raft/*.log", "state/MANIFEST-*", "SYNCED", "SEEN", "history/MANIFEST-*", "history/*.log"}, all},
		{[]string{"state/*.sst", "state/*.blob", "state/OPTIONS-*", "VERSION", "ORIGIN", "PEERS", "ARRIVAL", "REPAIR", "history/*.sst"}, immutable},
		{[]string{"state/marker.manifest.*", "state/marker.format-version.*", "STARTED"}, []string{"missing", "EIO"}}, // These are empty.
		{[]string{"raft", "state", "."}, []string{"missing", "older"}},
	} {
		for _, file := range kind.files {
			for _, fault := range kind.faults {
				for _, when := range []string{"stopped", "killed", "running"} {
					for _, role := range []string{"alone", "follower", "leader"} {
						// No store can tell that all it has is gone or older. And a sole member has no file SEEN.
						if role != "alone" || (file != "." && file != "SEEN") {
							cells = append(cells, cell{file, fault, when, role})
						}
					}
				}
			}
		}
	}
	return cells
}

// TestDamageMatrix harms each kind of file in each way. A member with peers must end up whole. A member without peers
// may also refuse to run, with a remedy that works, and without changing its files.
func TestDamageMatrix(t *testing.T) {
	t.Parallel()
	seed := seeds.First()
	cells := damageCells()
	if !*allCells {
		rand.New(rand.NewPCG(seed, 0)).Shuffle(len(cells), func(i, j int) { cells[i], cells[j] = cells[j], cells[i] })
		cells = cells[:scaleForShort(40)]
	}
	var mu sync.Mutex
	outcomes := map[string]int{}
	t.Cleanup(func() { t.Logf("PEBBLEDASH_SEED=%d: %v", seed, outcomes) })
	for i, c := range cells {
		test := func(t *testing.T) {
			t.Helper()
			outcome := c.run(t, rand.New(rand.NewPCG(seed, uint64(i))))
			t.Log(outcome)
			mu.Lock()
			defer mu.Unlock()
			outcomes[outcome]++
		}
		t.Run(strings.NewReplacer("/", "-", "*", "").Replace(strings.Join([]string{c.file, c.fault, c.when, c.role}, ",")), func(t *testing.T) {
			// Pebble can retry an unreadable table without a pause, which would stop the simulated time.
			if path.Ext(c.file) == ".sst" {
				t.Parallel()
				test(t)
			} else {
				simulate(t, test)
			}
		})
	}
}

func (c cell) run(t *testing.T, rng *rand.Rand) (outcome string) {
	t.Helper()
	cluster, m, older := c.prepare(t)
	id := m.awaitReady().Status().MemberID
	switch c.when {
	case "stopped":
		m.stop()
	case "killed":
		m.kill()
	}
	c.harm(t, m, older, rng)
	if c.when != "running" {
		m.start()
	}
	// Damage must show at once if it makes a request fail, and otherwise in the check of all files or at the next start.
	if c.settle(t, cluster, m) && c.when == "running" {
		m.kill()
		m.start()
		c.settle(t, cluster, m)
	}
	if c.role == "alone" && (m.hasExited() || m.awaitReady().CheckFiles(t.Context())) {
		outcome = "reported, and no request fails"
		if m.hasExited() {
			outcome = "refused"
			require.ErrorContains(t, m.exit, "pebbledash salvage")
			isUntouched := maps.Equal(m.beforeExit, readTree(m.disk.Load(), "data"))
			require.True(t, isUntouched, "a refused start has changed the directory")
		}
		m.kill()
		requireSalvage(t, m, cluster.acked)
		return outcome
	}
	cluster.write(m, 1)
	cluster.requireWhole()
	if m.awaitReady().Status().MemberID != id {
		return "repaired"
	}
	return "harmless"
}

// prepare returns a cluster with data in all kinds of files, the member to harm, and an earlier copy of its disk.
func (c cell) prepare(t *testing.T) (*machines, *machine, *engine.MemFS) {
	t.Helper()
	cluster := newMachines(t, map[bool]int{true: 1, false: 3}[c.role == "alone"], func(cfg *member.Config) {
		withHistory(cfg)
		cfg.CatchUpEntries = 2
	})
	m := cluster.all[0]
	running := m.awaitReady()
	var older *engine.MemFS
	for round := range 2 {
		cluster.write(m, 24)
		var res evaluate.Result
		for _, op := range []evaluate.Op{&evaluate.Put{Key: []byte("gone")}, &evaluate.Put{Key: []byte("gone")}, &evaluate.Compact{}} {
			if compact, ok := op.(*evaluate.Compact); ok {
				compact.Revision = res.Revision
			}
			m.await("a write fails", func() bool {
				got, err := running.Do(t.Context(), op, evaluate.TableVersion{})
				res.Revision = max(res.Revision, got.Revision)
				return err == nil || errors.Is(err, mvcc.ErrCompacted)
			})
		}
		m.await("not scrubbed", func() bool { return running.Scrubbed() >= res.Revision })
		require.NoError(t, running.Flush())
		if round == 0 {
			older = m.copyDisk()
		}
	}
	overwrite(t, m.disk.Load(), "data/member/REPAIR", `{"repairs":["1999-01-01T00:00:00Z"]}`)
	leader := cluster.all[map[bool]int{true: 1}[c.role == "follower"]].awaitReady().Status().MemberID
	m.await("the wrong member leads", func() bool {
		for _, other := range cluster.all {
			_ = other.awaitReady().MoveLeader(t.Context(), leader)
		}
		return running.Leader() == leader
	})
	cluster.write(m, 12)
	for _, other := range cluster.all[1:] {
		m.await("the marks are not exchanged", func() bool { return other.awaitReady().HasSeen(running) && running.HasSeen(other.ready()) })
	}
	return cluster, m, older
}

// settle waits until the member has exited, or serves all data and has nothing left to repair. It returns true in the
// second case, and after an exit that allowsExit permits.
func (c cell) settle(t *testing.T, cluster *machines, m *machine) bool {
	t.Helper()
	var failure error
	m.await("neither whole nor refused", func() bool {
		ready := m.ready()
		if ready == nil {
			return m.hasExited()
		}
		got, err := readAll(t.Context(), ready)
		delete(got, "gone")
		switch {
		case err == nil && !maps.Equal(got, cluster.acked):
			failure = fmt.Errorf("silent loss: %d of %d keys are served", len(got), len(cluster.acked))
		case err != nil && !errors.Is(err, group.ErrTimeout) && ready.Err() == nil:
			failure = fmt.Errorf("green but failing: %w", err)
		}
		return failure != nil || (err == nil && (!ready.CheckFiles(t.Context()) || c.role == "alone") && ready.Err() == nil)
	})
	require.NoError(t, failure)
	return !m.hasExited() || c.allowsExit(m.exit)
}

// allowsExit reports whether a member that is harmed while it runs may exit with the given error, and leave its next
// start to the service manager. That start must then end like the start of a member that was harmed while it was down.
func (c cell) allowsExit(exit error) bool {
	if c.when != "running" {
		return false
	}
	if damage, ok := errors.AsType[*member.DamageError](exit); ok {
		// A member restarts itself only after it has stored its verdict, so that the next start finds it. It cannot store
		// one if its whole directory is gone.
		return c.file == "." && c.fault == "missing" && path.Base(damage.File) == "VERSION"
	}
	// A write has failed, in a directory that is gone. An error that recommends salvage is a refusal instead.
	return !strings.Contains(exit.Error(), "salvage")
}

// harm applies the cell's fault to the largest file of its kind.
func (c cell) harm(t *testing.T, m *machine, older *engine.MemFS, rng *rand.Rand) {
	t.Helper()
	disk := m.disk.Load()
	target := path.Join("data/member", c.file)
	files := readTree(disk, "data")
	for _, name := range slices.Sorted(maps.Keys(files)) {
		if matches, _ := path.Match("data/member/"+c.file, name); matches && len(files[name]) >= len(files[target]) {
			target = name
		}
	}
	require.NotEmpty(t, readTree(disk, target), "there is no such file")
	content := []byte(files[target])
	used := max(1, len(strings.TrimRight(files[target], "\x00")))
	at := rng.IntN(used)
	if rng.IntN(2) == 0 {
		at = used - 1 - rng.IntN(min(used, 30)) // The end is where damage looks most like a torn write.
	}
	switch c.fault {
	case "bit":
		content = append(content, make([]byte, max(0, 1-len(content)))...)
		content[at] ^= 1 << rng.IntN(8)
		overwrite(t, disk, target, string(content))
	case "zeros":
		clear(content[at&^4095 : min(len(content), at|4095+1)])
		overwrite(t, disk, target, string(content))
	case "truncated":
		require.NoError(t, disk.Remove(target))
		overwrite(t, disk, target, string(content[:at]))
	case "missing", "older":
		require.NoError(t, disk.RemoveAll(target))
		for name, content := range readTree(older, target) {
			if c.fault == "older" {
				overwrite(t, disk, name, content)
			}
		}
	case "EIO":
		failReads(m, target)
	}
	for _, dir := range []string{"", "data", "data/member", path.Dir(target)} {
		_ = engine.SyncDir(disk, dir) // Otherwise a copy of the disk has the deleted files again.
	}
}

// failReads makes all reads of a file fail, until another file takes its name.
func failReads(m *machine, target string) {
	var isGone atomic.Bool
	m.inject.Store(new(func(op errorfs.Op) error {
		switch {
		case op.Kind == errorfs.OpRename && (strings.HasPrefix(target, op.Path) || path.Dir(target) == "data/member"), op.Kind == errorfs.OpRemove && op.Path == target:
			isGone.Store(true)
		case op.Path == target && !isGone.Load() && (op.Kind == errorfs.OpFileRead || op.Kind == errorfs.OpFileReadAt):
			return syscall.EIO
		}
		return nil
	}))
}

// overwrite writes to the start of a file, which it creates if necessary. Readers that have it open see the change.
func overwrite(t *testing.T, fs engine.FS, name, content string) {
	t.Helper()
	require.NoError(t, fs.MkdirAll(path.Dir(name), 0o700))
	f, err := fs.OpenReadWrite(name, "")
	require.NoError(t, err)
	_, err = f.WriteAt([]byte(content), 0)
	require.NoError(t, errors.Join(err, f.Sync(), f.Close()))
}

// requireSalvage requires that the snapshot of Salvage has no wrong value, and that its report accounts for each
// missing key. It returns the report and the number of missing keys.
func requireSalvage(t *testing.T, m *machine, acked map[string]string) (report string, missing int) {
	t.Helper()
	var fs engine.FS = m.disk.Load()
	before := readTree(fs, "data")
	if inject := m.inject.Load(); inject != nil {
		fs = engine.WrapFaulty(fs, errorfs.InjectorFunc(*inject))
	}
	file, err := os.Create(filepath.Join(t.TempDir(), "salvaged.db"))
	require.NoError(t, err)
	_, err = inspect.Salvage(t.Context(), inspect.SalvageConfig{Dir: "data", Scratch: "scratch", FS: fs, Report: func(kind inspect.Finding, text string) {
		report += fmt.Sprintf("%s: %s\n", kind, text)
	}}, file)
	require.NoError(t, errors.Join(err, file.Close()), report)
	isUntouched := maps.Equal(before, readTree(m.disk.Load(), "data"))
	require.True(t, isUntouched, "salvage has changed the directory")
	restored := startFromSnapshot(t, file.Name(), m.cfg.Routes)
	defer restored.Close()
	got, err := readAll(t.Context(), restored)
	require.NoError(t, err)
	for key, want := range acked {
		if value, ok := got[key]; ok {
			require.Equal(t, want, value)
			continue
		}
		missing++
		require.Regexp(t, fmt.Sprintf(`lost: %q|lost: group|uncertain: (group \w+: the keys|the last writes)`, key), report)
	}
	t.Logf("salvage misses %d of %d keys", missing, len(acked))
	return report, missing
}

// One wrong bit must cost no more than the block or the record that it is in.
func TestSalvageLosesLittle(t *testing.T) { simulate(t, testSalvageLosesLittle) }

func testSalvageLosesLittle(t *testing.T) {
	c := newMachines(t, 1, nil)
	m := c.all[0]
	c.write(m, 800)
	require.NoError(t, m.awaitReady().Flush())
	c.write(m, 40)
	m.kill()
	good := m.disk.Load()
	files := readTree(good, "data")
	for _, tc := range []struct {
		file        string
		percent     int
		least, most int
		report      string
	}{
		{"raft/*.log", 30, 0, 0, "damaged: data/member/raft"},
		{"raft/*.log", 97, 1, 1, "the writes of log entries"},
		{"state/MANIFEST-*", 90, 0, 0, "damaged: data/member/state/MANIFEST"},
		{"state/*.blob", 50, 1, 12, "the key is missing"},
		{"state/*.sst", 25, 1, 250, "uncertain: group"},
	} {
		target := ""
		for name := range files {
			if matches, _ := path.Match("data/member/"+tc.file, name); matches && len(files[name]) > len(files[target]) {
				target = name
			}
		}
		m.disk.Store(good)
		m.disk.Store(m.copyDisk())
		content := []byte(strings.TrimRight(files[target], "\x00"))
		content[len(content)*tc.percent/100] ^= 4
		overwrite(t, m.disk.Load(), target, string(content))
		report, missing := requireSalvage(t, m, c.acked)
		require.Contains(t, report, tc.report)
		require.True(t, tc.least <= missing && missing <= tc.most, "%s: %d keys are missing:\n%s", tc.file, missing, report)
	}
}
