package auditlog

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/pebbledash/pebbledash/storage/engine"
)

const (
	// trimInterval is how often the log deletes old requests.
	trimInterval = 5 * time.Minute
	// entriesKeptAfterClockStep is how many batches of audit events stay available to other members after the clock was
	// set back. Normally these batches expire by age (see trimOutbox).
	entriesKeptAfterClockStep = 100
)

// maybeTrim trims the audit log if it may have outgrown Config.MaxBytes.
func (l *Log) maybeTrim(ctx context.Context) {
	if l.bytesSinceTrim.Load() > l.cfg.MaxBytes/8 {
		l.tryTrim(ctx)
	}
}

func (l *Log) tryTrim(ctx context.Context) {
	if err := l.do(func() error { return l.trim(ctx) }); err != nil && ctx.Err() == nil && l.breaker.Err() == nil {
		l.cfg.Logger.Warn("cannot delete old audit events", "error", err)
	}
}

// trim deletes expired requests. If the log then exceeds Config.MaxBytes, trim deletes the oldest requests until the
// log fits.
func (l *Log) trim(ctx context.Context) error {
	if l.cfg.IsFrozen {
		return nil
	}
	l.trimMu.Lock()
	defer l.trimMu.Unlock()
	l.bytesSinceTrim.Store(0)
	if err := l.db.Flush(); err != nil { // Flush first, because EstimateDiskUsage ignores memtables.
		return err
	}
	now := minuteOf(l.cfg.Clock.Now().UnixMilli())
	for floor := int64(0); ; {
		if err := l.deleteBefore(ctx, floor); err != nil {
			return err
		}
		used, err := l.measure(ctx)
		if err != nil {
			return err
		}
		l.cfg.Metrics.diskBytes.Set(float64(used))
		if used <= l.cfg.MaxBytes || floor > now {
			return nil
		}
		// The log is still too large. Shrink it to about three quarters of the limit, so that the next writes fit.
		if floor, err = l.nextFloor(floor, now, used-l.cfg.MaxBytes+l.cfg.MaxBytes/4); err != nil {
			return err
		}
		l.cfg.Logger.Info("this member's audit log is full; deleting its oldest events", "before", time.Unix(floor*60, 0), "max_bytes", l.cfg.MaxBytes)
	}
}

// measure returns the log's size on disk. If the log is over its limit, measure first frees the space of deleted rows.
func (l *Log) measure(ctx context.Context) (int64, error) {
	lower := tableBounds(tableOutbox).LowerBound
	upper := tableBounds(tableRequests).UpperBound
	used, err := l.db.EstimateDiskUsage(lower, upper)
	if err != nil || int64(used) <= l.cfg.MaxBytes {
		return int64(used), err
	}
	// If a trim was interrupted, the rows that it deleted still take space.
	if err := l.db.Compact(ctx, lower, upper); err != nil {
		return 0, err
	}
	used, err = l.db.EstimateDiskUsage(lower, upper)
	return int64(used), err
}

// nextFloor returns the minute up to which a trim must delete to free about excessBytes. The result is always greater
// than floor, and at most now+1.
func (l *Log) nextFloor(floor, now, excessBytes int64) (int64, error) {
	resources, err := l.oldestMinutes()
	if err != nil {
		return 0, err
	}
	oldest := now
	for _, first := range resources {
		oldest = min(oldest, first)
	}
	low := max(floor, oldest) + 1
	high := now
	for low < high {
		middle := (low + high + 1) / 2
		size, err := l.db.EstimateDiskUsage(numberKey(tableOutbox, 0), numberKey(tableOutbox, uint64(middle*int64(time.Minute))))
		if err != nil {
			return 0, err
		}
		for resource := range resources {
			n, err := l.db.EstimateDiskUsage(boundsBefore(resource, middle))
			if err != nil {
				return 0, err
			}
			size += n
		}
		if int64(size) <= excessBytes {
			low = middle
		} else {
			high = middle - 1
		}
	}
	return low, nil
}

// deleteBefore deletes the requests that ended before floor, or before their resource's retention cutoff
// (Config.Horizon). Times are in minutes since 1970.
func (l *Log) deleteBefore(ctx context.Context, floor int64) error {
	resources, err := l.oldestMinutes()
	if err != nil {
		return err
	}
	if floor > l.floor.Load() {
		l.floor.Store(floor)
		if err := l.db.Set(numberKey(tableFloor, 0), binary.BigEndian.AppendUint64(nil, uint64(floor)), engine.NoSync); err != nil {
			return err
		}
	}
	for resource := range resources {
		keep := max(floor, minuteOf(l.cfg.Horizon([]byte(resource)).UnixMilli()))
		lower, upper := boundsBefore(resource, keep)
		if err := l.deleteRange(ctx, lower, upper); err != nil {
			return err
		}
	}
	return l.trimOutbox(ctx, time.Unix(floor*60, 0))
}

// trimOutbox deletes old entries from the outbox, the table from which other members copy audit events. An entry is old
// if it was added before floor, or if its age exceeds Config.OutboxRetention.
func (l *Log) trimOutbox(ctx context.Context, floor time.Time) error {
	now := l.cfg.Clock.Now()
	keep := uint64(max(floor.UnixNano(), now.Add(-l.cfg.OutboxRetention).UnixNano()))
	last, err := l.lastSequence()
	if err != nil {
		return err
	}
	if last > uint64(now.Add(l.cfg.OutboxRetention).UnixNano()) {
		// Sequence numbers are timestamps, and the newest entry's number lies in the future. So the clock must have
		// been set back, and the ages of entries are unreliable. Keep a fixed number of entries instead.
		keep = last + 1 - entriesKeptAfterClockStep
	}
	return l.deleteRange(ctx, numberKey(tableOutbox, 0), numberKey(tableOutbox, keep))
}

// lastSequence returns the number of the newest batch of audit events that other members can copy, or 0.
func (l *Log) lastSequence() (last uint64, err error) {
	it, err := l.db.NewIter(tableBounds(tableOutbox))
	if err != nil {
		return 0, err
	}
	if it.Last() {
		last = binary.BigEndian.Uint64(it.Key()[1:])
	}
	return last, it.Close()
}

// oldestMinutes returns the minute of each resource's oldest request.
func (l *Log) oldestMinutes() (first map[string]int64, err error) {
	it, err := l.db.NewIter(tableBounds(tableRequests))
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, it.Close()) }()
	first = map[string]int64{}
	for ok := it.First(); ok; {
		resource, rest, _ := bytes.Cut(it.Key()[1:], []byte{0})
		if len(rest) < 8 {
			return nil, fmt.Errorf("auditlog: the stored key %q is malformed", it.Key())
		}
		first[string(resource)] = int64(binary.BigEndian.Uint64(rest))
		ok = it.SeekGE(engine.AppendPrefix(minuteKey(resource, math.MaxInt64)))
	}
	return first, nil
}

// deleteRange deletes the rows in [lower, upper), if there are any, and frees their disk space.
func (l *Log) deleteRange(ctx context.Context, lower, upper []byte) error {
	if engine.Compare(lower, upper) >= 0 {
		return nil
	}
	it, err := l.db.NewIter(&engine.IterOptions{LowerBound: lower, UpperBound: upper})
	if err != nil {
		return err
	}
	found := it.First()
	if err := it.Close(); err != nil || !found {
		return err
	}
	if err := l.db.DeleteRange(lower, upper, engine.NoSync); err != nil {
		return err
	}
	return l.db.Compact(ctx, lower, upper)
}
