package auditlog

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/throttle"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/headroom"
	"github.com/pebbledash/pebbledash/storage/route"
)

// Config configures a Log. All fields are required.
type Config struct {
	Dir string
	FS  engine.FS
	// Disk paces the writes of tables. It may be nil.
	Disk *headroom.Disk
	// Planes holds the control planes whose requests are stored.
	Planes *route.Planes
	// Horizon returns the retention cutoff for an etcd key. The key's audit events are dropped if they are older than
	// the cutoff. A cutoff in the future drops them all.
	Horizon func(key []byte) time.Time
	// OutboxRetention is how long other members can copy an audit event after this member has received it (see
	// [Log.Outbox]).
	OutboxRetention time.Duration
	// MaxBytes limits the size on disk. The oldest requests are deleted first.
	MaxBytes int64
	// IsFrozen keeps all events, whatever their age and size.
	IsFrozen bool
	// Peers returns the IDs of the connected members. Fetch calls [Log.Outbox] on one of these members.
	Peers   func() []uint64
	Fetch   func(ctx context.Context, member uint64, cursor []byte) ([]byte, error)
	Metrics *Metrics
	Clock   clock.Clock
	Logger  *slog.Logger
}

const (
	cacheBytes    = 4 << 20
	memTableBytes = 2 << 20
	// maxQueuedBytes limits the size of the requests that wait to be written.
	maxQueuedBytes = 16 << 20
	// maxEntryBytes is the target size of a batch of audit events that other members copy.
	maxEntryBytes = 512 << 10
	// With less free disk space than lowFreeBytes, the log adds at most spareBytes. So a short lack of space loses no events.
	lowFreeBytes = 512 << 20
	spareBytes   = 16 << 20
	// minFreeBytes is the free disk space below which the log adds nothing.
	minFreeBytes = 80 << 20
	// maxFound is the maximum number of requests that one call of Find returns.
	maxFound = 512
	// maxDecoded limits the requests that one call of Find decodes, including those that do not match.
	maxDecoded = 16 * maxFound
)

var (
	// ErrTooManyEvents means that Find matched more than maxFound requests, or had to decode more than maxDecoded.
	ErrTooManyEvents = errors.New("auditlog: the query matches too many audit events")

	errClosed    = errors.New("auditlog: closed")
	errQueueFull = errors.New("auditlog: audit events arrive faster than they can be written to disk")
	errNoSpace   = fmt.Errorf("auditlog: less than %d MiB are left on the disk", lowFreeBytes>>20)
)

// Log is an open audit log.
type Log struct {
	cfg     Config
	db      *engine.DB
	breaker *engine.Breaker
	// wake notifies the writer that the queue is not empty.
	wake         chan struct{}
	stop         context.CancelFunc
	workers      sync.WaitGroup
	warnThrottle throttle.Throttle
	// bytesSinceTrim counts the bytes written since the last trim.
	bytesSinceTrim atomic.Int64
	// usedSpareBytes counts the bytes written since the disk last had lowFreeBytes.
	usedSpareBytes atomic.Int64
	// floor is a Unix time in minutes. Requests that ended before that time may have been deleted to keep the log
	// within Config.MaxBytes.
	floor atomic.Int64
	// sequence identifies the newest batch of audit events that other members can copy from this member. After startup,
	// only the writer goroutine uses this field.
	sequence uint64

	closeMu sync.RWMutex // guards the field below; read-locked while db is in use
	closed  bool

	trimMu sync.Mutex // held by Log.trim; may be taken while closeMu is held

	mu          sync.Mutex // guards the fields below; no other lock is taken while it is held
	queue       []row
	queuedBytes int
}

// DamagedSuffix is appended to the name of a damaged log's directory when [Open] moves it aside.
const DamagedSuffix = ".damaged"

