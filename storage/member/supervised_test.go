package member_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"math/rand/v2"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/ports"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/route"
)

// A machine runs a member with the program's settings, and starts a new process whenever it asks for one.
type machine struct {
	t   *testing.T
	cfg member.Config
	// addr is where the member listens.
	addr string
	// inject, if set, sees each operation on the disk.
	inject atomic.Pointer[func(errorfs.Op) error]
	// onOpen, if set, is called as soon as the member is open.
	onOpen func(*member.Member)
	// running is nil unless the member is open.
	running atomic.Pointer[member.Member]
	status  atomic.Pointer[member.RepairStatus]
	// disk is replaced by a copy whenever a process ends, because a failed database keeps its lock.
	disk atomic.Pointer[engine.MemFS]
	// isDead cuts the process off from the disk.
	isDead atomic.Bool

	cancel context.CancelFunc
	// exited is closed when the last process has ended, with the error exit.
	exited chan struct{}
	exit   error
	// beforeExit holds the files as that process found them.
	beforeExit map[string]string
	// failed holds the members whose databases are still open.
	failed []*member.Member
}

// machines is a cluster, and the writes that it has acknowledged.
type machines struct {
	t     *testing.T
	all   []*machine
	acked map[string]string
	rng   *rand.Rand
}

func newMachines(t *testing.T, size int, configure func(*member.Config)) *machines {
	t.Helper()
	routes, err := route.Parse(route.DefaultResourceGroups, "/registry")
	require.NoError(t, err)
	addrs, err := ports.Free(size)
	require.NoError(t, err)
	var initial []string
	for i, addr := range addrs {
		initial = append(initial, fmt.Sprintf("m%d=http://%s", i, addr))
	}
	c := &machines{t: t, acked: map[string]string{}, rng: rand.New(rand.NewPCG(1, 1))}
	for i, addr := range addrs {
		cfg := member.Config{
			DataDir: "data", Name: fmt.Sprint("m", i), PeerURLs: []string{"http://" + addr}, ClientURLs: []string{"http://client:1"},
			InitialCluster: strings.Join(initial, ","), Routes: routes, MaxLearners: 1, AutoRepair: true,
			TickInterval: 30 * time.Millisecond, CacheBytes: 1 << 20, MemTableBytes: 1 << 20,
		}
		if configure != nil {
			configure(&cfg)
		}
		c.all = append(c.all, newMachine(t, cfg, addr))
	}
	c.start(c.all...)
	return c
}

func newMachine(t *testing.T, cfg member.Config, addr string) *machine {
	t.Helper()
	log := &failureLog{}
	cfg.Logger = slog.New(slog.NewTextHandler(log, nil))
	cfg.PeerConnect = connect
	m := &machine{t: t, cfg: cfg, addr: addr}
	m.wipe()
	t.Cleanup(func() {
		m.kill()
		if t.Failed() {
			t.Logf("log of %s:\n%s", cfg.Name, log.tail())
		}
		for _, failed := range m.failed {
			failed.Discard()
		}
	})
	return m
}

// failureLog collects a log. Unlike a test's output, it may be written after the test, as failed members do.
type failureLog struct {
	mu    sync.Mutex
	lines []string
}

func (l *failureLog) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lines = append(l.lines, string(p))
	return len(p), nil
}

func (l *failureLog) tail() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return strings.Join(l.lines[max(0, len(l.lines)-25):], "")
}

func (m *machine) wipe() { m.disk.Store(engine.NewCrashableMem()) }

// copyDisk returns the disk as a killed process leaves it.
func (m *machine) copyDisk() *engine.MemFS { return m.cutDisk(100, 0) }

// cutDisk returns the disk as a power cut leaves it, with the given share of the unsynced pages.
func (m *machine) cutDisk(percent int, seed uint64) *engine.MemFS {
	return m.disk.Load().CrashClone(engine.CrashCloneCfg{UnsyncedDataPercent: percent, RNG: rand.New(rand.NewPCG(seed, 0))})
}

func (m *machine) start() {
	ctx, cancel := context.WithCancel(context.Background())
	m.cancel = cancel
	m.exited = make(chan struct{})
	m.isDead.Store(false)
	m.status.Store(&member.RepairStatus{})
	go func() {
		defer close(m.exited)
		for again := true; again && ctx.Err() == nil; {
			m.beforeExit = readTree(m.disk.Load(), "data")
			if again, m.exit = m.runProcess(ctx); again && !m.isDead.Load() {
				m.disk.Store(m.copyDisk())
			}
		}
	}()
}

var errDead = errors.New("the process is dead")

func (m *machine) runProcess(ctx context.Context) (again bool, err error) {
	listener, err := listen(m.addr)
	if err != nil {
		return false, err
	}
	defer listener.Close()
	cfg := m.cfg
	failed := make(chan struct{})
	cfg.PeerListeners = []net.Listener{listener}
	cfg.Fatal = func(error) { close(failed) }
	cfg.FS = engine.WrapFaulty(m.disk.Load(), errorfs.InjectorFunc(func(op errorfs.Op) (err error) {
		if inject := m.inject.Load(); inject != nil {
			err = (*inject)(op)
		}
		// A dead process must promise nothing more. It does so only after it has written to one of these files.
		if m.isDead.Load() && isWrite(op) && (strings.Contains(op.Path, "/raft/") || strings.HasSuffix(op.Path, "VERSION.tmp")) {
			return errDead
		}
		return err
	}))
	cfg.OnRepair = func(s member.RepairStatus) { m.status.Store(&s) }
	running, err := member.Open(ctx, cfg)
	if err == nil {
		if m.onOpen != nil {
			m.onOpen(running)
		}
		m.running.Store(running)
		select {
		case <-failed:
		case <-ctx.Done():
		}
		m.running.Store(nil)
		if m.isDead.Load() {
			running.Fail(errDead)
		}
		err = errors.Join(running.Close(), running.Err())
		if running.Err() != nil {
			m.failed = append(m.failed, running)
		}
	}
	return errors.Is(err, member.ErrRestart), err
}

