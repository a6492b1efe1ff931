package sequence

import (
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
	"github.com/pebbledash/pebbledash/storage/evaluate"
)

// TestLostWatches makes etcd cancel a watch that starts at a past revision. etcd reads past events only ten times a
// second, so a compaction can remove the events before etcd reads them.
func TestLostWatches(t *testing.T) {
	reference, under := programs(t)
	r := newRunner(t, []kind{reference, {name: "one member", members: 1, allowEtcdQuirks: under.Target == server.Etcd, binary: under.Path}})
	defer r.close()

	run := func(steps ...step) {
		t.Helper()
		d, err := r.run(t.Context(), steps)
		require.NoError(t, err)
		require.Nil(t, d)
	}
	watch := func(number int, from int64) step {
		return step{req: &pb.WatchCreateRequest{Key: []byte("quiet"), StartRevision: from, WatchId: int64(1000 + number)}, watch: number}
	}
	ask := func(op evaluate.Op) step { return step{req: request(op), op: op} }
	put := func(key string) step { return ask(&evaluate.Put{Key: []byte(key), Value: []byte("v")}) }

	// The loop below repeats until a compaction makes etcd cancel a watch. That watch must not have received events or
	// progress notifications. So first open a watch at a future revision: etcd reports no progress on a stream that has
	// such a watch.
	run(put("quiet"), watch(0, 1_000_000))
	number := 0
	for ; r.tally.lost == 0; number++ {
		head := r.model.Revision()
		run(put("loud"), put("loud"), watch(number+1, head+1), ask(&evaluate.Compact{Revision: head + 2}), put("quiet"))
	}
	require.True(t, r.watches[number].lost)
	run(put("quiet"), step{req: &pb.WatchCancelRequest{}, watch: number}, put("quiet"))
}
