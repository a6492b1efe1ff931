package etcddir

import (
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/pebbledash/pebbledash/storage/auth"
	"github.com/pebbledash/pebbledash/storage/snapshot"
)

// etcd logs a renewal as a checkpoint of 0. Without it, the lease would end at the time of its older checkpoint.
func TestReplayKeepsRenewal(t *testing.T) {
	r := &replay{file: new(snapshot.File), users: new(auth.State), leases: map[int64]snapshot.Lease{7: {ID: 7, TTL: 600, Remaining: 5}}}
	require.NoError(t, r.apply(&pb.InternalRaftRequest{
		LeaseCheckpoint: &pb.LeaseCheckpointRequest{Checkpoints: []*pb.LeaseCheckpoint{{ID: 7}, {ID: 8}}},
	}))
	want := new(snapshot.File)
	want.SetLease(snapshot.Lease{ID: 7, TTL: 600})
	require.Equal(t, want, r.file)
}
