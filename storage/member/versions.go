package member

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/history"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/route"
)

// Moment is a place in the history: a revision, or what was the newest at a time. The zero
// Moment is the beginning, or the end.
type Moment struct {
	Revision int64
	Time     time.Time
}

// VersionsRequest asks for versions of keys: those that were current at From, and all that
// were made behind it up to To.
type VersionsRequest struct {
	// Key and End are as in a Range.
	Key, End []byte
	// Namespace has only the objects of one of Kubernetes' namespaces, and itself; Key is
	// then kube-apiserver's --etcd-prefix with a slash.
	Namespace string
	// Start leaves out keys below it.
	Start    []byte
	From, To Moment
	// Serializable has what this member knows, whoever else is there.
	Serializable bool
	// Changed leaves out keys that have no version behind From. Their values are not read.
	Changed bool
	// Few says that the first few versions are enough: no more than these are read at once.
	Few bool
	// Visible reports whether the caller may see a key; nil allows all. No version of another key is
	// kept or emitted. It may be called for a key several times, and must not keep it.
	Visible func(key []byte) (bool, error)
}

// VersionsHead is what is said before the versions.
type VersionsHead struct {
	// Revision is the newest; From and To are the moments that were asked for.
	Revision, From, To int64
	// Since is the revision from which on nothing is missing here, and SinceTime about when it
	// was made, the zero time if nobody knows. 0 is the beginning.
	Since     int64
	SinceTime time.Time
	// Partly says that of some of the keys only what no compaction has freed is kept.
	Partly bool
}

// PastVersion is a version of a key, and about when it was made, the zero time if nobody
// knows.
type PastVersion struct {
	mvcc.Version
	Time time.Time
}

var (
	// ErrNoTimes means that a time can't be found in the history.
	ErrNoTimes = errors.New("pebbledash: it is not known here when changes were made; ask by a revision. Times are noted once all members are of this version")
	// ErrMoments means that a history is to end before it begins.
	ErrMoments = errors.New("pebbledash: the first moment is after the second")
	// ErrForgotten means that a history is not whole any more from when on it was said to be.
	ErrForgotten = errors.New("pebbledash: the oldest history was forgotten while it was read; ask again")
)

const (
	// versionsBytes is about how much a Versions has in memory, fewBytes if few are wanted.
	versionsBytes = 4 << 20
	fewBytes      = 64 << 10
)

// Versions calls begin, and then emit for the versions, by key, and of a key from the oldest
// to the newest: a deletion too, unless it is what was current at From. What compactions
// have freed is among them as far as it is kept here. What emit is given belongs to it.
func (m *Member) Versions(ctx context.Context, r *VersionsRequest, begin func(*VersionsHead) error, emit func(*PastVersion) error) error {
	head, err := m.readRevision(ctx, m.groups, r.Serializable)
	if err != nil {
		return err
	}
	h := VersionsHead{Revision: head, To: head}
	spans := []mvcc.Span{mvcc.SpanOf(r.Key, r.End)}
	// Of a single key the first versions are read before it is said from when on nothing is missing.
	begun := !spans[0].Single() || len(r.Start) > 0 || r.Namespace != ""
	var have extent
	err = m.reading(ctx, func(ctx context.Context) (err error) {
		if h.From, err = m.revisionAt(r.From, 0, head); err == nil {
			h.To, err = m.revisionAt(r.To, head, head)
		}
		if err == nil && h.From > h.To {
			err = ErrMoments
		}
		if err != nil {
			return err
		}
		have = m.extent()
		if !begun {
			return nil
		}
		if err := m.since(spans[0], &h); err != nil || r.Namespace == "" {
			return err
		}
		spans, err = m.namespace(ctx, spans[0], r.Namespace)
		return err
	})
	if err == nil && begun {
		err = begin(&h)
	}
	if err != nil {
		return err
	}
	limit := versionsBytes
	if r.Few {
		limit = fewBytes
	}
	for _, span := range spans {
		if bytes.Compare(span.Key, r.Start) < 0 {
			span.Key = r.Start
		}
		if span.Empty() {
			continue
		}
		w := window{wanted: h, changed: r.Changed, visible: r.Visible, limit: limit, lo: place{key: span.Key}}
		for more := true; more; {
			err := m.reading(ctx, func(ctx context.Context) error {
				if !r.Few && !span.Single() {
					// The values lie among those of other keys, which would fill the cache.
					defer m.cache.Hold()()
				}
				if err := m.fill(ctx, &w, span); err != nil {
					return err
				}
				if !begun {
					have = m.extent()
					return m.since(span, &h)
				}
				return m.stillThere(have, mvcc.SpanOf(r.Key, r.End), &h)
			})
			if err == nil && !begun {
				begun, err = true, begin(&h)
			}
			if err != nil {
				return err
			}
			for i := range w.all {
				if !w.shows(i) {
					continue
				}
				if err := emit(&w.all[i]); err != nil {
					return err
				}
			}
			more = w.next()
		}
	}
	return nil
}

