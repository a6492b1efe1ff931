package watchsvc

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/pebbledash/pebbledash/gateway/watchcache"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/route"
)

// recordedPeers records the requests to the other members.
type recordedPeers []string

func (p *recordedPeers) RequestProgress(root []byte, revision int64) {
	*p = append(*p, fmt.Sprintf("%s@%d", root, revision))
}

// The other members hear only of the resources of a recognised control plane.
func TestPeersAreAskedForProgress(t *testing.T) {
	var peers recordedPeers
	resources := NewResourceWatches(route.NewPlanes("/r"), &peers)
	for _, key := range []string{"/r/pods", "/r/health", "/r/pods/shop/a", "/other/pods"} {
		resources.AfterRead(&pb.RangeRequest{Key: []byte(key), Limit: 1}, 2)
	}
	for _, key := range []string{"/r/nodes/a", "/other/nodes/a"} {
		resources.AfterConflict(&evaluate.Txn{Compare: []evaluate.Compare{{Target: evaluate.CompareMod, Key: []byte(key)}}}, 3)
	}
	require.Equal(t, recordedPeers{"/r/pods@2", "/r/nodes@3"}, peers)
}

func TestReadPushesProgress(t *testing.T) {
	w := serveWatch(t, settings{Planes: route.NewPlanes("/r"), ProgressInterval: time.Hour}, watchcache.Config{})
	resources := w.server.cfg.Resources
	root := &pb.RangeRequest{Key: []byte("/r/pods"), Limit: 1}
	// expectNothing checks that no notification is pending. It makes a few round trips, during which a pending
	// notification would arrive.
	expectNothing := func(revision string) {
		t.Helper()
		for range 8 {
			w.create(watchRequest("b", "a"))
			w.expect("#-1@" + revision + " created canceled: " + reasonEmptyRange)
		}
	}
	for _, path := range []string{"/r/pods", "/r/nodes", "/r/pods/shop"} {
		r := watchRequest(path+"/", path+"0")
		r.ProgressNotify = true
		w.create(r)
	}
	w.create(watchRequest("/r/pods/", "/r/pods0"))
	w.expect("#0@1 created", "#1@1 created", "#2@1 created", "#3@1 created")

	// A read of the root key triggers a progress notification. Only the watches that cover the whole resource and
	// set ProgressNotify receive it. A second read at the same revision triggers no notification.
	w.store.write("/r/leases/a=1")
	resources.AfterRead(root, 2)
	w.expect("#0@2")
	resources.AfterRead(root, 2)
	expectNothing("2")
	w.cancel(3)
	w.expect("#3@2 canceled")

	// Other reads trigger no notification.
	w.store.write("/r/leases/a=2")
	for _, r := range []*pb.RangeRequest{
		{Key: root.Key, Serializable: true},
		{Key: root.Key, Revision: 2},
		{Key: []byte("/r/pods/shop")},
	} {
		resources.AfterRead(r, 3)
	}
	expectNothing("3")

	// A read at revision 4 triggers no progress notification, because the watch already gets an event at that revision.
	w.store.write("/r/pods/a=1")
	resources.AfterRead(root, 4)
	w.expect("#0@4 /r/pods/a=1")
	expectNothing("4")

	// A read at revision 6 triggers a progress notification, but only after this member has published revision 6.
	resources.AfterRead(root, 6)
	expectNothing("4")
	w.store.write("/r/pods/a=2")
	w.expect("#0@5 /r/pods/a=2")
	expectNothing("5")
	w.store.write("/r/leases/a=3")
	w.expect("#0@6")

	// Two reads, at revisions 7 and 8, each trigger a progress notification. The first notification is sent as soon as
	// revision 7 is published.
	resources.AfterRead(root, 7)
	expectNothing("6")
	resources.AfterRead(root, 8)
	w.store.write("/r/leases/a=4")
	w.expect("#0@7")
	w.store.write("/r/leases/a=5")
	w.expect("#0@8")

	// So does a conflict, unless its answer carries the object.
	w.store.write("/r/leases/a=6")
	update := &evaluate.Txn{Compare: []evaluate.Compare{{Target: evaluate.CompareMod, Key: []byte("/r/pods/web/a")}}}
	resources.AfterConflict(&evaluate.Txn{Compare: update.Compare, Failure: []evaluate.Op{&evaluate.Range{}}}, 9)
	expectNothing("9")
	resources.AfterConflict(update, 9)
	w.expect("#0@9")

	// Ended watches are removed from the index.
	enlisted := func() int {
		resources.mu.RLock()
		defer resources.mu.RUnlock()
		return len(resources.byRoot)
	}
	w.cancel(0)
	w.expect("#0@9 canceled")
	require.Equal(t, 2, enlisted())
	w.store.hub.Close()
	for range 2 { // Each remaining watch gets a last notification.
		_, err := w.stream.Recv()
		require.NoError(t, err)
	}
	_, err := w.stream.Recv()
	require.Error(t, err)
	require.Zero(t, enlisted())
}
