package history

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// MaxTime is a time in the far future. As an upper bound, it means no limit.
var MaxTime = time.UnixMilli(int64(1<<32-2) * slotSpan.Milliseconds())

// ErrNextSlot can be returned by Read's callback to skip the remaining versions of the current time slot (see
// slotSpan).
var ErrNextSlot = errors.New("history: the caller asked to skip to the next ten-minute period")

// Read calls fn for each version that was overwritten or deleted during [from, to]. It reads only the keys in the given
// span. fn must not retain its argument, and may see a version twice.
//
// The history groups versions into ten-minute periods. If a period overlaps [from, to], fn sees the whole period.
// Versions arrive ordered by period, then by key, then newest first.
//
// NB: after ErrFailed is returned, another goroutine may still call fn.
func (st *Store) Read(ctx context.Context, span mvcc.Span, from, to time.Time, fn func(*mvcc.Version) error) error {
	return st.do(func() error { return st.read(ctx, span, slotOf(from), slotOf(to), fn) })
}

// clockSkewMargin is a safety margin that ReadSince subtracts from its start time. If the sequencer's clock was behind,
// versions have timestamps that are too early, and ReadSince would otherwise miss them.
const clockSkewMargin = time.Hour + slotSpan

// ReadSince is like [Store.Read], but reads from the given time to the present. Pass the zero time to read the whole
// history.
//
// To allow for clock skew, ReadSince also reads a few earlier periods. It passes their versions to onEarly instead of fn.
func (st *Store) ReadSince(ctx context.Context, span mvcc.Span, since time.Time, onEarly, fn func(*mvcc.Version) error) error {
	if !since.IsZero() {
		if err := st.Read(ctx, span, since.Add(-clockSkewMargin), since.Add(-slotSpan), onEarly); err != nil {
			return err
		}
	}
	return st.Read(ctx, span, since, MaxTime, fn)
}

func (st *Store) read(ctx context.Context, span mvcc.Span, from, to slot, fn func(*mvcc.Version) error) (err error) {
	st.mu.Lock()
	slots := st.cachedSlots
	st.mu.Unlock()
	first, _ := slices.BinarySearch(slots, from)
	slots = slots[first:]
	if span.Empty() || len(slots) == 0 || slots[0] > to {
		return nil
	}
	it, err := st.db.NewIter(&engine.IterOptions{
		LowerBound: engine.AppendPrefix(slots[0].appendPrefix(nil, tableVersions)), UpperBound: engine.AppendPrefix((to + 1).appendPrefix(nil, tableVersions)),
	})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, it.Close()) }()
	r := reader{ctx: ctx, it: it, span: span, fn: fn}
	for _, s := range slots {
		if s > to {
			break
		}
		if err := r.readSlot(s); err != nil && !errors.Is(err, ErrNextSlot) {
			return err
		}
	}
	return nil
}

type reader struct {
	ctx  context.Context
	it   *engine.Iterator
	span mvcc.Span
	fn   func(*mvcc.Version) error

	seek  []byte
	steps int
}

// stepsPerCheck is the number of rows between two checks of the context.
const stepsPerCheck = 1024

func (r *reader) readSlot(s slot) error {
	if err := r.ctx.Err(); err != nil {
		return err
	}
	r.seek = s.versionsKey(r.seek[:0], r.span.Key)
	var ok bool
	if r.span.Single() {
		ok = r.it.SeekPrefixGE(r.seek) // The bloom filters skip sstables that do not have the key.
	} else {
		ok = r.it.SeekGE(r.seek)
	}
	for ; ok; ok = r.it.Next() {
		if r.steps++; r.steps%stepsPerCheck == 0 && r.ctx.Err() != nil {
			return r.ctx.Err()
		}
		row, err := r.it.ValueAndErr()
		if err != nil {
			return err
		}
		at, v, err := splitRow(r.it.Key(), row)
		if err != nil {
			return err
		}
		if at != s || !r.span.Contains(v.Key) {
			return nil
		}
		if err := r.fn(&v); err != nil {
			return err
		}
	}
	return r.it.Error()
}