// history returns the archive, nil if there is none, or none that can be read.
func (m *Member) history() *history.Store {
	if m.archive == nil || m.archive.Err() != nil {
		return nil
	}
	return m.archive
}

// reading calls fn, which reads the databases.
func (m *Member) reading(ctx context.Context, fn func(context.Context) error) error {
	if !m.hold() {
		return group.ErrStopped
	}
	defer m.workers.Done()
	return fn(m.untilStop(ctx))
}

// revisionAt returns the revision of a moment; unset is that of the zero one.
func (m *Member) revisionAt(at Moment, unset, head int64) (int64, error) {
	switch {
	case at.Revision > head:
		return 0, mvcc.ErrFutureRevision
	case at.Revision > 0:
		return at.Revision, nil
	case at.Time.IsZero():
		return unset, nil
	}
	rev, known := head, false
	for _, r := range m.replicas {
		// There is one line: what is older than a change of any group is older than at.
		after, later, err := r.store.MomentAfter(at.Time)
		if err != nil {
			return 0, err
		}
		if later {
			rev = min(rev, after.Revision-1)
		}
		if !known && !later {
			_, known, err = r.store.MomentOf(head)
		}
		if err != nil {
			return 0, err
		}
		known = known || later
	}
	if !known {
		return 0, ErrNoTimes
	}
	return rev, nil
}

// EachVersion calls fn for every version of every key that is there, those too that a compaction has
// freed, as long as their rows are: all of a key together, from the newest to the oldest. What fn is
// given is valid only within it.
func (m *Member) EachVersion(ctx context.Context, fn func(*mvcc.Version) error) error {
	return m.reading(ctx, func(ctx context.Context) error {
		upTo, rest := m.Closed(), m.replicas
		for {
			if err := m.finishDeletes(ctx, upTo); err != nil {
				return err
			}
			err := m.aside(func(db *engine.DB) error {
				for ; len(rest) > 0; rest = rest[1:] {
					if err := rest[0].store.VersionsIn(ctx, db, mvcc.SpanOf([]byte{0}, []byte{0}), upTo, fn); err != nil {
						return err
					}
				}
				return nil
			})
			// A group may have been given the rows of another replica, which has fewer tombstones.
			if !errors.Is(err, mvcc.ErrNoTombstones) {
				return err
			}
		}
	})
}

// Replaced calls fn with the bytes of keys and values that were replaced or deleted of each resource, by when: from
// begin on for history.Step. Resources have their paths below --etcd-prefix. It knows what the history
// has, and returns false if there is none.
func (m *Member) Replaced(ctx context.Context, fn func(begin time.Time, resource string, bytes int64)) (ok bool, err error) {
	err = m.reading(ctx, func(ctx context.Context) error {
		a := m.history()
		if a == nil {
			return nil
		}
		ok = true
		return a.UsageOverTime(ctx, func(begin time.Time, resource string, u history.Usage) { fn(begin, resource, u.Bytes) })
	})
	return ok, err
}

// MadeAt returns about when a revision was made, the zero time if nobody knows.
func (m *Member) MadeAt(ctx context.Context, rev int64) (t time.Time, err error) {
	err = m.reading(ctx, func(context.Context) (err error) {
		t, err = m.timeOf(rev)
		return err
	})
	return t, err
}

// timeOf returns about when a revision was made, the zero time if nobody knows.
func (m *Member) timeOf(rev int64) (t time.Time, err error) {
	for _, r := range m.replicas {
		at, ok, err := r.store.MomentOf(rev)
		if err != nil {
			return t, err
		}
		if ok && at.Time.After(t) {
			t = at.Time
		}
	}
	return t, nil
}

// extent says what there is of the history. Another one may lack what there was.
type extent struct {
	// unbroken is the revision from which on the member has, or had, all changes in one piece, and
	// since about when it was made, the zero time if that is not noted.
	unbroken int64
	since    time.Time
	// forgotten counts the slots that are.
	forgotten int64
}

func (m *Member) extent() (e extent) {
	a := m.history()
	if a != nil {
		e.forgotten = a.Slots.Load()
	}
	for _, r := range m.replicas {
		from, at := r.store.Scrubbed(), time.Time{}
		if a != nil {
			if all := a.Covered(r.id); len(all) > 0 && all[len(all)-1].To >= from {
				from, at = all[len(all)-1].From, all[len(all)-1].Since
			}
		}
		if from > e.unbroken {
			e.unbroken, e.since = from, at
		}
	}
	return e
}

