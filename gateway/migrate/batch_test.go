package migrate

import (
	"context"
	"io"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/gateway/migrationpb"
	"github.com/pebbledash/pebbledash/pkg/clock"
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
	m := &migration{
		source: &migrationpb.Source{},
		src:    &cluster{lease: leaseRange{first: 1 << 61, count: count}},
		dst:    &cluster{lease: leaseRange{first: 1 << 62, count: count}},
	}
	stream := &countingStream{}
	m.batch = newBatch(m, stream, 1)
	require.NoError(t, m.followLeases(t.Context(), true))
	require.NoError(t, m.batch.drain())
	require.Equal(t, 2*count, stream.leases)
	require.LessOrEqual(t, stream.largest, messageBytes)
}

// The migration must report the phase CatchUp while changes from the source are waiting to be sent to the destination.
func TestBacklogIsNotInStep(t *testing.T) {
	t.Parallel()
	now := clock.NewManual(time.Unix(1, 0))
	var reports []Progress
	m := &migration{
		cfg:    Config{Clock: now, Report: func(p Progress) { reports = append(reports, p) }},
		source: &migrationpb.Source{}, src: &cluster{}, head: 1,
	}
	m.batch = newBatch(m, &countingStream{}, 1)
	var err error
	m.spool, err = newSpool(t.TempDir())
	require.NoError(t, err)
	defer m.spool.close()
	for revision := int64(2); revision <= 3; revision++ {
		require.NoError(t, m.spool.put(&pb.WatchResponse{
			Header: &pb.ResponseHeader{Revision: revision},
			Events: []*mvccpb.Event{{Kv: &mvccpb.KeyValue{Key: []byte("k"), ModRevision: revision}}},
		}, now.Now(), false))
	}
	now.Advance(time.Minute)
	require.NoError(t, m.copyWatched())
	require.Equal(t, Progress{Phase: CatchUp, Revision: 1, SourceRevision: 3}, reports[0])
}

// slowStream is a fake Mirror stream. It calls wait before it acknowledges revision 2.
type slowStream struct {
	countingStream
	wait func()
}

func (s *slowStream) Recv() (*migrationpb.MirrorResponse, error) {
	s.wait()
	return &migrationpb.MirrorResponse{Revision: 2}, nil
}

// TestSlowBatchIsNotInStep changes the source while a batch is being sent. The destination must count as caught up
// (InStep) only if the batch was quick.
func TestSlowBatchIsNotInStep(t *testing.T) {
	t.Parallel()
	for delay, want := range map[time.Duration]Phase{pollInterval: InStep, time.Minute: CatchUp} {
		now := clock.NewManual(time.Unix(1, 0))
		spool, err := newSpool(t.TempDir())
		require.NoError(t, err)
		t.Cleanup(spool.close)
		m := &migration{cfg: Config{Clock: now}, source: &migrationpb.Source{}, spool: spool, head: 2}
		m.batch = &batch{m: m, lastAdded: 1, lastAcked: 1, stream: &slowStream{wait: func() {
			require.NoError(t, spool.put(&pb.WatchResponse{Header: &pb.ResponseHeader{Revision: 3}}, now.Now(), false))
			now.Advance(delay)
		}}}
		m.batch.begin()
		require.NoError(t, m.batch.startRevision(2))
		require.NoError(t, m.copyWatched())
		require.EqualValues(t, 2, m.batch.lastAcked)
		require.Equal(t, want, m.phase())
	}
}

// refusingStream is a fake Mirror stream. It acknowledges revision 2, and then fails with err. If isClosed is set, Send
// fails too.
type refusingStream struct {
	grpc.ClientStream
	err               error
	isClosed, isAcked bool
}

func (s *refusingStream) Send(*migrationpb.MirrorRequest) error {
	if s.isClosed {
		return io.EOF
	}
	return nil
}

func (s *refusingStream) Recv() (*migrationpb.MirrorResponse, error) {
	if s.isAcked {
		return nil, s.err
	}
	s.isAcked = true
	return &migrationpb.MirrorResponse{Revision: 2}, nil
}

// The error for a batch that is too large names the revision and the remedy, and ends the migration.
func TestTooLargeRevision(t *testing.T) {
	t.Parallel()
	for _, isClosed := range []bool{false, true} {
		stream := &refusingStream{err: status.Error(codes.ResourceExhausted, "a batch exceeds the limit")}
		b := &batch{m: &migration{source: &migrationpb.Source{}}, stream: stream}
		b.begin()
		require.NoError(t, b.startRevision(2))
		require.NoError(t, b.flush())
		stream.isClosed = isClosed
		require.NoError(t, b.startRevision(3))
		err := b.drain()
		require.ErrorContains(t, err, "source revision 3: the revision is too large to migrate")
		require.ErrorContains(t, err, "compact the source at revision 103 or later")
		require.False(t, isTransient(err))
	}
}

