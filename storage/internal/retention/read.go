package retention

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pebbledash/pebbledash/storage/history"
	"github.com/pebbledash/pebbledash/storage/internal/replica"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/revline"
	"github.com/pebbledash/pebbledash/storage/route"
)

// Moment is a point in the history, given as either a revision or a time. If a bound of an interval is the zero Moment,
// the interval is unbounded on that side.
type Moment struct {
	Revision int64
	Time     time.Time
}

// VersionsRequest selects versions of keys: the version that was current at From, and all later versions up to To.
type VersionsRequest struct {
	// Key and End select the keys, as in a Range request.
	Key, End []byte
	// Namespace, if set, selects a Kubernetes namespace and its objects. In that case Key must be the value of
	// kube-apiserver's --etcd-prefix, with a trailing slash.
	Namespace string
	// If Start is set, keys that sort before it are omitted.
	Start    []byte
	From, To Moment
	// If Serializable is set, the read uses this member's state without consulting the sequencer.
	Serializable bool
	// ChangedOnly selects only the keys that have changed after VersionsRequest.From. The values of other keys are not
	// read.
	ChangedOnly bool
	// If SmallBatches is set, [History.Versions] reads in small batches. Set it if you expect to stop after a few
	// results.
	SmallBatches bool
	// Visible reports whether the caller may see a key; nil allows all keys. It may be called several times for a key,
	// and must not retain the key. NB: another goroutine may still call Visible after [History.Versions] has returned
	// history.ErrFailed.
	Visible func(key []byte) (bool, error)
}

// VersionsHead is the header that precedes a sequence of versions.
type VersionsHead struct {
	// Revision is the store's revision at the time of the read. From and To are the bounds of the request, resolved to
	// revisions.
	Revision, From, To int64
	// Since is the revision from which this member's history is complete. It is 0 if no versions are missing.
	Since int64
	// SinceTime is the approximate time of revision [VersionsHead.Since]. It is zero if the time is unknown.
	SinceTime time.Time
	// PartlyDisabled reports whether the history is disabled for some of the requested keys. The versions of those keys
	// reach back only to the last compaction.
	PartlyDisabled bool
	// NotKept names the resources whose history is disabled. It is set only if From is below the compacted revision.
	NotKept []string
	// Gaps lists the periods before Since that the history lacks, oldest first. It does not depend on From and To.
	Gaps []Gap
	// Start is the revision from which the history is complete apart from Gaps. Without gaps, it equals Since.
	Start int64
	// StartTime is the approximate time of revision [VersionsHead.Start]. It is zero if the time is unknown.
	StartTime time.Time
}

// A Gap is a period that a migration has missed and has filled from a snapshot, or for which the history lacked disk space.
// Its changes are missing, or have a wrong revision or time.
type Gap struct {
	// From and To are the complete revisions before and after the gap.
	From, To int64
	// FromTime and ToTime are times at which these revisions were current. A time is zero if it is unknown, or is yet to come.
	FromTime, ToTime time.Time
}

// PastVersion is a version of a key with its approximate time. An unknown time is zero.
type PastVersion struct {
	mvcc.Version
	Time time.Time
	// replaced is set if the version comes from the history. Such a version is never current.
	replaced bool
	// early is set if the version was replaced before VersionsRequest.From, according to the history's timestamps.
	early bool
}

var (
	// ErrNoTimestamps means that a time cannot be resolved to a revision, because no revision has a timestamp.
	ErrNoTimestamps = errors.New("pebbledash: this member has no timestamps for its revisions; specify a revision instead of a time")
	// ErrFromAfterTo means that From is after To.
	ErrFromAfterTo = errors.New("pebbledash: the start of the interval is after its end")
	// ErrVersionsDropped means that some of the requested versions were dropped during the read. It is also returned if
	// the history store fails during the read.
	ErrVersionsDropped = errors.New("pebbledash: the oldest versions were dropped from the history during the read; retry the request")
)

const (
	// versionsBatchBytes and smallBatchBytes roughly limit the memory for one call of [History.Versions]. The smaller
	// limit is for callers that need only a few results.
	versionsBatchBytes = 4 << 20
	smallBatchBytes    = 64 << 10
)

