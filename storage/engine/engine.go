package engine

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"runtime"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

// Pebble's types, under this package's name.
type (
	// Batch is a set of writes that become visible, and durable, together.
	Batch = pebble.Batch
	// Iterator reads keys in order from one consistent view.
	Iterator = pebble.Iterator
	// IterOptions bounds an Iterator.
	IterOptions = pebble.IterOptions
	// WriteOptions says whether a commit waits for its write-ahead log.
	WriteOptions = pebble.WriteOptions
	// CloneOptions are the differences of a cloned Iterator.
	CloneOptions = pebble.CloneOptions
	// Metrics are Pebble's own counters.
	Metrics = pebble.Metrics
)

// ErrNotFound is what DB.Get returns for a key that is not there.
var ErrNotFound = pebble.ErrNotFound

// IsDamage says whether an error is about what a database has, and not about who can't read
// it.
func IsDamage(err error) bool { return pebble.IsCorruptionError(err) }

// Whether a commit returns before or after its write-ahead log is synced.
var (
	Sync   = pebble.Sync
	NoSync = pebble.NoSync
)

// formatVersion is what every database is written with. Raising it is a change
// of the data format: an older binary will refuse the files.
const formatVersion = pebble.FormatValueSeparation

// separation keeps values apart from their keys, so that compactions of the tree
// do not write them again and again: with puts of 1 KiB to random keys the state's
// database wrote 1.7 times as much without (L. Lu et al.: WiscKey, FAST 2016,
// section 3). Smaller values are read more cheaply from beside their keys.
var separation = pebble.ValueSeparationPolicy{
	Enabled:     true,
	MinimumSize: 256,
	// How many files of values a range of keys may be scattered over, before all of its values are
	// written anew to gather them; more, if memtables are small. With a quarter of it sustained
	// puts of 1 KiB cost the database twice the CPU, and lists are as fast: each file is in the
	// order of the keys.
	MaxBlobReferenceDepth: 80,
	// Files of values that are 30 % garbage are written anew, unless most of what
	// they have may soon be garbage, too: compactions of the history are minutes
	// apart.
	TargetGarbageRatio: 0.3,
	RewriteMinimumAge:  5 * time.Minute,
}

// Compactions are due after a number of bytes, and not of flushes. Else small memtables would have
// more written: a quarter of 32 MiB has puts of 1 KiB cost 1.3 times the bytes.
const (
	// unsortedBytes is what flushes bring before it is merged into the tree, and what memtables
	// may have before writers wait for the disk.
	unsortedBytes = 128 << 20
	// leastRuns is how many flushes that is at least, and mostRuns at most: reads look at each.
	leastRuns, mostRuns = 4, 16
)

// runs returns how many flushes there are to be before they are merged.
func (c *Config) runs() int {
	return int(min(max(unsortedBytes/max(c.MemTableBytes, 1), leastRuns), mostRuns))
}

// Config of one database.
type Config struct {
	// Dir is the database's directory; it is made if it is not there.
	Dir string
	// FS is the file system; nil is the operating system's.
	FS FS
	// Log says that every commit must be durable by a write-ahead log. Without
	// it a crash loses what was not flushed yet, in whole batches from the
	// newest back: what is left is always a prefix of what was committed.
	Log bool
	// CacheBytes bounds the block cache, if Cache is nil.
	CacheBytes int64
	Cache      *Cache
	// MemTableBytes is the size at which a memtable is flushed.
	MemTableBytes uint64
	// Packed is for rows that come by Ingest in sorted tables, are read seldom, and go by
	// Excise: tables are as small as they can be, and are not written again.
	Packed bool
	// Logger takes Pebble's own messages.
	Logger *slog.Logger
	// Flushed is called after each flush that made data durable. It must not
	// block.
	Flushed func()
	// Stalls counts for how long writers had to wait, by Clock; may be nil.
	Stalls *Stalls
	Clock  clock.Clock
	// Fatal is called when writes to the disk have failed and the database can
	// not go on: what was being committed is not durable and must not be
	// acknowledged. The goroutine that was committing ends after Fatal returns.
	// Fatal must not block.
	// REQUIRES: not nil.
	Fatal func(err error)

	// manifestBytes and longManifest replace the constants of these names in tests, if they are not 0.
	manifestBytes, longManifest int64
}

