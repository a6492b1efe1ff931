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

// A physical compaction of a compacted revision waits for the deletion before it fails.
func TestRepeatedCompactionWaits(t *testing.T) {
	store := newFakeStore()
	store.do = func(context.Context, evaluate.Op) (evaluate.Result, error) {
		return evaluate.Result{}, mvcc.ErrCompacted
	}
	store.compactWaitErr = group.ErrStopped
	_, addr := serve(t, Config{}, store)
	kv := pb.NewKVClient(dial(t, addr))
	_, err := kv.Compact(within(t), &pb.CompactionRequest{Revision: 2})
	requireRPC(t, rpctypes.ErrGRPCCompacted, err)
	_, err = kv.Compact(within(t), &pb.CompactionRequest{Revision: 2, Physical: true})
	requireRPC(t, rpctypes.ErrGRPCStopped, err)
}