// Versions streams the versions that r selects, from both the state and the history.
//
// It first calls onHead with the header. Then it calls onVersion for each version, sorted by key and then oldest first.
// A deletion within the requested interval is passed as a tombstone. onVersion may retain its argument.
func (kh *History) Versions(ctx context.Context, r *VersionsRequest, begin func(*VersionsHead) error, emit func(*PastVersion) error) error {
	// Check the times first, so that the head has all revisions up to them.
	seen, err := kh.checkSeen(ctx, r)
	if err != nil {
		return err
	}
	if len(seen.absences) > 0 {
		ctx = revline.WithReadIndex(ctx, 0) // An earlier read index might lack what the copy has seen since.
	}
	head, err := kh.cfg.ReadRevision(ctx, kh.replicas.Groups, r.Serializable)
	if err != nil {
		return err
	}
	purges, err := kh.pendingPurges()
	if err != nil {
		return err
	}
	h := VersionsHead{Revision: head, To: head}
	spans := []mvcc.Span{mvcc.SpanOf(r.Key, r.End)}
	// The header tells the client how far back the history reaches. Once the header is sent, the request fails if a
	// requested version expires before we read it. For a single key, avoid this failure by reading the first page
	// before sending the header. That page usually holds all of the key's versions.
	delayBegin := spans[0].Single() && len(r.Start) == 0 && r.Namespace == ""
	var oldExtent extent
	fullSpan := spans[0]
	// measure finds out how far back the history reaches.
	measure := func() error {
		oldExtent, _ = kh.extentOf(kh.usableStoreFor(fullSpan))
		if err := errors.Join(kh.setSince(fullSpan, &h), kh.noteUnknownTime(r.From.Time, &h)); err != nil {
			return err
		}
		seen.noteFirstCopy(&h)
		return errors.Join(kh.finishGaps(&h), kh.noteFirstChange(&h), kh.hideFalseTimes(ctx, &h))
	}
	// step runs fn, which is one part of the read. It returns ErrVersionsDropped if the history store has failed since
	// the read began, because fn may then have missed versions.
	hadHistory := kh.usableStoreFor(fullSpan) != nil
	step := func(fn func(context.Context) error) error {
		err := kh.env.WithDatabases(ctx, fn)
		if err == nil && hadHistory && kh.usableStore() == nil {
			return ErrVersionsDropped
		}
		return err
	}
	err = step(func(ctx context.Context) (err error) {
		if h.From, err = kh.revisionAt(r.From, 0, head); err == nil {
			h.To, err = kh.revisionAt(r.To, head, head)
		}
		seen.correct(&h)
		if err == nil && h.From > h.To {
			err = ErrFromAfterTo
		}
		if err != nil || delayBegin {
			return err
		}
		if err := measure(); err != nil || r.Namespace == "" {
			return err
		}
		spans, err = kh.namespaceSpans(ctx, fullSpan, r.Namespace)
		return err
	})
	if err == nil && !delayBegin {
		err = begin(&h)
	}
	if err != nil {
		return err
	}
	limit := versionsBatchBytes
	if r.SmallBatches {
		limit = smallBatchBytes
	}
	for _, span := range spans {
		if bytes.Compare(span.Key, r.Start) < 0 {
			span.Key = r.Start
		}
		if span.Empty() {
			continue
		}
		w := window{head: h, changedOnly: r.ChangedOnly, visible: r.Visible, limit: limit, lo: versionPosition{key: span.Key}}
		for more := true; more; {
			err := step(func(ctx context.Context) error {
				if !r.SmallBatches && !span.Single() {
					// This scan reads many blocks. Keep them from filling the block cache.
					defer kh.state.LimitCacheGrowth()()
				}
				if err := kh.fill(ctx, &w, span); err != nil {
					return err
				}
				if err := kh.hideStale(ctx, &w); err != nil {
					return err
				}
				if delayBegin {
					return measure()
				}
				return kh.checkNotDropped(oldExtent, fullSpan, &h)
			})
			if err == nil && delayBegin {
				delayBegin = false
				err = begin(&h)
			}
			if err != nil {
				return err
			}
			for i := range w.versions {
				if !w.shows(i) {
					continue
				}
				v := &w.versions[i]
				if v.replaced && !v.Tombstone && purges.covers(v.Key, v.Rev.Main) {
					v.Value = []byte(history.PurgedValue)
				}
				if err := emit(v); err != nil {
					return err
				}
			}
			more = w.next()
		}
	}
	return nil
}

