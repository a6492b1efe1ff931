package historysvc

import (
	"context"
	"testing"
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
	return &Server{Base: servicetest.NewBase(t, servicetest.NewStore()), Store: store, Running: make(chan struct{}, MaxHistoryReads)}
}

// signalingClock is a manual clock that signals each time AcquireSlot starts its timer.
type signalingClock struct {
	*clock.Manual
	timerStarted chan struct{}
}

func (p signalingClock) NewTimer(d time.Duration) clock.Timer {
	timer := p.Manual.NewTimer(d)
	p.timerStarted <- struct{}{}
	return timer
}

// TestHistoryConcurrencyLimit starts more reads of the history than may run at once. An extra read waits for its turn,
// and is refused after MaxHistoryWait.
func TestHistoryConcurrencyLimit(t *testing.T) {
	manual := signalingClock{clock.NewManual(time.Unix(1, 0)), make(chan struct{}, 1)}
	running := make(chan struct{})
	goOn := make(chan struct{})
	s := newServer(t, func() {
		running <- struct{}{}
		<-goOn
	})
	s.Clock = manual
	ended := make(chan error)
	ask := func() {
		ended <- s.Versions(&historypb.VersionsRequest{Key: []byte("a")}, discardingStream{t: t})
	}
	for range MaxHistoryReads {
		go ask()
		<-manual.timerStarted
		<-running
	}
	go ask()
	<-manual.timerStarted
	manual.Advance(MaxHistoryWait)
	require.ErrorIs(t, <-ended, rpctypes.ErrGRPCRequestTooManyRequests)
	go ask()
	<-manual.timerStarted
	close(goOn)
	<-running
	for range MaxHistoryReads + 1 {
		require.NoError(t, <-ended)
	}
}

// A read of the history obeys a CORRUPT alarm that was raised while it waited for its turn.
func TestCorruptAlarmWhileHistoryWaits(t *testing.T) {
	manual := signalingClock{clock.NewManual(time.Unix(1, 0)), make(chan struct{}, 1)}
	s := newServer(t, func() { t.Error("the read has reached the store") })
	s.Clock = manual
	for range MaxHistoryReads {
		s.Running <- struct{}{}
	}
	ended := make(chan error)
	go func() {
		ended <- s.Versions(&historypb.VersionsRequest{Key: []byte("a")}, discardingStream{t: t})
	}()
	<-manual.timerStarted
	servicetest.SetCorruptAlarm(s.Base)
	<-s.Running
	require.ErrorIs(t, <-ended, rpctypes.ErrGRPCCorrupt)
	require.Len(t, s.Running, MaxHistoryReads-1, "the slot was not released")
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