// Open opens or creates a log, and starts its work in the background. It renames a damaged log, and starts an empty one.
func Open(cfg Config) (*Log, error) {
	l, err := engine.RetryIfBroken(cfg.Logger, cfg.Dir, func() (*Log, error) { return open(cfg) })
	if engine.IsBroken(err) {
		aside := cfg.Dir + DamagedSuffix
		cfg.Logger.Error("this member's audit log is damaged; moving it aside and starting a new one", "dir", cfg.Dir, "aside", aside, "error", err)
		moveErr := cfg.FS.RemoveAll(aside)
		if moveErr == nil {
			moveErr = cfg.FS.Rename(cfg.Dir, aside)
		}
		if moveErr != nil || errors.Is(err, engine.ErrStillOpen) {
			return nil, errors.Join(err, moveErr)
		}
		l, err = open(cfg)
	}
	if err != nil {
		return nil, err
	}
	var ctx context.Context
	ctx, l.stop = context.WithCancel(context.Background())
	l.workers.Go(func() { l.runWriter(ctx) })
	l.workers.Go(func() { l.runFollower(ctx) })
	return l, nil
}

func open(cfg Config) (*Log, error) {
	l := &Log{cfg: cfg, wake: make(chan struct{}, 1), stop: func() {}}
	l.breaker = engine.NewBreaker(func(err error) error {
		cfg.Logger.Error("this member's audit log has failed; until the member restarts, the history cannot show who made a "+
			"change", "dir", cfg.Dir, "error", err)
		return fmt.Errorf("auditlog: %w", err)
	})
	err := l.breaker.Open(engine.Config{
		Dir: cfg.Dir, FS: cfg.FS, EnableWAL: true, CacheBytes: cacheBytes, MemTableBytes: memTableBytes,
		Logger: cfg.Logger, Clock: cfg.Clock, Disk: cfg.Disk,
	}, func(db *engine.DB) (err error) {
		l.db = db
		if l.sequence, err = l.lastSequence(); err != nil {
			return err
		}
		floor, err := l.readNumber(numberKey(tableFloor, 0))
		l.floor.Store(int64(binary.BigEndian.Uint64(floor)))
		return err
	})
	if err != nil {
		return nil, err
	}
	return l, nil
}

// Close writes the queued requests and closes the log. Later calls of other methods fail.
func (l *Log) Close() error {
	l.stop()
	l.workers.Wait()
	l.closeMu.Lock()
	defer l.closeMu.Unlock()
	l.closed = true
	if l.breaker.Err() != nil {
		return nil // Do not close a failed database, because its Close could hang forever.
	}
	return l.breaker.Do(l.db.Close)
}

// do calls fn, which may use the database. It returns an error if the log is closed or has failed.
func (l *Log) do(fn func() error) error {
	l.closeMu.RLock()
	defer l.closeMu.RUnlock()
	if l.closed {
		return errClosed
	}
	return l.breaker.Do(fn)
}

// Add enqueues r without blocking. It ignores r if r predates the retained history of its key (see Config.Horizon).
func (l *Log) Add(r *Request) {
	if time.UnixMilli(r.End).Before(l.cfg.Horizon([]byte(r.Key))) {
		return
	}
	row, err := newRow(l.cfg.Planes, r)
	if err == nil {
		err = l.enqueue(row)
	}
	if err != nil {
		l.Drop(1, err)
	}
}

func (l *Log) enqueue(r row) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.queuedBytes+len(r.value) > maxQueuedBytes {
		return errQueueFull
	}
	l.queue = append(l.queue, r)
	l.queuedBytes += len(r.value)
	l.cfg.Metrics.queuedBytes.Set(float64(l.queuedBytes))
	select {
	case l.wake <- struct{}{}:
	default:
	}
	return nil
}

// Drop reports the loss of n requests, with a metric and a warning.
func (l *Log) Drop(n int, reason error) {
	l.cfg.Metrics.dropped.Add(float64(n))
	if skipped, ok := l.warnThrottle.Allow(l.cfg.Clock.Now()); ok {
		l.cfg.Logger.Warn("dropped audit events; the history will show some changes without a user name", "events", n, "suppressed", skipped, "error", reason)
	}
}

func (l *Log) runWriter(ctx context.Context) {
	ticker := l.cfg.Clock.NewTicker(trimInterval)
	defer ticker.Stop()
	l.tryTrim(ctx)
	for {
		select {
		case <-l.wake:
			l.writeQueue()
			l.maybeTrim(ctx)
		case <-ticker.C():
			l.tryTrim(ctx)
		case <-ctx.Done():
			l.writeQueue()
			return
		}
	}
}