// Open opens the database, or makes an empty one. After a failure of the disk the directory
// stays locked until the process ends.
func Open(cfg Config) (*DB, error) {
	if cfg.Fatal == nil {
		return nil, errors.New("engine: Config.Fatal must be set")
	}
	stop := newFailStop(cfg.Fatal)
	cfg.Fatal = stop.fail
	opts := &pebble.Options{
		FS:                          cfg.FS,
		FormatMajorVersion:          formatVersion,
		DisableWAL:                  !cfg.Log,
		CacheSize:                   cfg.CacheBytes,
		MemTableSize:                cfg.MemTableBytes,
		MemTableStopWritesThreshold: cfg.runs(),
		L0CompactionThreshold:       cfg.runs(),
		L0StopWritesThreshold:       1000,
		LBaseMaxBytes:               64 << 20,
		MaxOpenFiles:                4096,
		BytesPerSync:                1 << 20,
		MaxManifestFileSize:         cmp.Or(cfg.manifestBytes, manifestBytes),
		Logger:                      logger{cfg.Logger, cfg.Fatal},
		EventListener:               listener(cfg),
	}
	// Pebble itself does this only where no file system is given. It is what notices slow
	// operations, and is told when the database is closed.
	opts.WithFSDefaults()
	stop.FS = &longLogs{opts.FS}
	manifests := &shortManifests{FS: &markers{&pieces{stop}}, from: cmp.Or(cfg.longManifest, longManifest)}
	opts.FS = manifests
	if cfg.Cache != nil {
		opts.Cache = cfg.Cache.blocks
	}
	setTableOptions(opts)
	if cfg.Packed {
		pack(opts)
	} else {
		separation := separation
		separation.MaxBlobReferenceDepth *= cfg.runs() / leastRuns
		opts.Experimental.ValueSeparationPolicy = func() pebble.ValueSeparationPolicy { return separation }
		if cfg.Log {
			leaveAsIs(opts)
		}
	}
	// Pebble can put tables into the queue of memtables and say that they are
	// ingested: with a write-ahead log they are durable then, without one they
	// are not.
	opts.Experimental.DisableIngestAsFlushable = func() bool { return !cfg.Log }
	db, err := stop.open(cfg.Dir, opts)
	if err != nil {
		return nil, fmt.Errorf("engine: open %s: %w", cfg.Dir, err)
	}
	manifests.opened.Store(true)
	d := newDB(db)
	d.packed = cfg.Packed
	return d, nil
}

// open is Pebble's Open, which may not come back from a disk that fails, and may end the
// goroutine that has called it.
func (fs *failStop) open(dir string, opts *pebble.Options) (*pebble.DB, error) {
	type result struct {
		db  *pebble.DB
		err error
	}
	done := make(chan result, 1)
	go func() {
		db, err := pebble.Open(dir, opts)
		done <- result{db, err}
	}()
	select {
	case r := <-done:
		if err := fs.opened(); err != nil {
			return nil, err
		}
		return r.db, r.err
	case err := <-fs.refused:
		return nil, err
	}
}

// maxBackgroundErrors is how many flushes and compactions may fail one after
// another before the database is given up. Pebble tries again at once, and for
// ever; a disk that is full or gone does not come back that soon.
const maxBackgroundErrors = 10

func listener(cfg Config) *pebble.EventListener {
	var failures atomic.Int64
	if cfg.Clock == nil {
		cfg.Clock = clock.Real{}
	}
	l := &pebble.EventListener{
		BackgroundError: func(err error) {
			// One failure is told of several times; the log has the first.
			switch failures.Add(1) {
			case 1:
				cfg.Logger.Error("background write to the database failed, trying again", "dir", cfg.Dir, "error", err.Error())
			case maxBackgroundErrors:
				cfg.Fatal(fmt.Errorf("engine: background writes to %s keep failing: %w", cfg.Dir, err))
			}
		},
		DataCorruption: func(info pebble.DataCorruptionInfo) {
			cfg.Fatal(fmt.Errorf("engine: corrupt data in %s: %w", info.Path, info.Details))
		},
		DiskSlow: func(info pebble.DiskSlowInfo) {
			cfg.Stalls.SlowDisk()
			cfg.Logger.Warn("disk is slow", "path", info.Path, "operation", info.OpType.String(), "took", info.Duration)
		},
		WriteStallBegin: func(info pebble.WriteStallBeginInfo) {
			cfg.Stalls.begin(cfg.Clock.Now())
			cfg.Logger.Warn("writes wait for the database to flush", "dir", cfg.Dir, "reason", info.Reason)
		},
		WriteStallEnd: func() { cfg.Stalls.end(cfg.Clock.Now()) },
		FlushEnd: func(info pebble.FlushInfo) {
			if info.Err != nil {
				return
			}
			failures.Store(0)
			if cfg.Flushed != nil {
				cfg.Flushed()
			}
		},
	}
	return l
}

// logger passes Pebble's messages on. Pebble reports a failed commit by Fatalf
// and expects it not to return.
type logger struct {
	log   *slog.Logger
	fatal func(error)
}

func (l logger) Infof(format string, args ...any) {
	l.log.Debug("pebble", "message", fmt.Sprintf(format, args...))
}

func (l logger) Errorf(format string, args ...any) {
	l.log.Error("pebble", "message", fmt.Sprintf(format, args...))
}

func (l logger) Fatalf(format string, args ...any) {
	err := &failure{message: fmt.Sprintf("engine: "+format, args...)}
	for _, arg := range args {
		if cause, ok := arg.(error); ok {
			err.cause = cause
		}
	}
	l.fatal(err)
	runtime.Goexit()
}

// failure is a message of Pebble with the error that it is about.
type failure struct {
	message string
	cause   error
}

func (f *failure) Error() string { return f.message }

func (f *failure) Unwrap() error { return f.cause }