func (m *machine) stop() {
	if m.cancel != nil {
		m.cancel()
		<-m.exited
	}
}

func (m *machine) kill() {
	m.isDead.Store(true)
	if running := m.running.Load(); running != nil {
		running.Fail(errDead)
	}
	m.stop()
	m.disk.Store(m.copyDisk())
}

func (m *machine) hasExited() bool {
	select {
	case <-m.exited:
		return true
	default:
		return false
	}
}

// ready returns the member if it is ready, and otherwise nil.
func (m *machine) ready() *member.Member {
	if running := m.running.Load(); running != nil && running.Err() == nil {
		select {
		case <-running.Ready():
			return running
		default:
		}
	}
	return nil
}

func (m *machine) await(what string, ok func() bool) {
	m.t.Helper()
	require.Eventually(m.t, ok, testTimeout, 5*time.Millisecond, "%s: %s", m.cfg.Name, what)
}

func (m *machine) awaitReady() (ready *member.Member) {
	m.t.Helper()
	m.await("not ready", func() bool {
		ready = m.ready()
		return ready != nil || m.hasExited()
	})
	if ready == nil {
		m.t.Fatalf("%s has exited: %v", m.cfg.Name, m.exit)
	}
	return ready
}

// onceHealthy changes the members as soon as they have been connected for long enough.
func (m *machine) onceHealthy(change func(*member.Member) error) {
	m.t.Helper()
	ready := m.awaitReady()
	err := error(nil)
	m.await("the cluster stays unhealthy", func() bool {
		err = change(ready)
		return !errors.Is(err, member.ErrUnhealthy)
	})
	require.NoError(m.t, err)
}

// awaitWaiting waits until the member's repair waits for the given reason. The member must not become ready.
func (m *machine) awaitWaiting(reason string) {
	m.t.Helper()
	m.await("the repair does not wait", func() bool {
		return strings.Contains(m.status.Load().Summary, reason) || m.ready() != nil || m.hasExited()
	})
	require.Contains(m.t, m.status.Load().Summary, reason)
}

func (m *machine) awaitExit() error {
	m.t.Helper()
	m.await("still running", m.hasExited)
	return m.exit
}

func (c *machines) start(some ...*machine) {
	c.t.Helper()
	for _, m := range some {
		m.start()
	}
	for _, m := range some {
		m.awaitReady()
	}
}

// write makes the given number of acknowledged writes through m, in all groups. The values go to blob files.
func (c *machines) write(m *machine, count int) {
	c.t.Helper()
	for i := range count {
		key := fmt.Sprint(groupKeys[i%len(groupKeys)], len(c.acked))
		value := make([]byte, 700)
		for j := range value {
			value[j] = byte(c.rng.Uint32())
		}
		m.await("a write fails", func() bool {
			ready := m.ready()
			if ready == nil {
				return false
			}
			_, err := ready.Do(c.t.Context(), &evaluate.Put{Key: []byte(key), Value: value}, evaluate.TableVersion{})
			return err == nil
		})
		c.acked[key] = string(value)
	}
}

func readAll(ctx context.Context, m *member.Member) (map[string]string, error) {
	res, err := m.Read(ctx, &evaluate.Range{Key: []byte{0}, End: []byte{0}}, false, evaluate.TableVersion{})
	all := map[string]string{}
	for _, kv := range res.KVs {
		all[string(kv.Key)] = string(kv.Value)
	}
	return all, err
}

// requireWhole requires that all machines are the cluster's voters, and have every acknowledged write.
func (c *machines) requireWhole() {
	c.t.Helper()
	for _, m := range c.all {
		m.awaitReady()
	}
	for _, m := range c.all {
		ready := m.awaitReady()
		got, err := readAll(c.t.Context(), ready)
		require.NoError(c.t, err)
		for key, value := range c.acked {
			if got[key] != value {
				c.t.Fatalf("%s has lost the acknowledged write of %s", m.cfg.Name, key)
			}
		}
		members, err := ready.LinearizableMembers(c.t.Context())
		require.NoError(c.t, err)
		require.Len(c.t, members, len(c.all))
		for _, i := range members {
			require.False(c.t, i.IsLearner || i.Replaces != 0, "%+v", i)
		}
	}
}

// readTree returns the content of the files at or below path, except for the lock files.
func readTree(fs engine.FS, path string) map[string]string {
	files := map[string]string{}
	if info, err := fs.Stat(path); err != nil || strings.Contains(path, "LOCK") {
		return files
	} else if info.IsDir() {
		names, _ := fs.List(path)
		for _, name := range names {
			maps.Copy(files, readTree(fs, path+"/"+name))
		}
	} else if f, err := fs.Open(path); err == nil {
		content, _ := io.ReadAll(f)
		files[path] = string(content)
		_ = f.Close()
	}
	return files
}
