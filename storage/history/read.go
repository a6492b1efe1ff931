package history

import (
	"cmp"
	"context"
	"errors"
	"math"
	"slices"
	"time"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/route"
)

// Latest is a time in the far future. As an upper bound, it means no limit.
var Latest = time.UnixMilli(int64(1<<32-2) * slotSpan.Milliseconds())

// NotKept lists the resources in span whose history is turned off. The list includes "*" if the history is off by
// default. It omits short-lived resources, such as events and leases.
func (st *Store) NotKept(span mvcc.Span) (names []string) {
	for _, i := range st.classes.inSpan(span) {
		if c := st.classes.all[i]; !c.keeps() && !slices.Contains(route.EphemeralResources(), c.name) {
			names = append(names, cmp.Or(c.name, "*"))
		}
	}
	return names
}

// Since returns how far back in time the history of span reaches. It returns the zero time if no old versions have been
// deleted yet. ok is false if the history is turned off for some keys in span.
func (st *Store) Since(span mvcc.Span) (since time.Time, ok bool) {
	now := st.cfg.Clock.Now()
	later := func(forgotten time.Time, l Limits) {
		if forgotten.IsZero() {
			return
		}
		// The history begins at the time up to which it was trimmed, or at the retention cutoff if that is later.
		for _, t := range []time.Time{forgotten, now.Add(-l.Retention)} {
			if t.After(since) {
				since = t
			}
		}
	}
	ok = true
	st.mu.Lock()
	defer st.mu.Unlock()
	for _, i := range st.classes.inSpan(span) {
		c := st.classes.all[i]
		if !c.keeps() {
			ok = false
			continue
		}
		later(st.forgotten[c.name], c.Limits)
	}
	// An earlier configuration may have given a resource stricter limits. The versions deleted back then are gone, so
	// take those deletions into account.
	for name, t := range st.forgotten {
		if _, own := st.classes.byName[name]; !own && name != "" && st.cfg.Limits.keeps() && st.classes.touches(name, span) {
			later(t, st.cfg.Limits)
		}
	}
	return since, ok
}

// KeepsAny reports whether the history keeps the versions of any key in span.
func (st *Store) KeepsAny(span mvcc.Span) bool {
	return slices.ContainsFunc(st.classes.inSpan(span), func(i int) bool { return st.classes.all[i].keeps() })
}

// Horizon returns how far back in time the history of key reaches. If the history is turned off for key, it returns
// [Latest], a time in the far future.
func (st *Store) Horizon(key []byte) time.Time {
	c := st.classes.all[st.classes.ranges[st.classes.rangeOf(key)].class]
	if !c.keeps() {
		return Latest
	}
	horizon := st.cfg.Clock.Now().Add(-c.Retention)
	st.mu.Lock()
	defer st.mu.Unlock()
	if forgotten := st.forgotten[c.name]; forgotten.After(horizon) {
		return forgotten
	}
	return horizon
}

// ShortestRetention returns the shortest retention of the resources that have a history.
func (st *Store) ShortestRetention() time.Duration {
	shortest := time.Duration(math.MaxInt64)
	for _, c := range st.classes.all {
		if c.keeps() {
			shortest = min(shortest, c.Retention)
		}
	}
	return shortest
}

// ErrNextSlot can be returned by Read's callback to skip the remaining versions of the current time slot (see
// slotSpan).
var ErrNextSlot = errors.New("history: the caller asked to skip to the next ten-minute period")

// Read calls fn for each version in span that was overwritten or deleted during [from, to]. fn must not retain its
// argument, and may see a version twice.
//
// Versions are stored in ten-minute periods, and Read reads every period that overlaps [from, to] in full. Versions
// arrive ordered by period, then by key, then newest first.
func (st *Store) Read(ctx context.Context, span mvcc.Span, from, to time.Time, fn func(*mvcc.Version) error) error {
	return st.do(func() error { return st.read(ctx, span, slotOf(from), slotOf(to), fn) })
}

// slack is a safety margin that ReadSince subtracts from its start time. It is needed because a sequencer with a slow
// clock gives versions timestamps that are too early.
const slack = time.Hour + slotSpan

// ReadSince is like [Store.Read], but reads from the given time to the present. It starts somewhat earlier to allow for
// clock skew, so fn may see older versions. Pass the zero time to read the whole history.
func (st *Store) ReadSince(ctx context.Context, span mvcc.Span, since time.Time, fn func(*mvcc.Version) error) error {
	if !since.IsZero() {
		since = since.Add(-slack)
	}
	return st.Read(ctx, span, since, Latest, fn)
}

func (st *Store) read(ctx context.Context, span mvcc.Span, from, to slot, fn func(*mvcc.Version) error) (err error) {
	st.mu.Lock()
	slots := st.present
	st.mu.Unlock()
	first, _ := slices.BinarySearch(slots, from)
	slots = slots[first:]
	if span.Empty() || len(slots) == 0 || slots[0] > to {
		return nil
	}
	it, err := st.db.NewIter(&engine.IterOptions{
		LowerBound: engine.AppendPrefix(slots[0].table(nil, tableVersions)), UpperBound: engine.AppendPrefix((to + 1).table(nil, tableVersions)),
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
		if err := r.slot(s); err != nil && !errors.Is(err, ErrNextSlot) {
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

func (r *reader) slot(s slot) error {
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