// namespaceSpans returns the key ranges of the named Kubernetes namespace and of all objects in it. allKeys must be the
// range of all keys under kube-apiserver's --etcd-prefix.
func (kh *History) namespaceSpans(ctx context.Context, allKeys mvcc.Span, name string) ([]mvcc.Span, error) {
	prefix := route.Prefix(strings.TrimSuffix(string(allKeys.Key), "/"))
	if prefix == "" {
		prefix = "/"
	}
	paths := map[string]bool{}
	for _, r := range kh.replicas.All {
		err := r.Store.Skim(ctx, allKeys, func(key []byte) []byte {
			path := prefix.ResourcePath(key)
			if path == nil {
				return append(bytes.Clone(key), 0)
			}
			paths[string(path)] = true
			return route.PathEnd(path)
		})
		if err != nil {
			return nil, err
		}
	}
	if a := kh.usableStore(); a != nil {
		usage, err := a.Usage(ctx)
		if err != nil {
			return nil, err
		}
		for resource := range usage {
			// NB: do not use prefix.Join, which cleans the path. The resource name comes from a key, and may contain
			// ".." or "//".
			if path := prefix.ResourcePath([]byte(string(allKeys.Key) + resource + "/")); path != nil {
				paths[string(path)] = true
			}
		}
	}
	spans := []mvcc.Span{mvcc.SpanOf([]byte(prefix.Join("namespaces/"+name)), nil)}
	for path := range paths {
		of := []byte(path + name + "/")
		spans = append(spans, mvcc.Span{Key: of, End: route.PathEnd(of)})
	}
	spans = slices.DeleteFunc(spans, func(s mvcc.Span) bool { return !allKeys.Contains(s.Key) })
	for i := range spans {
		if !allKeys.Contains(spans[i].End) {
			spans[i].End = allKeys.End
		}
	}
	slices.SortFunc(spans, func(a, b mvcc.Span) int { return bytes.Compare(a.Key, b.Key) })
	return spans, nil
}

// fill reads one page of the versions in span into w, starting at w.lo.key.
func (kh *History) fill(ctx context.Context, w *window, span mvcc.Span) error {
	span.Key = w.lo.key
	if span.Empty() {
		return nil
	}
	// The scrub concurrently moves versions from the state to the history. Read the state first, so that a moving
	// version is seen at least once.
	for _, r := range kh.replicas.All {
		if err := kh.versionsOf(ctx, r, span, w); err != nil && !errors.Is(err, history.ErrNextSlot) {
			return err
		}
	}
	if a := kh.usableStore(); a != nil {
		since, err := kh.timeOf(w.head.From)
		if err != nil {
			return err
		}
		if err := a.ReadSince(ctx, span, since, w.addEarly, w.addReplaced); err != nil {
			return fmt.Errorf("pebbledash: cannot read the history: %w", err)
		}
	}
	w.shrink()
	absences, err := kh.cfg.Sightings.Absences(ctx)
	if err != nil {
		return err
	}
	for i := range w.versions {
		v := &w.versions[i]
		at, ok, err := kh.replicas.Space.Store(kh.replicas.Space.Of(v.Key)).MomentOf(v.Rev.Main)
		if err != nil {
			return err
		}
		if _, isHidden := absences.Hiding(v.Rev.Main); ok && !isHidden {
			v.Time = at.Time
		}
	}
	return nil
}

// hideStale removes from w the keys that wrongly appear to exist at revision w.head.From. If the read has missed a key's
// tombstone, the key's last version looks current.
func (kh *History) hideStale(ctx context.Context, w *window) error {
	kept := w.versions[:0]
	for i, v := range w.versions {
		if w.shows(i) && kh.mayLackTombstone(&v, w.head.From) {
			// The history holds only superseded versions. So if the key existed at w.head.From, it has a later version,
			// which is a tombstone or has v's create revision.
			next := window{
				head: VersionsHead{From: w.head.From, To: kh.replicas.Line.Closed()}, limit: smallBatchBytes,
				lo: versionPosition{v.Key, mvcc.Revision{Main: w.head.From + 1}},
			}
			if err := kh.fill(ctx, &next, mvcc.SpanOf(v.Key, nil)); err != nil {
				return err
			}
			if len(next.versions) == 0 || (!next.versions[0].Tombstone && next.versions[0].Head.Create != v.Head.Create) {
				continue
			}
		}
		kept = append(kept, v)
	}
	w.versions = kept
	return nil
}

// mayLackTombstone reports whether a read may have missed a deletion of v's key between v and revision rev.
func (kh *History) mayLackTombstone(v *PastVersion, rev int64) bool {
	if !v.replaced || v.Rev.Main > rev {
		return false
	}
	if v.early {
		// If a clock was set back, the tombstone's timestamp can be older than the time range that was read.
		return true
	}
	// A deletion in a gap of the history leaves no tombstone.
	g := kh.replicas.Space.Of(v.Key)
	reach := reachOf(kh.usableStore(), g, kh.replicas.Space.Store(g))
	return reach.HasOlder && v.Rev.Main < reach.From && reach.From <= rev
}

// versionsOf reads the versions of the keys in span from r's store, and adds them to w.
func (kh *History) versionsOf(ctx context.Context, r *replica.Replica, span mvcc.Span, w *window) error {
	for {
		err := r.Store.Versions(ctx, span, w.head.To, w.wants, w.add)
		if !errors.Is(err, mvcc.ErrBulkDiffers) {
			return err
		}
		// The store has finished a pending bulk delete, but the deleted keys were not the expected ones. Log the
		// mismatch and retry. The bulk delete is now done, so the same mismatch cannot recur.
		_ = kh.replicas.LogMismatch(r, err)
	}
}
