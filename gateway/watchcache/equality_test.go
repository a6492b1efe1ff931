package watchcache_test

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/gateway/watchcache"
	"github.com/pebbledash/pebbledash/pkg/testing/seeds"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/route"
	"github.com/pebbledash/pebbledash/storage/sim"
)

var (
	equalitySeed = flag.Uint64("equality.seed", 0, "seed of TestCachedMatchesUncached; 0 picks one")
	equalityOps  = flag.Int("equality.ops", 1000, "how many writes TestCachedMatchesUncached makes")
)

// hubPair holds two hubs that get the same member's events, so that their answers can be compared.
type hubPair struct {
	t      *testing.T
	rng    *rand.Rand
	m      *member.Member
	cached *watchcache.Hub // keeps as much in memory as fits
	plain  *watchcache.Hub // keeps almost nothing in memory
	reg    *prometheus.Registry
	// cachedReader uses the cache, and storeReader bypasses it.
	cachedReader, storeReader evaluate.Reader
	paths                     []string
	revision                  int64
	reads, watches            atomic.Int64
	events                    int64
}

// Publish implements revline.Sink.
func (b *hubPair) Publish(events []*mvccpb.Event, revision int64) {
	b.plain.Publish(slices.Clone(events), revision)
	b.cached.Publish(events, revision)
}

// PublishBulk implements revline.Sink.
func (b *hubPair) PublishBulk(events []*mvccpb.Event, spans []mvcc.Span, revision int64) {
	b.plain.PublishBulk(slices.Clone(events), spans, revision)
	b.cached.PublishBulk(events, spans, revision)
}

// Restored implements revline.Sink.
func (b *hubPair) Restored(revision int64) {
	b.plain.Restored(revision)
	b.cached.Restored(revision)
}

func newHubPair(t *testing.T, rng *rand.Rand, limits watchcache.Config) *hubPair {
	t.Helper()
	routes, err := route.Parse(route.DefaultResourceGroups, route.DefaultEtcdPrefix)
	require.NoError(t, err)
	b := &hubPair{t: t, rng: rng, reg: prometheus.NewRegistry(), revision: 1}
	limits.Resources = route.Prefix(route.DefaultEtcdPrefix)
	limits.Registerer = b.reg
	b.cached = watchcache.NewHub(limits)
	b.plain = watchcache.NewHub(watchcache.Config{WindowBytes: 1, WindowEvents: 1, PreloadRevisions: -1})
	b.m, err = member.Open(t.Context(), member.Config{
		Dir: "data", FS: engine.NewMem(), Name: "a", InitialCluster: "a=http://127.0.0.1:2380",
		Routes: routes, CacheBytes: 1 << 20, Logger: slog.New(slog.DiscardHandler), Events: b,
		Formats: group.NewestFormats, MaxListedKeys: 3,
		WrapReader: func(r evaluate.Reader) evaluate.Reader {
			b.storeReader = r
			b.cachedReader = b.cached.CachingReader(r)
			return b.cachedReader
		},
	})
	require.NoError(t, err)
	<-b.m.Ready()
	for _, hub := range []*watchcache.Hub{b.cached, b.plain} {
		hub.Start(b.m, b.m.Closed())
	}
	b.paths = []string{
		"/registry/pods/", "/registry/events/", "/registry/leases/", "/registry/minions/",
		"/registry/services/specs/", "/registry/example.com/widgets/", "/other/", "/registry/pods0/",
	}
	return b
}

func (b *hubPair) close() {
	b.cached.Close()
	b.plain.Close()
	require.NoError(b.t, b.m.Close())
}

func key(rng *rand.Rand, path string) []byte {
	if rng.IntN(20) == 0 {
		return []byte(path[:len(path)-1]) // the resource's path without its final slash
	}
	return fmt.Appendf(nil, "%sns%d/%c", path, rng.IntN(3), 'a'+rng.IntN(20))
}

func (b *hubPair) path(rng *rand.Rand) string { return b.paths[rng.IntN(len(b.paths))] }

