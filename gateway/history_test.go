package gateway

import (
	"context"
	"errors"
	"io"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"golang.org/x/crypto/bcrypt"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/gateway/internal/service/historysvc"
	"github.com/pebbledash/pebbledash/pkg/clock"
)

// versionKeys calls Versions, and returns the keys of the versions that it receives.
func versionKeys(ctx context.Context, client historypb.HistoryClient, r *historypb.VersionsRequest) (keys []string, err error) {
	stream, err := client.Versions(ctx, r)
	if err != nil {
		return nil, err
	}
	for {
		msg, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return keys, nil
		}
		if err != nil {
			return keys, err
		}
		for _, v := range msg.Versions {
			keys = append(keys, string(v.Key))
		}
	}
}

// Only a user who may read a key gets its history.
func TestHistoryPermission(t *testing.T) {
	store := newFakeStore()
	s, addr := serve(t, Config{BcryptCost: bcrypt.MinCost}, store)
	conn := dial(t, addr)
	users, client := pb.NewAuthClient(conn), historypb.NewHistoryClient(conn)
	populate(t, s, users)
	ctx := testContext(t)
	a := &historypb.VersionsRequest{Key: []byte("a")}
	_, err := versionKeys(ctx, client, a)
	requireRPC(t, rpctypes.ErrGRPCUserEmpty, err)
	r, err := users.Authenticate(ctx, &pb.AuthenticateRequest{Name: "alice", Password: "alice"})
	require.NoError(t, err)
	ctx = metadata.AppendToOutgoingContext(ctx, rpctypes.TokenFieldNameGRPC, r.Token)
	keys, err := versionKeys(ctx, client, a)
	require.NoError(t, err)
	require.Equal(t, []string{"a"}, keys)
	for _, r := range []*historypb.VersionsRequest{
		{Key: []byte("b")},
		{Key: []byte("a"), RangeEnd: []byte("b")},
		{Key: []byte("b"), Serializable: true},
		{Key: []byte("/registry/"), RangeEnd: []byte("/registry0"), Namespace: "a"},
	} {
		_, err := versionKeys(ctx, client, r)
		requireRPC(t, rpctypes.ErrGRPCPermissionDenied, err)
	}
	store.revoke(t)
	_, err = versionKeys(ctx, client, a)
	requireRPC(t, rpctypes.ErrGRPCPermissionDenied, err)
}

// signalingClock is a manual clock that signals each time AcquireHistorySlot starts its timer.
type signalingClock struct {
	*clock.Manual
	timerStarted chan struct{}
}

func (p signalingClock) NewTimer(d time.Duration) clock.Timer {
	timer := p.Manual.NewTimer(d)
	if d == historysvc.MaxHistoryWait {
		p.timerStarted <- struct{}{}
	}
	return timer
}

// TestHistoryConcurrencyLimit starts more reads of the history than may run at once. An extra read waits for its turn,
// and is refused after historysvc.MaxHistoryWait.
func TestHistoryConcurrencyLimit(t *testing.T) {
	store, manual := newFakeStore(), signalingClock{clock.NewManual(time.Unix(1, 0)), make(chan struct{}, 1)}
	running, goOn := make(chan struct{}), make(chan struct{})
	store.onVersions = func(context.Context) error {
		running <- struct{}{}
		<-goOn
		return nil
	}
	_, addr := serve(t, Config{Clock: manual}, store)
	client, ctx := historypb.NewHistoryClient(dial(t, addr)), testContext(t)
	ended := make(chan error)
	ask := func() {
		_, err := versionKeys(ctx, client, &historypb.VersionsRequest{Key: []byte("a")})
		ended <- err
	}
	for range historysvc.MaxHistoryReads {
		go ask()
		<-manual.timerStarted
		<-running
	}
	go ask()
	<-manual.timerStarted
	manual.Advance(historysvc.MaxHistoryWait)
	requireRPC(t, rpctypes.ErrGRPCRequestTooManyRequests, <-ended)
	go ask()
	<-manual.timerStarted
	close(goOn)
	<-running
	for range historysvc.MaxHistoryReads + 1 {
		require.NoError(t, <-ended)
	}
}

// A read of the history obeys a CORRUPT alarm that was raised while it waited for its turn.
func TestCorruptAlarmWhileHistoryWaits(t *testing.T) {
	manual := signalingClock{clock.NewManual(time.Unix(1, 0)), make(chan struct{}, 1)}
	s, addr := serve(t, Config{Clock: manual}, newFakeStore())
	client, ctx := historypb.NewHistoryClient(dial(t, addr)), testContext(t)
	for range historysvc.MaxHistoryReads {
		s.history.Running <- struct{}{}
	}
	ended := make(chan error)
	go func() {
		_, err := versionKeys(ctx, client, &historypb.VersionsRequest{Key: []byte("a")})
		ended <- err
	}()
	<-manual.timerStarted
	setCorruptAlarm(s)
	<-s.history.Running
	requireRPC(t, rpctypes.ErrGRPCCorrupt, <-ended)
	require.Len(t, s.history.Running, historysvc.MaxHistoryReads-1, "the slot was not released")
}

func TestVersionsRequestValidation(t *testing.T) {
	_, addr := serve(t, Config{}, newFakeStore())
	client, ctx := historypb.NewHistoryClient(dial(t, addr)), testContext(t)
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
		_, err := versionKeys(ctx, client, r)
		require.Equal(t, codes.InvalidArgument, status.Code(err), "%v: %v", r, err)
	}
}
