package search

import (
	"context"
	"errors"
	"runtime"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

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

// errSearchTimeout is the cancellation cause of a search that exceeds maxDuration.
var errSearchTimeout = status.Errorf(codes.DeadlineExceeded, "the search was stopped after %v", maxDuration)

// Source is the part of *member.Member that a search uses.
type Source interface {
	Scan(ctx context.Context, key, end []byte, serializable bool, fn func(mvcc.Cursor) error) (revision int64, err error)
}

// Searcher searches the objects that one member stores.
type Searcher struct {
	source Source
	planes *route.Planes
	// prefix is the control plane that is searched; see [Searcher.In].
	prefix route.Prefix
	clock  clock.Clock
	// running is a semaphore with one token per running search.
	running chan struct{}
}

// New returns a Searcher. It searches the control plane at the member's --etcd-prefix, unless a request names another.
func New(source Source, planes *route.Planes, c clock.Clock) *Searcher {
	return &Searcher{source: source, planes: planes, prefix: planes.Configured(), clock: c, running: make(chan struct{}, Slots())}
}

// Slots returns the number of searches that run at a time.
func Slots() int {
	// Estimate the usable processors. NumCPU is too high under a container's CPU quota. GOMAXPROCS is too high on small
	// machines, where the server doubles it at startup. So take the lower number.
	processors := min(runtime.GOMAXPROCS(0), runtime.NumCPU())
	return min(max(1, processors/2), maxSearches)
}

// In returns a Searcher for another control plane. It shares the limit on concurrent searches with s.
func (s *Searcher) In(prefix route.Prefix) *Searcher {
	other := *s
	other.prefix = prefix
	return &other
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
			cancel(errSearchTimeout)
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
	if r.EtcdPrefix != "" {
		prefix, err := route.ParsePrefix(r.EtcdPrefix)
		if err != nil {
			return nil, status.Error(codes.InvalidArgument, err.Error())
		}
		s = s.In(prefix)
	}
	f := &finder{Searcher: s, request: r, found: &searchpb.FindResponse{}}
	err = s.withSlot(ctx, func(ctx context.Context) error { return f.run(ctx, q, visible) })
	if f.found.Incomplete = errors.Is(err, errSearchTimeout); err != nil && !f.found.Incomplete {
		return nil, err
	}
	f.found.Resources = f.resources.largest(s.nameOf)
	f.found.Namespaces = f.namespaces.largest(strings.Clone)
	return f.found, nil
}

// errStop ends a scan early.
var errStop = errors.New("search: stop")

// Visible reports whether the user may read a key. Implementations must not retain the slice.
type Visible = func(key []byte) (bool, error)

// scan calls fn for each key in a range, skipping keys that the user cannot read. It uses this member's local state.
func (s *Searcher) scan(ctx context.Context, key, end []byte, visible Visible, fn func(mvcc.Cursor) error) error {
	_, err := s.source.Scan(ctx, key, end, true, filterVisible(ctx, visible, fn))
	return err
}

// filterVisible wraps a Source.Scan callback so that it skips hidden keys. The wrapper fails once ctx ends.
func filterVisible(ctx context.Context, visible Visible, fn func(mvcc.Cursor) error) func(mvcc.Cursor) error {
	return func(c mvcc.Cursor) error {
		if err := ctx.Err(); err != nil {
			return err
		}
		if ok, err := visible(c.Key()); !ok || err != nil {
			return err
		}
		return fn(c)
	}
}
