package history

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/throttle"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/headroom"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/route"
)

// Config configures a Store.
type Config struct {
	// Dir is the history's directory. Open creates it if needed.
	Dir string
	// FS is the file system. It defaults to the operating system's file system.
	FS engine.FS
	// Disk, if set, paces the writes of tables.
	Disk *headroom.Disk
	// Prefix is kube-apiserver's --etcd-prefix.
	Prefix route.Prefix
	// Planes, if set, takes the place of Prefix.
	Planes *route.Planes
	// Limits holds the default age and size limits. A nonzero Limits.MaxBytes also caps the size of the whole history.
	Limits Limits
	// Resources overrides Limits for individual resources. It is keyed by the resource's path below Prefix
	// (route.PathOf).
	Resources map[string]Limits
	// InheritsRetention is set if the retentions in Limits and Resources are mere defaults. [Config.Inherit] then replaces them.
	InheritsRetention bool
	// InheritsMaxBytes is like InheritsRetention, for the size limits.
	InheritsMaxBytes bool
	// IsFrozen makes the history keep all that it has. Only a purge changes it.
	IsFrozen bool
	// IsPaused reports whether the member is a copy that has lost its source. That time counts towards no retention. It may be nil.
	IsPaused func() bool
	// hasUnknownLimits is set if Inherit could not find the limits. Its substitutes are not recorded.
	hasUnknownLimits bool

	Clock  clock.Clock
	Logger *slog.Logger
	// Closed returns the member's closed revision. If this field is nil, all revisions count as closed.
	Closed func() int64
}

func (c *Config) setDefaults() {
	if c.FS == nil {
		c.FS = engine.OSFS()
	}
	if c.Closed == nil {
		c.Closed = func() int64 { return math.MaxInt64 }
	}
	if c.Clock == nil {
		c.Clock = clock.Real{}
	}
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
}

const (
	cacheBytes    = 16 << 20
	memTableBytes = 1 << 20
)

// Store is the history's database. It holds the key versions that compactions have freed.
type Store struct {
	cfg     Config
	classes *classes
	db      *engine.DB

	breaker *engine.Breaker
	clock   watchedClock
	// clockSavedAt is when the file CLOCK was last written. It is zero if the Store does not write it, and guarded by trimMu.
	clockSavedAt time.Time

	// bytesBeforeLack is the value of Bytes when disk space became short, or -1.
	bytesBeforeLack atomic.Int64
	sealLogThrottle throttle.Throttle

	// stores are the groups' MVCC stores.
	stores []*mvcc.Store
	// grown is set if versions were added since the size was last checked.
	grown atomic.Bool

	trimMu diskLock // held by Trim, which may then take writeMu and mu
	// lastCutFinished is false if a [cut] may have been interrupted, which is always possible after a start. It is
	// guarded by trimMu.
	lastCutFinished bool
	// awaitedRev is the revision that the member must reach before a postponed [cut] is tried again. The member can be
	// behind while it replays the raft log. The field is guarded by trimMu.
	awaitedRev int64
	// trimRanges holds the key ranges that the current Trim uses. It is guarded by trimMu.
	trimRanges keyRanges
	// emptied holds the classes that are known to have no versions in a slot. With many control planes, looking again
	// at every Trim would be costly. It is guarded by writeMu.
	emptied map[slotClass]bool
	// slotSizes caches the results of measureSlot. It is guarded by writeMu.
	slotSizes map[slot]*slotSizes

	// writeMu serialises writes. Its holder may take mu, but no other lock.
	writeMu diskLock
	// lastShortWarning is when the last warning of a short history was logged. It is guarded by writeMu.
	lastShortWarning time.Time
	// numNewTables counts the tables that were ingested since the last signal on manyNewTables. It is guarded by writeMu.
	numNewTables int
	// manyNewTables wakes Run. It has a buffer of one.
	manyNewTables chan struct{}

	mu sync.Mutex // guards the fields below; no other lock is taken while it is held
	// covered holds, for each group, the revision intervals that were fully copied to the history. An interval stays
	// listed after its versions expire.
	covered intervals
	// startTimes maps a resource name to the time at which its history starts. Older versions may have been deleted.
	// The entry for "" stands for the resources with default limits.
	startTimes map[string]time.Time
	// planeStartTimes is like startTimes, for the trims of single control planes. It is keyed by a prefix of keys that
	// ends with a slash, or by noPlane.
	planeStartTimes map[string]time.Time
	// cachedSlots is the list of the ten-minute time slots that may hold versions, oldest first. It is copied on write.
	cachedSlots []slot

	// Versions and Bytes count the versions and bytes added since Open.
	Versions, Bytes atomic.Int64
	// FailedSaves is the number of failed attempts to save compacted versions to the history. Those versions are lost.
	FailedSaves atomic.Int64
	// SlotTrims counts how often trimming has deleted all or part of a time slot (see [slot]).
	SlotTrims atomic.Int64
	// tables is a counter that numbers the sstables as they are written.
	tables atomic.Int64
}