// write makes a random change to one key or to several keys.
func (b *hubPair) write() {
	put := func() evaluate.Op {
		return &evaluate.Put{Key: key(b.rng, b.path(b.rng)), Value: fmt.Append(nil, b.rng.Int32())}
	}
	var op evaluate.Op
	switch n := b.rng.IntN(100); {
	case n < 70:
		op = put()
	case n < 82:
		op = &evaluate.DeleteRange{Key: key(b.rng, b.path(b.rng))}
	case n < 84:
		path := b.path(b.rng)
		op = &evaluate.DeleteRange{Key: fmt.Appendf(nil, "%sns1/", path), End: fmt.Appendf(nil, "%sns10", path)}
	default:
		txn := &evaluate.Txn{}
		used := map[string]bool{}
		for range 2 + b.rng.IntN(6) {
			p := put().(*evaluate.Put)
			if !used[string(p.Key)] {
				used[string(p.Key)] = true
				// Delete the key and put it again, at one revision.
				if b.rng.IntN(4) == 0 {
					txn.Success = append(txn.Success, &evaluate.DeleteRange{Key: p.Key})
				}
				txn.Success = append(txn.Success, p)
			}
		}
		op = txn
	}
	res, err := b.m.Do(b.t.Context(), op, evaluate.TableVersion{})
	require.NoError(b.t, err)
	b.revision = res.Revision
}

// span returns a random range: one key, a resource, a part of a resource, or several resources.
func (b *hubPair) span(rng *rand.Rand) (start, end []byte) {
	path := b.path(rng)
	switch n := rng.IntN(13); {
	case n < 3:
		return key(rng, path), nil
	case n < 7:
		end := []byte(path)
		end[len(end)-1]++
		return []byte(path), end
	case n < 9:
		ns := fmt.Sprintf("%sns%d", path, rng.IntN(3))
		return []byte(ns + "/"), []byte(ns + "0")
	case n < 10: // a later page of a list
		end := []byte(path)
		end[len(end)-1]++
		return append(key(rng, path), 0), end
	case n < 11:
		// Return a range from the start of one resource to the end of another. The end may sort before the start.
		end := []byte(b.path(rng))
		end[len(end)-1]++
		return []byte(path), end
	case n < 12:
		return []byte("/registry/"), []byte("/registry0")
	default:
		return key(rng, path), []byte{0}
	}
}

func (b *hubPair) request(rng *rand.Rand, head int64) *evaluate.Range {
	r := &evaluate.Range{}
	r.Key, r.End = b.span(rng)
	if rng.IntN(3) == 0 {
		r.Revision = max(1, head+1-rng.Int64N(min(head+1, []int64{8, 60, 3000}[rng.IntN(3)])))
	}
	if rng.IntN(3) == 0 {
		r.Limit = rng.Int64N(30)
	}
	r.CountOnly = rng.IntN(8) == 0
	r.KeysOnly = rng.IntN(6) == 0
	if rng.IntN(5) == 0 {
		r.SortTarget = evaluate.SortTarget(rng.IntN(5))
		r.SortOrder = evaluate.SortOrder(rng.IntN(3))
	}
	if rng.IntN(8) == 0 {
		r.MinMod = rng.Int64N(head + 1)
		r.MaxCreate = rng.Int64N(head + 1)
	}
	return r
}

// compareRead runs a random read at revision head with and without the cache, and compares the results.
func (b *hubPair) compareRead(rng *rand.Rand, head int64) error {
	r := b.request(rng, head)
	answer := func(reader evaluate.Reader) (evaluate.Result, error) {
		if r.SortTarget == evaluate.SortByKey && r.SortOrder != evaluate.SortDescend && r.MinMod+r.MaxCreate == 0 && rng.IntN(2) == 0 {
			return sim.Collect(r, func(w *evaluate.Walk) (evaluate.Result, error) {
				return evaluate.Stream(context.Background(), reader, head, r, w)
			})
		}
		return evaluate.Read(context.Background(), reader, head, r)
	}
	compacted := b.storeReader.Compacted()
	got, err := answer(b.cachedReader)
	want, wantErr := answer(b.storeReader)
	b.reads.Add(1)
	if errors.Is(err, mvcc.ErrCompacted) != errors.Is(wantErr, mvcc.ErrCompacted) && b.storeReader.Compacted() != compacted {
		return nil // The revision was compacted between the two reads.
	}
	if fmt.Sprint(err) != fmt.Sprint(wantErr) {
		return fmt.Errorf("%+v at %d: %w, without the cache %w", r, head, err, wantErr)
	}
	if err != nil {
		return nil
	}
	equal := got.Revision == want.Revision && got.Count == want.Count && got.More == want.More &&
		slices.EqualFunc(got.KVs, want.KVs, func(a, b *mvccpb.KeyValue) bool { return proto.Equal(a, b) })
	if !equal {
		return fmt.Errorf("%+v at %d:\n%v %d %v\nwithout the cache\n%v %d %v", r, head,
			got.KVs, got.Count, got.More, want.KVs, want.Count, want.More)
	}
	return nil
}

