package watchcache

import (
	"bytes"
	"fmt"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

// threeResources is a Resources with three resources: p/, q/ and r/.
type threeResources struct{}

func (threeResources) ResourcePath(key []byte) []byte {
	if len(key) > 2 && bytes.IndexByte([]byte("pqr"), key[0]) >= 0 && key[1] == '/' {
		return key[:2]
	}
	return nil
}

func (threeResources) ResourceName(path string) string { return path }

// TestRecentEventsFollowTheStore checks that the memory limit for recent events scales with the store's size. When the
// limit shrinks, the hub must keep the events that it has yet to distribute to watchers.
func TestRecentEventsFollowTheStore(t *testing.T) {
	const mib = 1 << 20
	store := newFakeStore()
	hub := NewHub(Config{Resources: threeResources{}, PreloadRevisions: -1, BufferEvents: 1 << 20})
	hub.bind(store, 1)
	s := hub.NewStream()
	_, _, err := s.Add(Watch{Key: []byte("p/"), End: []byte("p0"), Previous: true})
	require.NoError(t, err)
	value := make([]byte, 16<<10)
	rev := int64(1)
	change := func(size int, pass bool) {
		for range size / len(value) {
			rev++
			// One key in a hundred belongs to the resource r/.
			key := fmt.Sprintf("%c/%d", "pq"[rev%2], rev%64)
			if rev%100 == 0 {
				key = "r/1"
			}
			store.revision.Store(rev)
			hub.Publish([]*mvccpb.Event{{Kv: &mvccpb.KeyValue{Key: []byte(key), Value: value, ModRevision: rev, CreateRevision: 1}}}, rev)
			if pass {
				for hub.pass() {
				}
			}
		}
	}
	// The window may exceed its limit, because it never drops its last two sections.
	const slack = 1.3
	change(40*mib, true)
	require.InDelta(t, minRecentBytes, hub.window.bytes.Load(), slack*mib*2)
	require.Less(t, hub.resources.eventBytes.Load(), int64(minRecentBytes))
	require.Greater(t, hub.resources.eventBytes.Load(), int64(minRecentBytes/2))
	require.Less(t, hub.attachments.bytes.Load(), int64(minRecentBytes))
	// A resource that seldom changes keeps its events longer.
	first := hub.resources.get([]byte("r/"))
	at := hub.resources.get([]byte("q/"))
	require.Less(t, first.buffer.startRev, at.buffer.startRev)

	store.bytes.Store(1 << 30)
	change(80*mib, true)
	require.InDelta(t, 32*mib, hub.window.bytes.Load(), slack*mib*8)

	store.bytes.Store(0)
	hub.pass()
	change(20*mib, false)
	require.InDelta(t, 20*mib, hub.window.bytes.Load(), slack*mib*2, "events that the hub has not read must be kept")
	for hub.pass() {
	}
	require.Zero(t, hub.overruns.Load())
	change(16*mib, true)
	require.InDelta(t, minRecentBytes, hub.window.bytes.Load(), slack*mib*2)
}

// Preloaded events obey the memory limits, and show in the metrics of their resource.
func TestPreloadObeysLimits(t *testing.T) {
	const maxBytes = 1 << 20
	reg := prometheus.NewPedanticRegistry()
	store := newFakeStore()
	value := strings.Repeat("v", 64<<10)
	for range 2 * minRecentBytes / len(value) {
		store.apply(change{"p/a", value})
	}
	hub := NewHub(Config{Resources: threeResources{}, MaxBytes: maxBytes, Registerer: reg})
	hub.bind(store, store.Revision())
	hub.preload()
	assert.LessOrEqual(t, hub.window.bytes.Load(), int64(minRecentBytes))
	assert.LessOrEqual(t, hub.resources.bytes.Load(), int64(maxBytes))
	assert.Equal(t, []string{"p"}, scrape(t, reg))
}

// TestObjectsOutliveEvents checks that each event is applied to the cached objects before the buffer drops it.
func TestObjectsOutliveEvents(t *testing.T) {
	hub := NewHub(Config{Resources: threeResources{}, BufferEvents: 1 << 20})
	hub.Publish(nil, 1)
	r := hub.resources.getOrCreate([]byte("p/"))
	require.True(t, r.objects.fill(newTree(), 0, 1))
	value := make([]byte, 64<<10)
	for rev := int64(2); rev <= 1000; rev++ {
		hub.Publish([]*mvccpb.Event{{Kv: &mvccpb.KeyValue{
			Key: fmt.Appendf(nil, "p/%d", rev%50), Value: value, ModRevision: rev, CreateRevision: 1,
		}}}, rev)
	}
	require.Greater(t, r.buffer.firstSeq, int64(500))
	kv, ok := r.objects.get([]byte("p/7"), 1000)
	require.True(t, ok)
	require.EqualValues(t, 957, kv.ModRevision)
}

// TestObjectsOutliveOldVersions updates a few keys until their old versions exceed the memory limit. The current
// objects must stay cached.
func TestObjectsOutliveOldVersions(t *testing.T) {
	hub := NewHub(Config{Resources: threeResources{}, BufferEvents: 1 << 20, MaxBytes: 8 << 20})
	hub.Publish(nil, 1)
	r := hub.resources.getOrCreate([]byte("p/"))
	require.True(t, r.objects.fill(newTree(), 0, 1))
	value := make([]byte, 10<<10)
	for rev := int64(2); rev <= 1000; rev++ {
		hub.Publish([]*mvccpb.Event{{Kv: &mvccpb.KeyValue{
			Key: fmt.Appendf(nil, "p/%d", rev%10), Value: value, ModRevision: rev, CreateRevision: 1,
		}}}, rev)
		for back := range min(rev-1, 10) {
			kv, ok := r.objects.get(fmt.Appendf(nil, "p/%d", rev%10), rev-back)
			require.True(t, ok, "%d at %d", rev, rev-back)
			if back == 0 {
				require.Equal(t, rev, kv.ModRevision)
			} else if rev > 11 {
				require.Equal(t, rev-10, kv.ModRevision)
			}
		}
		_, size, _ := r.objects.count()
		require.LessOrEqual(t, size, r.objects.maxBytes)
	}
}

// TestSetSizesAreKept: in a small store, only MaxBytes lowers a number of events that the operator has set.
func TestSetSizesAreKept(t *testing.T) {
	const (
		size       = 5000
		valueBytes = 10 << 10
	)
	fill := func(cfg Config) (p, r *eventBuffer) {
		cfg.Resources = threeResources{}
		cfg.PreloadRevisions = -1
		store := newFakeStore()
		hub := NewHub(cfg)
		hub.bind(store, 1)
		value := make([]byte, valueBytes)
		for rev := int64(2); rev < 2*size; rev++ {
			key := "p/1"
			if rev%1000 == 0 {
				key = "r/1"
			}
			store.revision.Store(rev)
			hub.Publish([]*mvccpb.Event{{Kv: &mvccpb.KeyValue{Key: []byte(key), Value: value, ModRevision: rev, CreateRevision: 1}}}, rev)
			for hub.pass() {
			}
			require.LessOrEqual(t, hub.resources.bytes.Load(), hub.resources.maxBytes)
		}
		return &hub.resources.get([]byte("p/")).buffer, &hub.resources.get([]byte("r/")).buffer
	}
	count := func(b *eventBuffer) int { return len(b.events) - b.head }

	p, _ := fill(Config{BufferSizes: map[string]int{"p/": size}})
	require.Equal(t, size, count(p))
	p, _ = fill(Config{BufferEvents: size, KeepsBufferEvents: true})
	require.Equal(t, size, count(p))
	p, _ = fill(Config{BufferEvents: size})
	require.Less(t, count(p), minRecentBytes/valueBytes)

	const maxBytes = 16 << 20
	p, r := fill(Config{BufferSizes: map[string]int{"p/": size}, MaxBytes: maxBytes})
	require.Greater(t, p.bytes.Load(), int64(maxBytes/100*95))
	require.Equal(t, 9, count(r), "the quiet resource has lost events")
}
