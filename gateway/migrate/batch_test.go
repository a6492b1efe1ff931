package migrate

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/gateway/migrationpb"
)

// leaseRange is a fake lease client for a cluster whose leases have consecutive IDs.
type leaseRange struct {
	pb.LeaseClient
	first, count int64
}

func (l leaseRange) LeaseLeases(context.Context, *pb.LeaseLeasesRequest, ...grpc.CallOption) (*pb.LeaseLeasesResponse, error) {
	r := &pb.LeaseLeasesResponse{}
	for i := range l.count {
		r.Leases = append(r.Leases, &pb.LeaseStatus{ID: l.first + i})
	}
	return r, nil
}

func (leaseRange) LeaseTimeToLive(context.Context, *pb.LeaseTimeToLiveRequest, ...grpc.CallOption) (*pb.LeaseTimeToLiveResponse, error) {
	return &pb.LeaseTimeToLiveResponse{TTL: 60, GrantedTTL: 60}, nil
}

// countingStream is a fake Mirror stream. It counts the leases that are sent, and records the size of the largest
// message.
type countingStream struct {
	grpc.ClientStream
	leases, largest int
}

func (s *countingStream) Send(r *migrationpb.MirrorRequest) error {
	s.leases += len(r.Grants) + len(r.Revokes)
	s.largest = max(s.largest, proto.Size(r))
	return nil
}

func (*countingStream) Recv() (*migrationpb.MirrorResponse, error) {
	return &migrationpb.MirrorResponse{}, nil
}

func TestManyLeasesFitIntoMessages(t *testing.T) {
	t.Parallel()
	const count = 150_000
	m := &mirror{
		source: &migrationpb.Source{},
		src:    &cluster{lease: leaseRange{first: 1 << 61, count: count}},
		dst:    &cluster{lease: leaseRange{first: 1 << 62, count: count}},
	}
	stream := &countingStream{}
	m.batch = &batch{m: m, stream: stream, sentLeases: map[int64]bool{}}
	m.batch.begin()
	require.NoError(t, m.followLeases(t.Context(), true))
	require.NoError(t, m.batch.drain(t.Context()))
	require.Equal(t, 2*count, stream.leases)
	require.LessOrEqual(t, stream.largest, messageBytes)
}
