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
	return m.history.versions(ctx, r, begin, emit)
}

func (kh *keyHistory) versions(ctx context.Context, r *VersionsRequest, begin func(*VersionsHead) error, emit func(*PastVersion) error) error {
	head, err := kh.reads.revision(ctx, kh.backend.groups, r.Serializable)
	if err != nil {
		return err
	}
	h := VersionsHead{Revision: head, To: head}
	spans := []mvcc.Span{mvcc.SpanOf(r.Key, r.End)}
	// Of a single key the first versions are read before it is said from when on nothing is missing.
	begun := !spans[0].Single() || len(r.Start) > 0 || r.Namespace != ""
	var have extent
	err = kh.reading(ctx, func(ctx context.Context) (err error) {
		if h.From, err = kh.revisionAt(r.From, 0, head); err == nil {
			h.To, err = kh.revisionAt(r.To, head, head)
		}
		if err == nil && h.From > h.To {
			err = ErrMoments
		}
		if err != nil {
			return err
		}
		have = kh.extent()
		if !begun {
			return nil
		}
		if err := kh.since(spans[0], &h); err != nil || r.Namespace == "" {
			return err
		}
		spans, err = kh.namespace(ctx, spans[0], r.Namespace)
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
			err := kh.reading(ctx, func(ctx context.Context) error {
				if !r.Few && !span.Single() {
					// The values lie among those of other keys, which would fill the cache.
					defer kh.backend.cache.Hold()()
				}
				if err := kh.fill(ctx, &w, span); err != nil {
					return err
				}
				if !begun {
					have = kh.extent()
					return kh.since(span, &h)
				}
				return kh.checkNotForgotten(have, mvcc.SpanOf(r.Key, r.End), &h)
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

// EachVersion calls fn for every version of every key that is there, those too that a compaction has
// freed, as long as their rows are: all of a key together, from the newest to the oldest. What fn is
// given is valid only within it.
func (m *Member) EachVersion(ctx context.Context, fn func(*mvcc.Version) error) error {
	return m.reading(ctx, func(ctx context.Context) error {
		upTo, rest := m.Closed(), m.backend.replicas
		for {
			if err := m.backend.finishDeletes(ctx, upTo); err != nil {
				return err
			}
			err := m.backend.withCopy(func(db *engine.DB) error {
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

// namespace returns the parts of registry that hold a namespace and its objects.
func (kh *keyHistory) namespace(ctx context.Context, registry mvcc.Span, name string) ([]mvcc.Span, error) {
	prefix := route.Prefix(strings.TrimSuffix(string(registry.Key), "/"))
	if prefix == "" {
		prefix = "/"
	}
	paths := map[string]bool{}
	for _, r := range kh.backend.replicas {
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
	if a := kh.usable(); a != nil {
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
func (kh *keyHistory) fill(ctx context.Context, w *window, span mvcc.Span) error {
	span.Key = w.lo.key
	if span.Empty() {
		return nil
	}
	// What is not in the state any more was in the archive before: so the archive comes second.
	for _, r := range kh.backend.replicas {
		if err := kh.versionsOf(ctx, r, span, w); err != nil && !errors.Is(err, history.ErrNextSlot) {
			return err
		}
	}
	if a := kh.usable(); a != nil {
		since, err := kh.timeOf(w.wanted.From)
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
		at, ok, err := kh.backend.space.Store(kh.backend.space.Of(v.Key)).MomentOf(v.Rev.Main)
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
func (kh *keyHistory) versionsOf(ctx context.Context, r *replica, span mvcc.Span, w *window) error {
	for {
		err := r.store.Versions(ctx, span, w.wanted.To, w.wants, w.add)
		if !errors.Is(err, mvcc.ErrBulkDiffers) {
			return err
		}
		_ = kh.backend.logMismatch(r, err) // and nothing came
	}
}
