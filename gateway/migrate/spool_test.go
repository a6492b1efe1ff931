package migrate

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// The spool holds back a response until its last fragment has arrived, because a revision may span two fragments.
func TestFragments(t *testing.T) {
	s, err := newSpool(t.TempDir())
	require.NoError(t, err)
	defer s.close()
	put := func(id int64, fragment bool) {
		t.Helper()
		require.NoError(t, s.put(&pb.WatchResponse{WatchId: id, Fragment: fragment}, time.Unix(id, 0), false))
	}
	take := func(want int64) {
		t.Helper()
		r, came, err := s.take()
		require.NoError(t, err)
		if want == 0 {
			require.Nil(t, r)
			return
		}
		require.Equal(t, want, r.GetWatchId())
		require.Equal(t, time.Unix(want, 0), came)
	}
	put(1, false)
	put(2, true)
	take(1)
	take(0)
	put(3, true)
	take(0)
	put(4, false)
	put(5, true)
	take(2)
	take(3)
	take(4)
	take(0)
	put(6, false)
	take(5)
	take(6)
	take(0)
	put(7, true)
	broken := errors.New("broken")
	s.end(broken, false)
	_, _, err = s.take()
	require.ErrorIs(t, err, broken)
}

// recordingWatch is a source whose watch is created, and then fails with a given error.
type recordingWatch struct {
	pb.Watch_WatchClient
	request   *pb.WatchCreateRequest
	isCreated bool
	failure   error
}

func (w *recordingWatch) Watch(context.Context, ...grpc.CallOption) (pb.Watch_WatchClient, error) {
	return w, nil
}

func (w *recordingWatch) Send(r *pb.WatchRequest) error {
	w.request = r.GetCreateRequest()
	return nil
}

func (w *recordingWatch) Recv() (*pb.WatchResponse, error) {
	if w.isCreated {
		return nil, w.failure
	}
	w.isCreated = true
	return &pb.WatchResponse{Created: true}, nil
}

func TestEtcdIsNotAskedForFragments(t *testing.T) {
	for _, isPebbledash := range []bool{false, true} {
		s, err := newSpool(t.TempDir())
		require.NoError(t, err)
		t.Cleanup(s.close)
		w := &recordingWatch{failure: status.Error(codes.ResourceExhausted, "grpc: trying to send message larger than max")}
		m := &migration{cfg: testConfig(), src: &cluster{watch: w, runsPebbledash: isPebbledash}, spool: s}
		require.NoError(t, m.watchFrom(t.Context(), 2))
		m.workers.Wait()
		require.Equal(t, isPebbledash, w.request.Fragment)
		_, _, err = s.take()
		require.True(t, callsForSnapshot(err))
	}
}

// A response after a pause waits for its check. It survives the watch's end only if that is asked for.
func TestHolds(t *testing.T) {
	broken := errors.New("broken")
	for _, keepsHeld := range []bool{false, true} {
		s, err := newSpool(t.TempDir())
		require.NoError(t, err)
		t.Cleanup(s.close)
		takeAll := func() (ids []int64) {
			for r, _, _ := s.take(); r != nil; r, _, _ = s.take() {
				ids = append(ids, r.WatchId)
			}
			return ids
		}
		for id, isHeld := range []bool{false, true, false, true} {
			require.NoError(t, s.put(&pb.WatchResponse{WatchId: int64(id)}, time.Unix(1, 0), isHeld))
		}
		require.Equal(t, []int64{0}, takeAll())
		s.release()
		require.Equal(t, []int64{1, 2}, takeAll())
		s.end(broken, keepsHeld)
		s.release()
		require.Equal(t, keepsHeld, len(takeAll()) == 1)
		require.ErrorIs(t, s.put(&pb.WatchResponse{}, time.Unix(1, 0), false), broken)
	}
}
