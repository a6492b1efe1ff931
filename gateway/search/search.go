package search

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"runtime"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/objects"
	"github.com/pebbledash/pebbledash/gateway/searchpb"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/route"
)

const (
	// DefaultLimit is the number of objects in a response if the request sets no limit.
	DefaultLimit = 500
	// MaxLimit is the largest number of objects that a request may ask for.
	MaxLimit = 10_000
	// maxResponseBytes bounds the size of the objects in a response. gRPC clients accept 4 MiB by default.
	maxResponseBytes = 2 << 20
	// maxExplainedBytes limits the total size of the values that one search decodes. A search decodes values to show
	// which fields matched.
	maxExplainedBytes = 2 << 20
	// maxDuration is how long a search may run. maxWait is how long it may wait for other searches to finish.
	maxDuration = 10 * time.Second
	maxWait     = 15 * time.Second
	// maxSearches limits the number of concurrent searches, regardless of the number of processors.
	maxSearches = 4
	// maxShares limits the length of two lists in a response: the matches per resource, and the matches per namespace.
	maxShares = 10
	// maxTallyBytes limits the memory of each tally, which counts matches by resource or by namespace.
	maxTallyBytes = 4 << 20
)

// errTooLong is the cancellation cause of a search that exceeds maxDuration.
var errTooLong = status.Errorf(codes.DeadlineExceeded, "the search was stopped after %v", maxDuration)

// Source is the part of *member.Member that a search uses.
type Source interface {
	Scan(ctx context.Context, key, end []byte, serializable bool, fn func(mvcc.Cursor) error) (revision int64, err error)
}

// Searcher searches the objects that one member stores.
type Searcher struct {
	source Source
	prefix route.Prefix
	clock  clock.Clock
	// running is a semaphore with one token per running search.
	running chan struct{}
}

// New returns a Searcher. prefix is kube-apiserver's --etcd-prefix.
func New(source Source, prefix route.Prefix, c clock.Clock) *Searcher {
	// Estimate the usable processors. NumCPU is too high under a container's CPU quota. GOMAXPROCS is too high on small
	// machines, where the server doubles it at startup. So take the lower number.
	processors := min(runtime.GOMAXPROCS(0), runtime.NumCPU())
	slots := min(max(1, processors/2), maxSearches)
	return &Searcher{source: source, prefix: prefix, clock: c, running: make(chan struct{}, slots)}
}

// withSlot waits for a turn to search, and calls fn with a context that ends after maxDuration.
func (s *Searcher) withSlot(ctx context.Context, fn func(context.Context) error) error {
	wait := s.clock.NewTimer(maxWait)
	defer wait.Stop()
	select {
	case s.running <- struct{}{}:
		defer func() { <-s.running }()
	case <-wait.C():
		return status.Error(codes.ResourceExhausted, "too many searches are running; try again")
	case <-ctx.Done():
		return ctx.Err()
	}
	wait.Stop()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	limit := s.clock.NewTimer(maxDuration)
	defer limit.Stop()
	go func() {
		select {
		case <-limit.C():
			cancel(errTooLong)
		case <-ctx.Done():
		}
	}()
	err := fn(ctx)
	if err != nil && ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return err
}

// Find runs a search over the keys that the caller may read. An invalid request fails with the gRPC code
// InvalidArgument or NotFound.
func (s *Searcher) Find(ctx context.Context, r *searchpb.FindRequest, visible Visible) (*searchpb.FindResponse, error) {
	q, err := Parse(r.Query)
	if err != nil {
		return nil, status.Error(codes.InvalidArgument, err.Error())
	}
	if r.Limit < 0 || r.Limit > MaxLimit {
		return nil, status.Errorf(codes.InvalidArgument, "the limit must be between 1 and %d", MaxLimit)
	}
	f := &finder{Searcher: s, request: r, found: &searchpb.FindResponse{}}
	err = s.withSlot(ctx, func(ctx context.Context) error { return f.run(ctx, q, visible) })
	if f.found.Incomplete = errors.Is(err, errTooLong); err != nil && !f.found.Incomplete {
		return nil, err
	}
	f.found.Resources, f.found.Namespaces = f.resources.largest(s.nameOf), f.namespaces.largest(strings.Clone)
	return f.found, nil
}

// finder holds the state of one search.
type finder struct {
	*Searcher
	request *searchpb.FindRequest
	matcher *matcher
	found   *searchpb.FindResponse

	resources, namespaces tally
	// responseBytes and explainedBytes count toward maxResponseBytes and maxExplainedBytes.
	responseBytes, explainedBytes int
	// ref is the parsed form of the current key.
	ref ObjectRef
	// kv holds the current key's value, once that has been read.
	kv mvccpb.KeyValue
}

