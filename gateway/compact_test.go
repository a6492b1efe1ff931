package gateway

import (
	"context"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// A Compact request for an already compacted revision fails. If Physical is set, the request first waits
// until the old versions have been deleted.
func TestRepeatedCompactionWaits(t *testing.T) {
	store := newFakeStore()
	store.do = func(context.Context, evaluate.Op) (evaluate.Result, error) {
		return evaluate.Result{}, mvcc.ErrCompacted
	}
	store.compactWaitErr = group.ErrStopped
	_, addr := serve(t, Config{}, store)
	kv := pb.NewKVClient(dial(t, addr))
	_, err := kv.Compact(testContext(t), &pb.CompactionRequest{Revision: 2})
	requireRPC(t, rpctypes.ErrGRPCCompacted, err)
	_, err = kv.Compact(testContext(t), &pb.CompactionRequest{Revision: 2, Physical: true})
	requireRPC(t, rpctypes.ErrGRPCStopped, err)
}