// stillThere returns ErrForgotten if not all is there any more of a history from a moment on, which was
// whole when have was its extent.
func (m *Member) stillThere(have extent, span mvcc.Span, h *VersionsHead) error {
	if h.From == 0 || m.extent() == have {
		return nil
	}
	now := VersionsHead{Revision: h.Revision}
	if err := m.since(span, &now); err != nil {
		return err
	}
	if now.Since > max(h.Since, h.From) {
		return ErrForgotten
	}
	return nil
}

// since says from when on the history of span is whole.
func (m *Member) since(span mvcc.Span, h *VersionsHead) (err error) {
	a, e := m.history(), m.extent()
	h.Since, h.SinceTime = e.unbroken, e.since
	if h.Since > 0 && h.SinceTime.IsZero() {
		if h.SinceTime, err = m.timeOf(h.Since); err != nil {
			return err
		}
	}
	if a == nil {
		return nil
	}
	at, whole := a.Since(span)
	h.Partly = !whole
	if at.IsZero() {
		return nil
	}
	later := at.After(h.SinceTime)
	rev, err := m.revisionAt(Moment{Time: at}, 0, h.Revision)
	if errors.Is(err, ErrNoTimes) && !later {
		return nil
	}
	// Many revisions have the same time, and SinceTime may be too late.
	if rev > h.Since || later {
		h.Since, h.SinceTime = max(h.Since, rev), at
	}
	return err
}

// namespace returns the parts of registry that hold a namespace and its objects.
func (m *Member) namespace(ctx context.Context, registry mvcc.Span, name string) ([]mvcc.Span, error) {
	prefix := route.Prefix(strings.TrimSuffix(string(registry.Key), "/"))
	if prefix == "" {
		prefix = "/"
	}
	paths := map[string]bool{}
	for _, r := range m.replicas {
		err := r.store.Skim(ctx, registry, func(key []byte) []byte {
			path := prefix.ResourcePath(key)
			if path == nil {
				return append(bytes.Clone(key), 0)
			}
			paths[string(path)] = true
			return behind(path)
		})
		if err != nil {
			return nil, err
		}
	}
	if a := m.history(); a != nil {
		usage, _, err := a.Usage(ctx)
		if err != nil {
			return nil, err
		}
		for resource := range usage {
			if resource != "" {
				paths[prefix.Join(resource)+"/"] = true
			}
		}
	}
	spans := []mvcc.Span{mvcc.SpanOf([]byte(prefix.Join("namespaces/"+name)), nil)}
	for path := range paths {
		of := []byte(path + name + "/")
		spans = append(spans, mvcc.Span{Key: of, End: behind(of)})
	}
	spans = slices.DeleteFunc(spans, func(s mvcc.Span) bool { return !registry.Contains(s.Key) })
	for i := range spans {
		if !registry.Contains(spans[i].End) {
			spans[i].End = registry.End
		}
	}
	slices.SortFunc(spans, func(a, b mvcc.Span) int { return bytes.Compare(a.Key, b.Key) })
	return spans, nil
}

// behind returns the first key behind all that begin with a path, which ends with a slash.
func behind(path []byte) []byte {
	end := bytes.Clone(path)
	end[len(end)-1]++
	return end
}

// fill looks for the versions of a window.
func (m *Member) fill(ctx context.Context, w *window, span mvcc.Span) error {
	span.Key = w.lo.key
	if span.Empty() {
		return nil
	}
	// What is not in the state any more was in the archive before: so the archive comes second.
	for _, r := range m.replicas {
		if err := m.versionsOf(ctx, r, span, w); err != nil && !errors.Is(err, history.ErrNextSlot) {
			return err
		}
	}
	if a := m.history(); a != nil {
		since, err := m.timeOf(w.wanted.From)
		if err != nil {
			return err
		}
		if err := a.ReadSince(ctx, span, since, w.add); err != nil {
			return fmt.Errorf("pebbledash: the history can't be read: %w", err)
		}
	}
	w.shrink()
	for i := range w.all {
		v := &w.all[i]
		at, ok, err := m.space.Store(m.space.Of(v.Key)).MomentOf(v.Rev.Main)
		if err != nil {
			return err
		}
		if ok {
			v.Time = at.Time
		}
	}
	return nil
}

// versionsOf adds to a window what a group's store has.
func (m *Member) versionsOf(ctx context.Context, r *replica, span mvcc.Span, w *window) error {
	for {
		err := r.store.Versions(ctx, span, w.wanted.To, w.wants, w.add)
		if !errors.Is(err, mvcc.ErrBulkDiffers) {
			return err
		}
		_ = m.noteDiffering(r, err) // and nothing came
	}
}