func (f *finder) run(ctx context.Context, q Query, visible Visible) (err error) {
	var paths []string
	for kind := range strings.FieldsFuncSeq(q.Kinds, func(r rune) bool { return r == ',' || r == ' ' }) {
		some, err := f.Searcher.resources(ctx, kind, visible)
		if err != nil {
			return err
		}
		paths = append(paths, some...)
	}
	if f.matcher, err = newMatcher(q, paths); err != nil {
		return err
	}
	wanted := func(key []byte) (bool, error) {
		if f.ref = ObjectRefOf(f.prefix, key); !f.matcher.wants(f.ref) {
			return false, nil
		}
		return visible(key)
	}
	key, end := f.span(paths, q.Namespace)
	f.found.Revision, err = f.source.Scan(ctx, key, end, f.request.Serializable, filterVisible(ctx, wanted, f.consider))
	if err == nil && f.found.Count == 0 && q.Namespace != "" {
		return f.checkNamespace(ctx, q.Namespace, visible)
	}
	return err
}

// span returns one key range that covers all the given resources, so that they are read at the same revision.
func (f *finder) span(paths []string, namespace string) (key, end []byte) {
	if len(paths) == 0 {
		return []byte{0}, []byte{0}
	}
	var folders []string
	for _, path := range paths {
		folders = append(folders, f.folder(path+"/"+namespace))
	}
	return []byte(slices.Min(folders)), endOf(slices.Max(folders))
}

// consider adds the cursor's key to the response if it matches.
func (f *finder) consider(c mvcc.Cursor) error {
	key := c.Key()
	below := key
	if f.ref.Path != nil {
		// Strip --etcd-prefix, or a search for "registry" would match every key.
		below = key[len(strings.TrimSuffix(string(f.prefix), "/"))+1:]
	}
	decides := f.matcher.needsValue(below)
	if len(f.matcher.missingWords) > 0 && isSecretKey(key, f.ref) {
		return nil
	}
	isAfter := bytes.Compare(key, f.request.After) > 0
	isListed := isAfter && int64(len(f.found.Objects)) < cmp.Or(f.request.Limit, DefaultLimit) && f.responseBytes < maxResponseBytes
	size := ValueSize(c)
	var plain []byte
	if decides || isListed {
		err := c.BorrowKV(&f.kv, false)
		if err != nil {
			return err
		}
		size = int64(len(f.kv.Value))
		if plain, err = objects.Decompress(f.kv.Value); err != nil && decides {
			f.found.Unreadable++
			return nil
		}
		if decides && !f.matcher.matches(plain) {
			return nil
		}
	}
	f.found.Count++
	f.found.Bytes += size
	f.resources.add(f.ref.Path)
	f.namespaces.add(f.ref.Namespace)
	if isListed {
		f.addResult(plain)
	} else if isAfter {
		f.found.More = true
	}
	return nil
}

// ValueSize estimates the size of the cursor's value without reading it. The result may be a few bytes too high.
func ValueSize(c mvcc.Cursor) int64 {
	const leastOverhead = 12 // the smallest size of a KeyValue's tags, lengths and revisions
	return int64(max(0, c.MaxSize()-len(c.Key())-leastOverhead))
}

// addResult adds the object in f.kv to the search response. plain is the object's decompressed value.
func (f *finder) addResult(plain []byte) {
	text := func(b []byte) string { return strings.ToValidUTF8(string(b), "\ufffd") } // protobuf strings must be valid UTF-8
	o := &searchpb.Object{
		Key: bytes.Clone(f.kv.Key), Resource: text([]byte(f.nameOf(string(f.ref.Path)))), Namespace: text(f.ref.Namespace),
		Bytes: int64(len(f.kv.Value)), Revision: f.kv.ModRevision,
	}
	if f.ref.Path != nil {
		o.Name = text(f.ref.Name)
	}
	if metadata, _ := objects.MetadataOf(plain); !metadata.Created.IsZero() {
		o.Created = metadata.Created.UnixMilli()
	}
	// If a search word was found in the value rather than the key, show an excerpt of the value. This cannot expose a
	// Secret, because words never match a Secret's value.
	if missing := f.matcher.missingWords; len(missing) > 0 && f.explainedBytes+len(plain) <= maxExplainedBytes {
		f.explainedBytes += len(plain)
		o.Match = text([]byte(explain(plain, missing[0].text)))
	}
	f.responseBytes += 40 + len(o.Key) + len(o.Resource) + len(o.Namespace) + len(o.Name) + len(o.Match)
	f.found.Objects = append(f.found.Objects, o)
}

// tally counts matches per resource or per namespace.
type tally struct {
	counts map[string]*int64
	bytes  int
}

func (t *tally) add(name []byte) {
	if n := t.counts[string(name)]; n != nil {
		*n++
		return
	}
	if len(name) == 0 || t.bytes > maxTallyBytes {
		return
	}
	if t.counts == nil {
		t.counts = map[string]*int64{}
	}
	t.bytes += len(name) + 64
	t.counts[string(name)] = new(int64(1))
}

// largest returns up to maxShares names with the most matches, or nil if the tally has exceeded maxTallyBytes.
func (t *tally) largest(display func(string) string) (all []*searchpb.Share) {
	if t.bytes > maxTallyBytes {
		return nil
	}
	for name, n := range t.counts {
		all = append(all, &searchpb.Share{Name: strings.ToValidUTF8(display(name), "\ufffd"), Count: *n})
	}
	slices.SortFunc(all, func(a, b *searchpb.Share) int {
		return cmp.Or(cmp.Compare(b.Count, a.Count), strings.Compare(a.Name, b.Name))
	})
	return all[:min(len(all), maxShares)]
}
