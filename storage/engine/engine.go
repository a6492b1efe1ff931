package engine

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/openfiles"
	"github.com/pebbledash/pebbledash/storage/headroom"
)

// Aliases for Pebble's types.
type (
	// Batch is a set of writes that become visible, and durable, together.
	Batch = pebble.Batch
	// Iterator reads keys in order from one consistent view.
	Iterator = pebble.Iterator
	// IterOptions bounds an Iterator.
	IterOptions = pebble.IterOptions
	// WriteOptions selects whether a commit syncs the write-ahead log.
	WriteOptions = pebble.WriteOptions
	// CloneOptions configures a cloned Iterator.
	CloneOptions = pebble.CloneOptions
	// Metrics are Pebble's own counters.
	Metrics = pebble.Metrics
)

// InternalSteps selects, in an Iterator's statistics, the steps over all rows, including deleted and overwritten ones.
const InternalSteps = pebble.InternalIterCall

// ErrNotFound is returned by DB.Get for a missing key.
var ErrNotFound = pebble.ErrNotFound

// A commit with Sync waits until the write-ahead log is synced. A commit with NoSync does not wait.
var (
	Sync   = pebble.Sync
	NoSync = pebble.NoSync
)

// formatVersion is the Pebble format of every database. Raising it changes the data format: an
// older binary will refuse the files.
const formatVersion = pebble.FormatValueSeparation

// MinBlobValueBytes is the size from which a value is kept in a blob file. Smaller values are cheaper to read next to
// their keys.
const MinBlobValueBytes = 256

// valueSeparation keeps values in blob files, apart from their keys, so that LSM compactions do not rewrite the values.
// Without this policy, a benchmark of 1 KiB puts with random keys writes 1.7 times as many bytes to disk.
//
// See L. Lu et al.: WiscKey, FAST 2016, section 3.
var valueSeparation = pebble.ValueSeparationPolicy{
	Enabled:     true,
	MinimumSize: MinBlobValueBytes,
	// Pebble rewrites the values of a key range once they are scattered over more than this many blob files. The limit
	// is high because rewrites are costly. In a benchmark of 1 KiB puts, a limit of 20 doubled the CPU time and did not
	// speed up range reads.
	MaxBlobReferenceDepth: 320,
	// Rewrite a blob file once 30% of it is garbage.
	TargetGarbageRatio: 0.3,
	// Leave new blob files alone, because the next MVCC compaction may free most of their values.
	RewriteMinimumAge: 5 * time.Minute,
}

const (
	// Writes stall when about stallBytes have piled up in memtables, but only with minMemTables to maxMemTables of them.
	stallBytes   = 128 << 20
	minMemTables = 8
	maxMemTables = 16
	// l0Threshold starts an LSM compaction when half as many flushes have piled up. A lower number rewrites the keys more
	// often. A higher one slows down reads, which search the output of each flush.
	l0Threshold = 16
	// maxCachedReaders bounds the files whose metadata Pebble keeps in memory. A [pooledFS] bounds their descriptors.
	maxCachedReaders = 4096
)

// Config configures one database.
type Config struct {
	// Dir is the database's directory. It is created if it does not exist.
	Dir string
	// FS defaults to the operating system's file system.
	FS FS
	// Disk, if set, paces the writes of tables and blob files.
	Disk *headroom.Disk
	// IsRestore is set if the database is only being filled, and no raft log shares the disk. Tables and blob files then
	// leave the disk no pauses, and a commit waits for the flush before it takes a third memtable.
	IsRestore bool
	// EnableWAL enables the write-ahead log. Without it, a crash rolls the database back to its last memtable flush.
	EnableWAL bool
	// CacheBytes bounds the block cache, if Cache is nil.
	CacheBytes int64
	Cache      *Cache
	// MemTableBytes is the size at which a memtable is flushed.
	MemTableBytes uint64
	// Packed tunes the database for data that is added with Ingest, rarely read, and deleted with Excise.
	// Tables are compressed more strongly, and are not compacted automatically.
	Packed bool
	// HoldFiles keeps the tables and blob files open, so that the database stays readable if they are deleted. Only
	// the state may set it, because it takes the state's shares of the open files (see pkg/openfiles).
	HoldFiles bool
	// Logger receives Pebble's own messages.
	Logger *slog.Logger
	// OnFlush is called after each flush that made data durable. It must not
	// block.
	OnFlush func()
	// Stalls, if not nil, keeps track of Pebble's write stalls. Clock measures their duration.
	Stalls *Stalls
	Clock  clock.Clock
	// Fatal is called when the disk has failed, or a file is damaged (see [IsDamage]). It is required, and must not block.
	//
	// If the failure interrupts a commit, the data is not durable and must not be acknowledged. So the commit never
	// returns: the committing goroutine exits after calling Fatal.
	Fatal func(err error)

	// handleCorruption, if set, is called for corrupt data. If it returns true, the database keeps running.
	handleCorruption func(err error) bool
	// noBlobFiles keeps all values next to their keys.
	noBlobFiles bool
	// manifestBytes and longManifestBytes, if not 0, override the constants of the same names. Only tests set them.
	manifestBytes, longManifestBytes int64
}

