package sim_test

import (
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/pebbledash/pebbledash/storage/engine"
)

// disk is an in-memory file system that outlives a member. By default, only synced data survives a power loss.
type disk struct {
	mem serializedMemFS
	// journal lets some unsynced data survive a power loss. File blocks survive at random. Directory changes all
	// survive, because Pebble relies on their order.
	journal bool
}

func newDisk(rng *rand.Rand) disk {
	return disk{mem: serializedMemFS{engine.NewCrashableMem(), new(sync.Mutex)}, journal: rng.IntN(2) == 0}
}

// fs returns the file system that a member uses.
func (d disk) fs() engine.FS {
	if d.journal {
		return journaled{d.mem}
	}
	return d.mem
}

// serializedMemFS wraps a MemFS to prevent a deadlock. MemFS.Lock and MemFS.ReuseForWrite each take a read lock twice.
// They would block forever if CrashClone asked for the write lock in between.
type serializedMemFS struct {
	*engine.MemFS
	mu *sync.Mutex
}

func (fs serializedMemFS) Lock(name string) (io.Closer, error) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	return fs.MemFS.Lock(name)
}

func (fs serializedMemFS) ReuseForWrite(from, to string, category vfs.DiskWriteCategory) (vfs.File, error) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	return fs.MemFS.ReuseForWrite(from, to, category)
}

func (fs serializedMemFS) CrashClone(cfg engine.CrashCloneCfg) serializedMemFS {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	return serializedMemFS{fs.MemFS.CrashClone(cfg), new(sync.Mutex)}
}

// afterCrash returns the disk as a power loss would leave it now.
func (d disk) afterCrash(rng *rand.Rand) disk {
	cfg := engine.CrashCloneCfg{RNG: rng}
	if d.journal {
		cfg.UnsyncedDataPercent = 25 * rng.IntN(5)
	}
	return disk{mem: d.mem.CrashClone(cfg), journal: rng.IntN(2) == 0}
}

// journaled is a file system whose directories are always synced.
type journaled struct{ engine.FS }

func (fs journaled) sync(name string, err error) error {
	if err != nil {
		return err
	}
	dir, err := fs.OpenDir(fs.PathDir(name))
	if err != nil {
		return err
	}
	return errors.Join(dir.Sync(), dir.Close())
}

func (fs journaled) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := fs.FS.Create(name, category)
	return f, fs.sync(name, err)
}

func (fs journaled) ReuseForWrite(from, to string, category vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := fs.FS.ReuseForWrite(from, to, category)
	return f, fs.sync(to, err)
}

func (fs journaled) Link(from, to string) error   { return fs.sync(to, fs.FS.Link(from, to)) }
func (fs journaled) Rename(from, to string) error { return fs.sync(to, fs.FS.Rename(from, to)) }
func (fs journaled) Remove(name string) error     { return fs.sync(name, fs.FS.Remove(name)) }
func (fs journaled) RemoveAll(name string) error  { return fs.sync(name, fs.FS.RemoveAll(name)) }

// outage simulates a power loss at a chosen write.
type outage struct {
	// at is the number of the write at which the power fails.
	at    int64
	count atomic.Int64
	// onPowerLoss is called when the power fails, on the goroutine that triggers the failure.
	onPowerLoss func()
	powerLost   chan struct{}
}

// MaybeError implements errorfs.Injector.
func (o *outage) MaybeError(op errorfs.Op) error {
	if op.Kind.ReadOrWrite() == errorfs.OpIsWrite && o.count.Add(1) == o.at {
		o.onPowerLoss()
		close(o.powerLost)
	}
	return nil
}

// fail triggers the power loss now, unless it has already happened.
func (o *outage) fail() {
	if o.count.Add(o.at) < 2*o.at { // Push the count past o.at, so that no later write triggers the outage again.
		o.onPowerLoss()
		close(o.powerLost)
	}
	<-o.powerLost
}

// String implements errorfs.Injector.
func (o *outage) String() string { return fmt.Sprintf("power fails at write %d", o.at) }

// slowSyncInjector yields the processor at every sync, to imitate a slow disk.
type slowSyncInjector struct{}

// MaybeError implements errorfs.Injector.
func (slowSyncInjector) MaybeError(op errorfs.Op) error {
	switch op.Kind {
	case errorfs.OpFileSync, errorfs.OpFileSyncData, errorfs.OpFileSyncTo:
		for range 20 {
			runtime.Gosched()
		}
	default:
	}
	return nil
}

// String implements errorfs.Injector.
func (slowSyncInjector) String() string { return "syncs take time" }

// errFault is the error of a faulty disk.
var errFault = errors.New("the disk is broken")

// fault is an injector that fails a chosen write.
type fault struct {
	// at is the number of the write that fails.
	at int64
	// permanent makes all later writes fail too.
	permanent bool
	// path is a prefix. Only writes to files with this prefix can fail.
	path string
	// armed enables the counting of writes.
	armed atomic.Bool
	count atomic.Int64
	hit   atomic.Bool
}

// MaybeError implements errorfs.Injector.
func (f *fault) MaybeError(op errorfs.Op) error {
	switch {
	case op.Kind.ReadOrWrite() != errorfs.OpIsWrite || op.Kind == errorfs.OpFileClose || !f.armed.Load() || !strings.HasPrefix(op.Path, f.path):
		return nil
	case op.Kind == errorfs.OpFileSync && op.Path == "data/state":
		// Never fail the sync of this directory. Pebble would panic, and that would abort the test.
		return nil
	}
	if n := f.count.Add(1); n == f.at || (f.permanent && n > f.at) {
		f.hit.Store(true)
		return errFault
	}
	return nil
}

// String implements errorfs.Injector.
func (f *fault) String() string {
	return fmt.Sprintf("write %d to %s fails, lasting: %t", f.at, f.path, f.permanent)
}
