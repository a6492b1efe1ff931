package historysvc

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/gateway/internal/service/servicetest"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/member"
)

// emptyHistory is a Store without versions. Each read calls it.
type emptyHistory func()

func (h emptyHistory) Versions(
	_ context.Context, _ *member.VersionsRequest, begin func(*member.VersionsHead) error, _ func(*member.PastVersion) error,
) error {
	h()
	return begin(&member.VersionsHead{})
}

type discardingStream struct {
	grpc.ServerStream
	t *testing.T
}

func (s discardingStream) Context() context.Context             { return s.t.Context() }
func (discardingStream) Send(*historypb.VersionsResponse) error { return nil }

func newServer(t *testing.T, store emptyHistory) *Server {
	t.Helper()
	base := servicetest.NewBase(t, servicetest.NewStore())
	return &Server{Base: base, Store: store, Turns: NewQueue(base, nil, nil)}
}

// TestHistoryConcurrencyLimit starts more reads of the history than may run at once. The others wait as long as it takes.
func TestHistoryConcurrencyLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const numReads = 300
		running := make(chan struct{}, numReads)
		goOn := make(chan struct{})
		s := newServer(t, func() {
			running <- struct{}{}
			<-goOn
		})
		ended := make(chan error)
		for range numReads {
			go func() { ended <- s.Versions(&historypb.VersionsRequest{Key: []byte("a")}, discardingStream{t: t}) }()
		}
		require.NoError(t, clock.Sleep(t.Context(), clock.Real{}, time.Hour)) // The time in a synctest bubble is simulated.
		require.Len(t, running, maxHistoryReads)
		close(goOn)
		for range numReads {
			require.NoError(t, <-ended)
		}
	})
}

// A read of the history obeys a CORRUPT alarm that was raised while it waited for its turn.
func TestCorruptAlarmWhileHistoryWaits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newServer(t, func() { t.Error("the read has reached the store") })
		var done func()
		var err error
		for range maxHistoryReads {
			done, err = s.AcquireSlot(t.Context())
			require.NoError(t, err)
		}
		ended := make(chan error)
		go func() { ended <- s.Versions(&historypb.VersionsRequest{Key: []byte("a")}, discardingStream{t: t}) }()
		synctest.Wait()
		servicetest.SetCorruptAlarm(s.Base)
		done()
		require.ErrorIs(t, <-ended, rpctypes.ErrGRPCCorrupt)
		_, _, err = s.Turns.Take(t.Context())
		require.NoError(t, err, "the slot was not released")
	})
}

func TestReadsWaitForLeaderWithoutTurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newServer(t, func() {})
		elected := make(chan struct{})
		s.Turns = NewQueue(s.Base, func(context.Context) (int64, error) {
			<-elected
			return 1, nil
		}, nil)
		ended := make(chan error, maxHistoryReads)
		for range maxHistoryReads {
			go func() { ended <- s.Versions(&historypb.VersionsRequest{Key: []byte("a")}, discardingStream{t: t}) }()
		}
		synctest.Wait()
		require.NoError(t, s.Versions(&historypb.VersionsRequest{Key: []byte("a"), Serializable: true}, discardingStream{t: t}))
		require.Empty(t, ended)
		close(elected)
		for range maxHistoryReads {
			require.NoError(t, <-ended)
		}
	})
}

// endlessHistory is a Store with any number of versions. It requires small batches.
type endlessHistory struct{ t *testing.T }

func (h endlessHistory) Versions(
	_ context.Context, r *member.VersionsRequest, begin func(*member.VersionsHead) error, emit func(*member.PastVersion) error,
) error {
	require.True(h.t, r.SmallBatches)
	err := begin(&member.VersionsHead{})
	for err == nil {
		err = emit(&member.PastVersion{})
	}
	return err
}

type countingStream struct {
	discardingStream
	versions int
}

func (s *countingStream) Send(r *historypb.VersionsResponse) error {
	s.versions += len(r.Versions)
	require.LessOrEqual(s.t, s.versions, 3)
	return nil
}

func TestVersionsLimit(t *testing.T) {
	s := newServer(t, nil)
	s.Store = endlessHistory{t}
	for _, s.StreamChunkBytes = range []int{0, 1 << 20} {
		stream := &countingStream{discardingStream: discardingStream{t: t}}
		require.NoError(t, s.Versions(&historypb.VersionsRequest{Key: []byte("a"), Limit: 3}, stream))
		require.Equal(t, 3, stream.versions)
	}
}

func TestVersionsRequestValidation(t *testing.T) {
	s := newServer(t, func() {})
	revision := func(n int64) *historypb.Moment {
		return &historypb.Moment{At: &historypb.Moment_Revision{Revision: n}}
	}
	for _, r := range []*historypb.VersionsRequest{
		{},
		{Key: []byte("a"), From: &historypb.Moment{}},
		{Key: []byte("a"), From: revision(-1)},
		{Key: []byte("a"), To: &historypb.Moment{At: &historypb.Moment_Time{Time: -1}}},
		{Key: []byte("/registry"), Namespace: "a"},
		{Key: []byte("/registry/"), Namespace: "a/b"},
	} {
		err := s.Versions(r, discardingStream{t: t})
		require.Equal(t, codes.InvalidArgument, status.Code(err), "%v: %v", r, err)
	}
}