// compareWatch runs the same random watch at both hubs, and compares the events.
func (b *hubPair) compareWatch() {
	watch := watchcache.Watch{Start: max(1, b.revision-b.rng.Int64N(min(b.revision, []int64{20, 300, 3000}[b.rng.IntN(3)])))}
	watch.Key, watch.End = b.span(b.rng)
	if len(watch.End) > 1 && string(watch.Key) >= string(watch.End) {
		return
	}
	watch.Previous = b.rng.IntN(2) == 0
	watch.NoPut = b.rng.IntN(8) == 0
	watch.NoDelete = b.rng.IntN(8) == 0
	got := b.collectWatch(b.cached, watch)
	want := b.collectWatch(b.plain, watch)
	require.Equal(b.t, want, got, "%+v", watch)
	b.watches.Add(1)
	b.events += int64(len(want))
}

// collectWatch returns everything that a watch receives up to the current revision.
func (b *hubPair) collectWatch(hub *watchcache.Hub, watch watchcache.Watch) (out []string) {
	s := hub.NewStream()
	defer s.Close()
	_, _, err := s.Add(watch)
	require.NoError(b.t, err)
	s.RequestProgress()
	for {
		var d watchcache.Delivery
		status, err := s.Next(b.t.Context(), &d)
		require.NoError(b.t, err)
		switch {
		case status == watchcache.Idle:
			<-s.Wake()
		case status == watchcache.More:
		case d.Watcher == nil:
			return out
		case d.Compacted != 0:
			return append(out, fmt.Sprintf("compacted %d", d.Compacted))
		default:
			for _, e := range d.Events {
				encoded := e.Wire()
				if watch.Previous {
					encoded, err = hub.WithPrevious(e)
					require.NoError(b.t, err)
				}
				out = append(out, string(encoded))
			}
		}
	}
}

func (b *hubPair) metricSum(name string) (n float64) {
	families, err := b.reg.Gather()
	require.NoError(b.t, err)
	for _, f := range families {
		if f.GetName() == name {
			for _, m := range f.GetMetric() {
				n += m.GetCounter().GetValue() + m.GetGauge().GetValue()
			}
		}
	}
	return n
}

