package migrate

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"

	"github.com/pebbledash/pebbledash/gateway/migrationpb"
	"github.com/pebbledash/pebbledash/pkg/clock"
)

func TestMayWatchAfter(t *testing.T) {
	const known = 1 << 30
	for _, c := range []struct {
		revisions, bytes   int64
		isPebbledash, want bool
	}{
		{revisions: maxWatchedRevisions, bytes: maxWatchedBytes, want: true},
		{revisions: maxWatchedRevisions + 1},
		{revisions: fewRevisions + 1, bytes: maxWatchedBytes + 1},
		{revisions: fewRevisions, bytes: maxWatchedBytes + 1, want: true},
		{revisions: 1 << 30, bytes: 1 << 30, isPebbledash: true, want: true},
	} {
		m := &migration{cfg: testConfig(), src: &cluster{runsPebbledash: c.isPebbledash}, head: 10 + c.revisions}
		m.cfg.session.marks.UsedBytes = known
		require.Equal(t, c.want, m.mayWatchAfter(10, &pb.StatusResponse{DbSizeInUse: known + c.bytes}), "%+v", c)
	}
}

// repeatingWatch gives the same response for ever.
type repeatingWatch struct {
	pb.Watch_WatchClient
	response *pb.WatchResponse
}

func (w repeatingWatch) Watch(context.Context, ...grpc.CallOption) (pb.Watch_WatchClient, error) {
	return w, nil
}

func (repeatingWatch) Send(*pb.WatchRequest) error { return nil }

func (w repeatingWatch) Recv() (*pb.WatchResponse, error) { return w.response, nil }

// A running watch that falls far behind is given up, and what it has brought is kept.
func TestWatchFallsBehind(t *testing.T) {
	s, err := newSpool(t.TempDir())
	require.NoError(t, err)
	defer s.close()
	m := &migration{cfg: testConfig(), source: &migrationpb.Source{}, src: &cluster{}, spool: s}
	m.cfg.Clock = clock.NewManual(time.Unix(1, 0))
	require.ErrorIs(t, m.fillSpool(t.Context(), repeatingWatch{response: &pb.WatchResponse{
		Header: &pb.ResponseHeader{Revision: maxWatchedRevisions + 3}, Events: []*mvccpb.Event{{Kv: &mvccpb.KeyValue{ModRevision: 2}}},
	}}, nil), errFarBehind)
	r, _, err := s.take()
	require.NoError(t, err)
	require.Len(t, r.GetEvents(), 1)
}

type compactedKeys struct{ pb.KVClient }

func (compactedKeys) Range(context.Context, *pb.RangeRequest, ...grpc.CallOption) (*pb.RangeResponse, error) {
	return nil, rpctypes.ErrGRPCCompacted
}

// A refused watch has no compacted revision. That must not pass for a source that has never compacted.
func TestRefusedWatchTellsNoCompaction(t *testing.T) {
	c := &cluster{kv: compactedKeys{}, watch: repeatingWatch{response: &pb.WatchResponse{Canceled: true, CancelReason: "old revision"}}}
	_, err := c.compacted(t.Context(), 0)
	require.True(t, isTransient(err), "%v", err)
}