// Open opens the database, or creates an empty one.
//
// NB: a disk failure during or after Open can block Pebble's goroutines forever (see [failStop]). Close may then hang,
// and the directory may stay locked until the process exits.
func Open(cfg Config) (*DB, error) {
	if cfg.Fatal == nil {
		return nil, errors.New("engine: Config.Fatal must be set")
	}
	if cfg.FS == nil {
		cfg.FS = OSFS()
	}
	stop := newFailStop(cfg.Fatal)
	stop.walErrorsFatal = cfg.handleCorruption != nil // A Breaker must survive a failure of the write-ahead log.
	cfg.Fatal = func(err error) {
		if pebble.IsCorruptionError(err) {
			stop.corrupt.Store(true)
		}
		if cfg.handleCorruption == nil || !pebble.IsCorruptionError(err) || !cfg.handleCorruption(err) {
			stop.fail(err)
			if stop.excises.Load() > 0 {
				// Never return during an excise: Pebble would mistake a corrupt block for the end of a table (see
				// failStop).
				select {}
			}
		}
	}
	pace := &writeback{disk: cfg.Disk}
	tables := &bufferedFS{FS: stop, pace: pace, isUnpaced: cfg.IsRestore}
	opts := &pebble.Options{
		FormatMajorVersion:          formatVersion,
		DisableWAL:                  !cfg.EnableWAL,
		CacheSize:                   cfg.CacheBytes,
		MemTableSize:                cfg.MemTableBytes,
		MemTableStopWritesThreshold: int(min(max(stallBytes/max(cfg.MemTableBytes, 1), minMemTables), maxMemTables)),
		L0CompactionThreshold:       l0Threshold,
		L0StopWritesThreshold:       1000,
		LBaseMaxBytes:               max(64<<20, l0Threshold/2*int64(cfg.MemTableBytes)),
		MaxOpenFiles:                maxCachedReaders,
		BytesPerSync:                1 << 20,
		MaxManifestFileSize:         cmp.Or(cfg.manifestBytes, manifestBytes),
		Logger:                      logger{cfg.Logger, stop.abort},
		EventListener:               listener(cfg),
	}
	if cfg.IsRestore {
		// The flushes set the pace anyway. Pebble reuses two memtables, whereas each further one costs its page faults.
		opts.MemTableStopWritesThreshold = 2
		opts.EventListener.WriteStallBegin = nil
		opts.EventListener.WriteStallEnd = nil
	}
	var held *heldFS
	if shares := openfiles.Shares(); cfg.HoldFiles {
		held = newHeldFS(cfg.FS, cfg.Dir, shares.Held, cfg.Logger)
		opts.FS = newPooledFS(held, shares.State)
	} else {
		opts.FS = newPooledFS(cfg.FS, shares.Database)
	}
	// Turn on Pebble's detection of slow disk operations. It is off by default for a custom file system.
	opts.WithFSDefaults()
	stop.FS = &preallocFS{opts.FS}
	if cfg.handleCorruption == nil {
		stop.FS = &checkedFS{FS: stop.FS, onDamage: stop.fail}
	}
	manifests := &shortManifestFS{FS: &markerFS{tables}, minBytes: cmp.Or(cfg.longManifestBytes, longManifestBytes), hasWAL: cfg.EnableWAL}
	opts.FS = manifests
	if cfg.Cache != nil {
		opts.Cache = cfg.Cache.blocks
		cfg.Cache.addDatabase(cfg.MemTableBytes)
	}
	setTableOptions(opts)
	unflushed := new(unflushedCount)
	unflushed.watchFlushes(opts.EventListener)
	rewrites := new(rewriteCount)
	failedDeletions := watchDeletions(&cfg, opts.EventListener)
	if cfg.Packed {
		setPackedOptions(opts)
	} else if !cfg.noBlobFiles {
		opts.Experimental.ValueSeparationPolicy = func() pebble.ValueSeparationPolicy { return rewrites.adjust(valueSeparation) }
		rewrites.watchCompactions(opts.EventListener)
	}
	workers := BackgroundWorkers()
	if cfg.Packed {
		workers = 1
	}
	setScheduler(opts, &cfg, pace, workers)
	tables.debt = newDebtMeter(opts, cmp.Or(cfg.Clock, clock.Clock(clock.Real{})))
	if !cfg.Packed {
		// The history's own debt says nothing about a storm, in which it needs the same share of the disk as the state.
		pace.debt = tables.debt
	}
	// Pebble may defer an ingestion until a later flush. Forbid this if there is no write-ahead log, because the
	// ingestion would not be durable. Also forbid it during an excise, which must finish before guardExcise returns.
	opts.Experimental.DisableIngestAsFlushable = func() bool { return !cfg.EnableWAL || stop.excises.Load() > 0 }
	// NB: leave IngestSplit and EnableDeleteOnlyCompactionExcises off. failStop does not guard their excises.
	db, err := stop.open(cfg.Dir, opts)
	if err != nil {
		held.releaseAll()
		return nil, fmt.Errorf("engine: cannot open the database in %s: %w", cfg.Dir, err)
	}
	manifests.opened.Store(true)
	d := newDB(db, cfg.FS, cfg.Dir)
	d.rewrites = rewrites
	d.failedDeletions = failedDeletions
	d.memTableBytes = cfg.MemTableBytes
	d.held = held
	d.unflushed = unflushed
	d.packed = cfg.Packed
	d.hasWAL = cfg.EnableWAL
	d.excises = &stop.excises
	d.debt = tables.debt
	d.disk = cfg.Disk
	return d, nil
}
