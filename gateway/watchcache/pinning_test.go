package watchcache_test

import (
	"bytes"
	"fmt"
	"log/slog"
	"runtime"
	"slices"
	"sync"
	"testing"
	"time"
	"weak"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/gateway/watchcache"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/route"
)

// observedHub notes where the published values lie, without keeping them.
type observedHub struct {
	*watchcache.Hub
	mu           sync.Mutex
	pods, leases []weak.Pointer[byte]
}

// Publish implements revline.Sink.
func (h *observedHub) Publish(events []*mvccpb.Event, revision int64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, e := range events {
		if bytes.HasPrefix(e.Kv.Key, []byte("/registry/pods/")) {
			h.pods = append(h.pods, weak.Make(&e.Kv.Value[0]))
		} else {
			h.leases = append(h.leases, weak.Make(&e.Kv.Value[0]))
		}
	}
	h.Hub.Publish(events, revision)
}

func (h *observedHub) isAnyPodInMemory() bool {
	runtime.GC()
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.ContainsFunc(h.pods, func(p weak.Pointer[byte]) bool { return p.Value() != nil })
}

// TestEventPinsOnlyItself writes small and large values in the same log entries, and caches only the small ones. The large
// ones must leave the memory, and the small ones must outlast the reuse of the entries' buffers.
func TestEventPinsOnlyItself(t *testing.T) {
	const (
		entries      = 5
		podsPerEntry = 8
	)
	hub := &observedHub{Hub: watchcache.NewHub(watchcache.Config{
		Resources: route.Prefix(route.DefaultEtcdPrefix), BufferSizes: map[string]int{"pods": 0}, WindowBytes: 1,
	})}
	defer hub.Close()
	m, err := member.Open(t.Context(), member.Config{
		Dir: "data", FS: engine.NewMem(), Name: "a", InitialCluster: "a=http://127.0.0.1:2380",
		CacheBytes: 1 << 20, Logger: slog.New(slog.DiscardHandler), Events: hub,
	})
	require.NoError(t, err)
	defer func() { require.NoError(t, m.Close()) }()
	<-m.Ready()
	hub.Start(m, m.Closed())
	first := m.Closed() + 1

	// The last writes have no pods, and push the others out of the window.
	for i := range 2 * entries {
		txn := &evaluate.Txn{Success: []evaluate.Op{&evaluate.Put{Key: []byte("/registry/leases/a"), Value: fmt.Append(nil, i)}}}
		for pod := 0; pod < podsPerEntry && i < entries; pod++ {
			txn.Success = append(txn.Success, &evaluate.Put{Key: fmt.Append(nil, "/registry/pods/", pod), Value: make([]byte, 8<<10)})
		}
		_, err := m.Do(t.Context(), txn, evaluate.TableVersion{})
		require.NoError(t, err)
	}
	require.Len(t, hub.pods, entries*podsPerEntry)
	require.Eventually(t, func() bool { return !hub.isAnyPodInMemory() }, 30*time.Second, 10*time.Millisecond)

	s := hub.NewStream()
	defer s.Close()
	_, _, err = s.Add(watchcache.Watch{Key: []byte("/registry/leases/a"), Start: first})
	require.NoError(t, err)
	var d watchcache.Delivery
	_, err = s.Next(t.Context(), &d)
	require.NoError(t, err)
	require.Len(t, d.Events, 2*entries)
	for i, e := range d.Events {
		require.Equal(t, fmt.Sprint(i), string(e.KV().Value))
		require.Same(t, hub.leases[i].Value(), &e.KV().Value[0], "the cache must share the published value")
	}
}