// ErrFailed means that the history's database has failed. The database stays unusable until the member restarts.
var ErrFailed = errors.New("the history is unavailable until the member restarts, because its database has failed")

// DamagedSuffix is appended to the name of a damaged history's directory when [Open] moves it aside.
const DamagedSuffix = ".damaged"

const (
	// AuditName is the name of the audit log's directory. It is inside the history's directory, so the two are deleted together.
	AuditName = "audit"
	// AuditShare is the history's size limit divided by that of the audit log.
	AuditShare = 4
)

// Open opens or creates a history. It renames a damaged history to <dir>.damaged and starts an empty one.
func Open(cfg Config) (*Store, error) {
	cfg.setDefaults()
	st, err := openOrReplace(cfg)
	if err != nil {
		return nil, err
	}
	st.loadClock()
	if !cfg.IsFrozen {
		st.saveLimits()
		st.saveClock()
		st.maybeReserve()
	}
	return st, nil
}

func openOrReplace(cfg Config) (*Store, error) {
	st, err := engine.RetryIfBroken(cfg.Logger, cfg.Dir, func() (*Store, error) { return open(cfg) })
	if !engine.IsBroken(err) && !errors.Is(err, errBadCoverage) {
		return st, err
	}
	damagedDir := cfg.Dir + DamagedSuffix
	cfg.Logger.Error("the history is damaged; moving it aside and starting a new one", "dir", cfg.Dir, "aside", damagedDir, "error", err)
	if err := cfg.FS.RemoveAll(damagedDir); err != nil {
		return nil, fmt.Errorf("history: cannot move the damaged directory aside: %w", err)
	}
	if err := cfg.FS.Rename(cfg.Dir, damagedDir); err != nil {
		return nil, fmt.Errorf("history: cannot move the damaged directory aside: %w", err)
	}
	if errors.Is(err, engine.ErrStillOpen) {
		return nil, err
	}
	return open(cfg)
}

func newStore(cfg Config) *Store {
	return &Store{
		cfg: cfg, classes: newClasses(cmp.Or(cfg.Planes, route.NewPlanes(cfg.Prefix)), cfg.Limits, cfg.Resources),
		startTimes: map[string]time.Time{}, planeStartTimes: map[string]time.Time{}, slotSizes: map[slot]*slotSizes{},
		clock:         watchedClock{clock: cfg.Clock, isPaused: cfg.IsPaused, last: seenTime{Now: cfg.Clock.Now()}},
		manyNewTables: make(chan struct{}, 1), trimMu: newDiskLock(), writeMu: newDiskLock(),
		breaker: engine.NewBreaker(func(err error) error {
			cfg.Logger.Error("the history has failed; the member runs without a history until the next restart", "error", err)
			return fmt.Errorf("%w: %w", ErrFailed, err)
		}),
	}
}

// load reads the metadata that the Store caches in memory.
func (st *Store) load() (err error) {
	if st.covered, err = readIntervals(st.db); err == nil {
		err = st.readStartTimes()
	}
	if err == nil {
		st.cachedSlots, err = st.slots()
	}
	return err
}

func open(cfg Config) (*Store, error) {
	st := newStore(cfg)
	// An earlier process may have left sstables that it never ingested.
	if err := cfg.FS.RemoveAll(st.incomingDir()); err != nil {
		return nil, fmt.Errorf("history: %w", err)
	}
	err := st.breaker.Open(engine.Config{
		Dir: cfg.Dir, FS: cfg.FS, EnableWAL: true, Packed: true, CacheBytes: cacheBytes, MemTableBytes: memTableBytes,
		Logger: cfg.Logger, Clock: cfg.Clock, Disk: cfg.Disk,
	}, func(db *engine.DB) error {
		st.db = db
		if err := st.load(); err != nil {
			return err
		}
		if !cfg.IsFrozen {
			if err := st.updateStartTimes(); err != nil {
				return err
			}
		}
		return cfg.FS.MkdirAll(st.incomingDir(), 0o700)
	})
	if err != nil {
		return nil, err
	}
	return st, nil
}

// incomingDir returns the directory in which tables are written before they are ingested.
func (st *Store) incomingDir() string { return st.cfg.FS.PathJoin(st.cfg.Dir, "incoming") }

// Err returns the failure of the database, or nil.
func (st *Store) Err() error { return st.breaker.Err() }

// do calls fn, which uses the database.
//
// NB: if the database fails, Store.do returns at once, and fn may still be running. So fn must not access the caller's
// named results, or any variable that the caller uses after an error.
func (st *Store) do(fn func() error) error { return st.breaker.Do(fn) }

// Close closes the history.
// REQUIRES: no other call is running.
func (st *Store) Close() error {
	if st.Err() != nil {
		return nil // Closing a failed database could block forever.
	}
	if !st.clockSavedAt.IsZero() {
		st.saveClock()
	}
	return st.do(st.db.Close)
}