// TestCachedMatchesUncached checks that clients get the same responses whether or not the data is in memory.
func TestCachedMatchesUncached(t *testing.T) {
	seed := *equalitySeed
	if seed == 0 {
		seed = seeds.First()
	}
	for name, limits := range map[string]watchcache.Config{
		"roomy": {},
		"short": {BufferEvents: 60, WindowEvents: 300, WindowBytes: 20_000, PreviousBytes: 1, ChunkEvents: 5},
		"tight": {MaxBytes: 40_000, WindowBytes: 20_000},
		"some":  {BufferSizes: map[string]int{"pods": 0, "events": 5, "leases": 2000}},
	} {
		t.Run(name, func(t *testing.T) {
			b := newHubPair(t, rand.New(rand.NewPCG(seed, 1)), limits)
			defer b.close()
			var stop atomic.Bool
			var readers sync.WaitGroup
			defer readers.Wait()
			defer stop.Store(true)
			for n := range 2 {
				rng := rand.New(rand.NewPCG(seed, uint64(n+2)))
				readers.Go(func() {
					for !stop.Load() {
						if err := b.compareRead(rng, b.m.Closed()); err != nil {
							t.Errorf("seed %d: %v", seed, err)
							return
						}
					}
				})
			}
			for i := range *equalityOps {
				b.write()
				switch n := b.rng.IntN(200); {
				case n < 60:
					require.NoError(t, b.compareRead(b.rng, b.m.Closed()), "seed %d", seed)
				case n < 75:
					b.compareWatch()
				case n == 75 && i > 300:
					rev := b.revision - b.rng.Int64N(300)
					if rev > b.m.Compacted() {
						_, err := b.m.Do(t.Context(), &evaluate.Compact{Revision: rev}, evaluate.TableVersion{})
						require.NoError(t, err)
					}
				case n == 76 && b.rng.IntN(3) == 0:
					b.cached.Restored(b.m.Closed())
				}
			}
			stop.Store(true)
			readers.Wait()
			hits := b.metricSum("pebbledash_watchcache_resource_hits_total")
			misses := b.metricSum("pebbledash_watchcache_resource_misses_total")
			t.Logf("seed %d: %d reads, of which %.0f scans and gets from memory and %.0f from the store; %d watches with %d events",
				seed, b.reads.Load(), hits, misses, b.watches.Load(), b.events)
			require.Greater(t, hits, 0.0)
		})
	}
}

// TestLargeResource checks that repeated lists bring a resource into memory, but only while the resource is small.
func TestLargeResource(t *testing.T) {
	b := newHubPair(t, rand.New(rand.NewPCG(1, 1)), watchcache.Config{MaxBytes: 800_000})
	defer b.close()
	fill := func(path string, n int) {
		for i := range n {
			put := &evaluate.Put{Key: fmt.Appendf(nil, "%sdefault/%d", path, i), Value: make([]byte, 10_000)}
			_, err := b.m.Do(t.Context(), put, evaluate.TableVersion{})
			require.NoError(t, err)
		}
	}
	const (
		large = "/registry/pods/"
		small = "/registry/minions/"
	)
	objects := func(n float64) bool {
		for _, path := range []string{large, small} {
			end := []byte(path)
			end[len(end)-1]++
			_, err := evaluate.Read(t.Context(), b.cachedReader, b.m.Closed(), &evaluate.Range{Key: []byte(path), End: end})
			require.NoError(t, err)
		}
		return b.metricSum("pebbledash_watchcache_resource_objects") == n
	}
	fill(large, 15)
	fill(small, 5)
	require.Eventually(t, func() bool { return objects(5) }, 20*time.Second, time.Millisecond)
	fill(small, 25)
	require.Eventually(t, func() bool { return objects(0) }, 20*time.Second, time.Millisecond)
	for range 200 {
		require.True(t, objects(0))
	}
}

// TestListedOnce checks that listing a resource only once does not bring its objects into memory, no matter how
// the list is read.
func TestListedOnce(t *testing.T) {
	b := newHubPair(t, rand.New(rand.NewPCG(1, 1)), watchcache.Config{})
	defer b.close()
	const path = "/registry/pods/"
	_, err := b.m.Do(t.Context(), &evaluate.Put{Key: []byte(path + "default/a"), Value: make([]byte, 1000)}, evaluate.TableVersion{})
	require.NoError(t, err)
	list := &evaluate.Range{Key: []byte(path), End: []byte("/registry/pods0")}
	misses := func() int { return int(b.metricSum("pebbledash_watchcache_resource_misses_total")) }
	for want := 1; want <= 2; want++ {
		require.Equal(t, want-1, misses())
		_, err = b.m.RangeStream(t.Context(), list, false, evaluate.TableVersion{}, &evaluate.Walk{
			Begin: func(evaluate.Extent) error { return nil },
			Take:  func(*mvccpb.KeyValue) error { return nil },
		})
		require.NoError(t, err)
		require.Equal(t, want, misses())
	}
	objects := func() bool { return b.metricSum("pebbledash_watchcache_resource_objects") == 1 }
	require.Eventually(t, objects, 20*time.Second, time.Millisecond)
}
