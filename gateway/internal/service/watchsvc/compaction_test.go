package watchsvc

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/pebbledash/pebbledash/gateway/watchcache"
)

func progressWatch(key string, start int64) *pb.WatchCreateRequest {
	return &pb.WatchCreateRequest{Key: []byte(key), StartRevision: start, ProgressNotify: true}
}

func TestCompactionPushesProgress(t *testing.T) {
	w := serveWatch(t, settings{ProgressInterval: time.Hour}, watchcache.Config{})
	w.create(progressWatch("quiet", 2))
	w.create(watchRequest("quiet", ""))
	w.create(progressWatch("quiet", 100))
	w.create(progressWatch("busy", 2))
	w.expect("#0@1 created", "#1@1 created", "#2@1 created", "#3@1 created")

	// Only the first watch gets a notification. The second has not asked, the third begins later, and the fourth has
	// an event at the current revision.
	w.store.write("other=1")
	w.store.write("busy=1")
	w.expect("#3@3 busy=1")
	w.store.compact(2)
	w.expect("#0@3")
	w.cancel(3)
	w.expect("#3@3 canceled")

	// The watch is not below this compaction, but would be below the next one.
	w.store.write("other=2")
	w.store.compact(3)
	w.expect("#0@4")

	w.beginStop()
	w.expectError(rpctypes.ErrGRPCStopped)
}

// Each of many watches gets its events, and then the compacted revision.
func TestCompactionReachesAllWatches(t *testing.T) {
	const watches = 2000
	w := serveWatch(t, settings{ProgressInterval: time.Hour}, watchcache.Config{})
	for range watches {
		w.create(progressWatch("a", 2))
		_, err := w.stream.Recv()
		require.NoError(t, err)
	}
	w.store.write("a=1")
	w.store.write("other=1")
	w.store.compact(2)
	reached := map[int64]int64{}
	for range 2 * watches {
		r, err := w.stream.Recv()
		require.NoError(t, err)
		if reached[r.WatchId] == 0 {
			require.Len(t, r.Events, 1)
			reached[r.WatchId] = r.Events[0].Kv.ModRevision
			continue
		}
		require.Empty(t, r.Events)
		require.EqualValues(t, 2, reached[r.WatchId])
		require.EqualValues(t, 3, r.Header.Revision)
		reached[r.WatchId] = r.Header.Revision
	}
}

func TestStopPushesProgress(t *testing.T) {
	for name, stop := range map[string]func(*watchRig){
		"server": func(w *watchRig) { w.beginStop() },
		"hub":    func(w *watchRig) { w.store.hub.Close() },
	} {
		t.Run(name, func(t *testing.T) {
			w := serveWatch(t, settings{ProgressInterval: time.Hour}, watchcache.Config{})
			w.create(progressWatch("quiet", 2))
			w.create(watchRequest("quiet", ""))
			w.expect("#0@1 created", "#1@1 created")
			w.store.write("other=1")

			// A second stream shows when the hub has passed the write on.
			other := *w
			var err error
			other.stream, err = pb.NewWatchClient(dial(t, w.addr)).Watch(testContext(t))
			require.NoError(t, err)
			other.create(watchRequest("quiet", ""))
			other.requestProgress()
			other.expect("#0@2 created", "#-1@2")

			stop(w)
			w.expect("#0@2")
			w.expectError(rpctypes.ErrGRPCStopped)
			other.expectError(rpctypes.ErrGRPCStopped)
		})
	}
}