// writeQueue writes the queued requests to tableRequests and to the outbox.
func (l *Log) writeQueue() {
	l.mu.Lock()
	rows := l.queue
	l.queue = nil
	l.queuedBytes = 0
	l.cfg.Metrics.queuedBytes.Set(0)
	l.mu.Unlock()
	for len(rows) > 0 {
		var entry []byte
		n := 0
		for ; n < len(rows) && len(entry) < maxEntryBytes; n++ {
			entry = append(append(entry, rows[n].value...), '\n')
		}
		l.sequence = max(l.sequence+1, uint64(l.cfg.Clock.Now().UnixNano()))
		if err := l.commit(rows[:n], numberKey(tableOutbox, l.sequence), entry); err != nil {
			l.Drop(n, err)
		}
		rows = rows[n:]
	}
}

// commit atomically writes the given rows and one extra key-value pair, and syncs them to disk. Callers use the extra
// pair for bookkeeping, for example to record how far they have copied another member's log.
func (l *Log) commit(rows []row, key, value []byte) error {
	err := l.do(func() error {
		batch := l.db.NewBatch()
		defer func() { _ = batch.Close() }()
		for _, r := range append(slices.Clip(rows), row{key: key, value: value}) {
			if err := batch.Set(r.key, r.value, nil); err != nil {
				return err
			}
		}
		if err := l.checkSpace(int64(batch.Len())); err != nil {
			return err
		}
		l.bytesSinceTrim.Add(int64(batch.Len()))
		return batch.Commit(engine.Sync)
	})
	if err == nil {
		l.cfg.Metrics.stored.Add(float64(len(rows)))
	}
	return err
}

// checkSpace returns an error if the disk is too full for a write of the given size.
func (l *Log) checkSpace(bytes int64) error {
	left, _, known, err := engine.SpaceLeft(l.cfg.FS, l.cfg.Dir)
	if hasSpace := err != nil || !known || left >= lowFreeBytes; hasSpace {
		l.usedSpareBytes.Store(0)
	} else if left < minFreeBytes || l.usedSpareBytes.Add(bytes) > spareBytes {
		return errNoSpace
	}
	return nil
}

// Find returns the requests for key that were running at any time in the interval [from, to]. If the log no longer
// reaches back to the start of the interval, Find returns nil instead of an incomplete list.
func (l *Log) Find(key string, from, to time.Time) ([]*Request, error) {
	resource := l.cfg.Planes.ResourcePath([]byte(key))
	if resource == nil || from.Before(l.cfg.Horizon([]byte(key))) {
		return nil, nil
	}
	var found []*Request
	err := l.do(func() (err error) {
		it, err := l.db.NewIter(tableBounds(tableRequests))
		if err != nil {
			return err
		}
		defer func() { err = errors.Join(err, it.Close()) }()
		name := key[len(resource):]
		first := from.UnixMilli()
		read := 0
		for class, duration := range durationClasses {
			last := to.Add(duration).UnixMilli()
			for minute := minuteOf(first); minute <= minuteOf(last); minute++ {
				it.SetBounds(engine.AppendPrefix(requestKey(resource, minute, name, class, first)),
					engine.AppendPrefix(requestKey(resource, minute, name, class, last+1)))
				for ok := it.First(); ok; ok = it.Next() {
					if read++; read > maxDecoded {
						return ErrTooManyEvents
					}
					r := new(Request)
					value, err := it.ValueAndErr()
					if err == nil {
						err = json.Unmarshal(value, r)
					}
					if err != nil {
						return err
					}
					if r.Start > to.UnixMilli() {
						continue
					}
					if found = append(found, r); len(found) > maxFound {
						return ErrTooManyEvents
					}
				}
				if err := it.Error(); err != nil {
					return err
				}
			}
		}
		return nil
	})
	// A concurrent trim may have deleted some of the requests. So check l.floor after the read, not before it.
	if err != nil || minuteOf(from.UnixMilli()) < l.floor.Load() {
		return nil, err
	}
	return found, nil
}

// readNumber returns the 8 bytes that are stored under key, or zeros if there are none.
func (l *Log) readNumber(key []byte) ([]byte, error) {
	number := make([]byte, 8)
	value, err := l.db.GetCopy(key)
	copy(number, value)
	return number, err
}