// subRevisionStream is a fake Mirror stream. It records the sub-revisions that are sent.
type subRevisionStream struct {
	countingStream
	subs []int64
}

func (s *subRevisionStream) Send(r *migrationpb.MirrorRequest) error {
	for _, revision := range r.Revisions {
		for _, c := range revision.Changes {
			s.subs = append(s.subs, c.Sub)
		}
	}
	return nil
}

// The changes of each revision are numbered from 0, even if the revision spans two fragments of a watch response.
func TestSubRevisions(t *testing.T) {
	t.Parallel()
	now := clock.NewManual(time.Unix(1, 0))
	stream := &subRevisionStream{}
	spool, err := newSpool(t.TempDir())
	require.NoError(t, err)
	defer spool.close()
	m := &migration{cfg: Config{Clock: now, Report: func(Progress) {}}, source: &migrationpb.Source{}, src: &cluster{}, spool: spool}
	m.batch = &batch{m: m, stream: stream, lastAdded: 2, lastAcked: 2}
	m.batch.begin()
	for i, revisions := range [][]int64{{2, 2, 3, 3}, {3, 4, 4}} {
		r := &pb.WatchResponse{Fragment: i == 0}
		for _, revision := range revisions {
			r.Events = append(r.Events, &mvccpb.Event{Kv: &mvccpb.KeyValue{ModRevision: revision}})
		}
		require.NoError(t, spool.put(r, now.Now(), false))
	}
	require.NoError(t, m.copyWatched())
	require.Equal(t, []int64{0, 1, 2, 0, 1}, stream.subs)
}

// Small changes must reach a destination with a low --max-request-bytes. A server accepts 512 KiB more than that flag.
func TestMessagesFitLowRequestLimit(t *testing.T) {
	t.Parallel()
	const maxRequestBytes = 2 << 10
	r := &migrationpb.MirrorRequest{}
	changes := []*migrationpb.Change{{Key: []byte("k"), Value: make([]byte, maxRequestBytes/2)}}
	for revision := range int64(2000) {
		r.Revisions = append(r.Revisions, &migrationpb.Revision{Revision: revision, Changes: changes})
	}
	for _, message := range split(r) {
		require.LessOrEqual(t, proto.Size(message), maxRequestBytes+512<<10)
	}
}

// leaseStream is a fake Mirror stream. It records the last TTL of each lease, and counts the changes.
type leaseStream struct {
	countingStream
	ttls    map[int64]int64
	changes int
}

func (*leaseStream) Context() context.Context { return context.Background() }

func (s *leaseStream) Send(r *migrationpb.MirrorRequest) error {
	for _, l := range r.Grants {
		s.ttls[l.Id] = l.Ttl
	}
	for _, revision := range r.Revisions {
		s.changes += len(revision.Changes)
	}
	return nil
}

// A batch is stored even if the source dies before it tells a lease's TTL. The TTL follows when the source is back, and so
// does that of a lease that is granted again.
func TestLeaseOfDeadSource(t *testing.T) {
	t.Parallel()
	const leases = 100 * leasesPerCheck
	ttl := int64(0)
	c := clusterWithLeases(leases, func(int64) (int64, error) {
		if ttl == 0 {
			return 0, status.Error(codes.Unavailable, "connection refused")
		}
		return ttl, nil
	})
	m := &migration{source: &migrationpb.Source{}, src: c, dst: c}
	stream := &leaseStream{ttls: map[int64]int64{}}
	m.batch = newBatch(m, stream, 1)
	put := func() {
		require.NoError(t, m.batch.add(m.batch.lastAdded+1, 0, &mvccpb.KeyValue{Key: []byte("k"), Lease: 7}, false, time.Time{}))
		require.NoError(t, m.batch.drain())
	}
	put()
	require.Equal(t, 1, stream.changes)
	require.Equal(t, map[int64]int64{7: endedLeaseTTL}, stream.ttls)
	for _, ttl = range []int64{15, 600} {
		require.NoError(t, m.followLeases(t.Context(), false))
		put()
		require.Equal(t, ttl, stream.ttls[7])
	}
	require.LessOrEqual(t, len(stream.ttls), 1+2*leasesPerCheck, "a check must not ask for every lease")
}