// place is one in the order of keys, and of a key's revisions.
type place struct {
	key []byte
	rev mvcc.Revision
}

func (p place) compare(key []byte, rev mvcc.Revision) int {
	if c := bytes.Compare(p.key, key); c != 0 {
		return c
	}
	return p.rev.Compare(rev)
}

// window has the versions that are wanted between two places, no more than fit into memory.
// They come in any order, and some come twice; when all have come, the window is whole, and
// the next begins where it ends.
type window struct {
	wanted VersionsHead
	// changed and visible are VersionsRequest's.
	changed bool
	visible func(key []byte) (bool, error)
	// limit is about how many bytes fit.
	limit int
	lo    place
	// hi is where the window ends, if it has an end: what is behind did not fit.
	hi    place
	ended bool
	all   []PastVersion
	bytes int

	// last is the key that wants was asked about last. isNewer says that it has a version that is
	// wanted behind the first moment, isOlder that it had one before.
	last             []byte
	isNewer, isOlder bool
}

func (v *PastVersion) size() int { return len(v.Key) + len(v.Value) + 200 }

// has says whether a version is in the window. It returns history.ErrNextSlot if those that follow
// are not, either.
func (w *window) has(key []byte, rev mvcc.Revision) (bool, error) {
	if w.ended && bytes.Compare(key, w.hi.key) > 0 {
		return false, history.ErrNextSlot
	}
	inside := rev.Main <= w.wanted.To && w.lo.compare(key, rev) <= 0 && (!w.ended || w.hi.compare(key, rev) > 0)
	if !inside || w.visible == nil {
		return inside, nil
	}
	return w.visible(key)
}

// wants says whether add needs a version of the state. Of a key the newest is asked about first.
func (w *window) wants(key []byte, rev mvcc.Revision) (bool, error) {
	if !bytes.Equal(key, w.last) {
		w.last, w.isNewer, w.isOlder = append(w.last[:0], key...), false, false
	}
	switch {
	case rev.Main > w.wanted.To:
	case rev.Main > w.wanted.From:
		w.isNewer = true
	case w.isOlder || w.changed && !w.isNewer:
		return false, nil
	default:
		w.isOlder = true
	}
	return w.has(key, rev)
}

// shows says whether who asks is shown the version in place i.
func (w *window) shows(i int) bool {
	v := &w.all[i]
	switch {
	case v.Rev.Main > w.wanted.From:
		return true
	case v.Tombstone || !w.changed:
		return !v.Tombstone
	case i+1 < len(w.all):
		return bytes.Equal(w.all[i+1].Key, v.Key)
	}
	return w.ended && bytes.Equal(w.hi.key, v.Key) // The next window has what replaced it.
}

// add takes a version. It returns history.ErrNextSlot if those that follow are not in the
// window.
func (w *window) add(v *mvcc.Version) error {
	if ok, err := w.has(v.Key, v.Rev); err != nil || !ok {
		return err
	}
	c := PastVersion{Version: *v}
	c.Key, c.Value = bytes.Clone(v.Key), bytes.Clone(v.Value)
	w.all = append(w.all, c)
	if w.bytes += c.size(); w.bytes > 2*w.limit {
		w.shrink()
	}
	return nil
}

// shrink drops what has come twice, and what was replaced before the first moment, sorts the
// rest, and has the window end where no more fits.
func (w *window) shrink() {
	slices.SortFunc(w.all, func(a, b PastVersion) int { return place{a.Key, a.Rev}.compare(b.Key, b.Rev) })
	kept := w.all[:0]
	w.bytes = 0
	for i := range w.all {
		v := &w.all[i]
		if i+1 < len(w.all) {
			next := &w.all[i+1]
			if bytes.Equal(next.Key, v.Key) && (next.Rev == v.Rev || next.Rev.Main <= w.wanted.From) {
				continue
			}
		}
		if len(kept) > 0 && w.bytes+v.size() > w.limit {
			w.hi, w.ended = place{v.Key, v.Rev}, true
			if v.Rev.Main <= w.wanted.From {
				// A later one may come that was current at the first moment.
				w.hi.rev = mvcc.Revision{}
			}
			break
		}
		w.bytes += v.size()
		kept = append(kept, *v)
	}
	clear(w.all[len(kept):])
	w.all = kept
}

// next begins the next window. It returns false if there is none.
func (w *window) next() bool {
	more := w.ended
	*w = window{wanted: w.wanted, changed: w.changed, visible: w.visible, limit: w.limit, lo: w.hi}
	return more
}
