package watchcache

import (
	"bytes"
	"fmt"
	"runtime"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

// largeStore returns a large previous value for every key, and keeps no reference to the values that it returns.
type largeStore struct {
	*fakeStore
	value []byte
}

func (s largeStore) Previous(key []byte, rev int64) (*mvccpb.KeyValue, error) {
	return &mvccpb.KeyValue{
		Key: bytes.Clone(key), Value: bytes.Clone(s.value), CreateRevision: 1, ModRevision: rev - 1,
	}, nil
}

func heapBytes() int64 {
	runtime.GC()
	runtime.GC() // This frees the objects whose finalizers the first collection triggered.
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return int64(stats.HeapAlloc)
}

// TestMemoryWithPrevious checks that memory stays within the limits when watchers want previous values, as
// kube-apiserver does. It covers cached values, values from the store, and deletions.
func TestMemoryWithPrevious(t *testing.T) {
	const (
		window = 8 << 20
		limit  = 32 << 20
	)
	store := largeStore{newFakeStore(), make([]byte, 16<<10)}
	hub := NewHub(Config{
		Resources: oneResource{}, WindowBytes: window, MaxBytes: limit, PreviousBytes: 1 << 20, BufferEvents: 1 << 20,
		PreloadRevisions: -1,
	})
	before := heapBytes()
	hub.bind(store, 1)
	s := hub.NewStream()
	_, _, err := s.Add(Watch{Key: []byte("a"), End: []byte("z"), Previous: true})
	require.NoError(t, err)
	const events = 10_000
	given := 0
	for rev := int64(2); rev < 2+events; rev++ {
		ev := &mvccpb.Event{Kv: &mvccpb.KeyValue{Key: fmt.Appendf(nil, "p/%d", rev%5000), ModRevision: rev, CreateRevision: 1}}
		if rev%4 == 0 {
			ev.Type = mvccpb.Event_DELETE
		} else {
			ev.Kv.Value = bytes.Clone(store.value)
		}
		store.revision.Store(rev)
		hub.Publish([]*mvccpb.Event{ev}, rev)
		for hub.pass() {
		}
		for status := Ready; status != Idle; {
			var d Delivery
			status, err = s.Next(t.Context(), &d)
			require.NoError(t, err)
			for _, e := range d.Events {
				full, err := hub.WithPrevious(e)
				require.NoError(t, err)
				require.Greater(t, len(full), len(store.value), "the event lacks its previous value")
				given++
			}
		}
	}
	require.Equal(t, events, given)
	require.Positive(t, hub.attachments.dropped.Load())
	require.Less(t, heapBytes()-before, int64(window+limit+4<<20))
	runtime.KeepAlive(hub)
}

func TestWindowGrowsWhileWatcherCatchesUp(t *testing.T) {
	r := newRig(t, Config{WindowBytes: 4 * minRecentBytes})
	write := func(windows int) {
		for range 16 * windows {
			r.put("a=" + strings.Repeat("v", minRecentBytes/16))
			r.pass()
		}
	}
	r.put("b=1")
	r.pass()
	s := r.hub.NewStream()
	r.add(s, "b", "", 2)
	write(3)
	require.Less(t, r.hub.window.bytes.Load(), r.hub.window.limit())
	require.Len(t, r.drain(s), 1)
	require.Zero(t, r.store.changes.Load())
	write(1)
	require.Less(t, r.hub.window.bytes.Load(), int64(2*minRecentBytes))

	r.add(s, "b", "", 2)
	write(6)
	require.Less(t, r.hub.window.bytes.Load(), int64(5*minRecentBytes))
}
