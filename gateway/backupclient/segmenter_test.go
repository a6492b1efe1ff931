package backupclient

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/gateway/backuppb"
	"github.com/pebbledash/pebbledash/gateway/dial"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/backup"
	"github.com/pebbledash/pebbledash/storage/route"
)

// If the last segment before a shutdown cannot be stored, the log must say so.
func TestLastSegmentFails(t *testing.T) {
	var log strings.Builder
	f := NewFollower(FollowConfig{
		Dial:     func() (dial.Config, error) { return dial.Config{}, errors.New("no certificate") },
		Interval: time.Hour, Clock: clock.Real{}, Logger: slog.New(slog.NewTextHandler(&log, nil)), Registerer: prometheus.NewRegistry(),
	})
	f.next = &position{}
	stopped, stop := context.WithCancel(t.Context())
	stop()
	(&segmenter{Follower: f}).run(stopped)
	require.Contains(t, log.String(), "no certificate")
}

// "backup follow" fetches one last segment before it exits. If the connected member hangs, the segment must come from
// another member.
func TestLastSegmentWithFrozenMember(t *testing.T) {
	healthy := serve(t, &backuppb.Backup_ServiceDesc, fakeMember{})
	for name, frozen := range map[string]func(*testing.T) *grpc.ClientConn{
		"before the segment": frozenConn, "within the segment": connFrozenAfterHead,
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := followerOf(t, healthy)
				line := backup.LineName("")
				f.next = &position{line, backup.Mark{Revision: 1}}
				r, err := backup.OpenOrCreate(t.Context(), f.cfg.Repository)
				require.NoError(t, err)
				s := &segmenter{Follower: f, repository: r, conn: frozen(t)}
				defer s.disconnect()
				s.storeLast(t.Context())
				segments, err := r.Segments(t.Context(), line)
				require.NoError(t, err)
				require.Len(t, segments, 1)
			})
		})
	}
}

// connFrozenAfterHead returns a connection on which every stream of changes hangs after its first chunk.
func connFrozenAfterHead(t *testing.T) *grpc.ClientConn {
	t.Helper()
	return fakeConn(t, func(ctx context.Context) (grpc.ClientStream, error) {
		responses, err := changesAfter(1)
		return &hangingStream{done: ctx.Done(), responses: responses}, err
	})
}

// hangingStream delivers its responses, and then hangs until done is closed.
type hangingStream struct {
	grpc.ClientStream
	done      <-chan struct{}
	responses []*backuppb.ChangesResponse
}

func (*hangingStream) SendMsg(any) error { return nil }
func (*hangingStream) CloseSend() error  { return nil }

func (s *hangingStream) RecvMsg(m any) error {
	if len(s.responses) == 0 {
		<-s.done
		return context.Canceled
	}
	proto.Merge(m.(proto.Message), s.responses[0])
	s.responses = s.responses[1:]
	return nil
}

// tokenMember is a fakeMember that requires a token. The token is the number of logins so far.
type tokenMember struct {
	fakeMember
	pb.UnimplementedAuthServer
	logins, validToken atomic.Int64
}

func (m *tokenMember) Authenticate(_ context.Context, r *pb.AuthenticateRequest) (*pb.AuthenticateResponse, error) {
	if r.Name != "root" || r.Password != "secret" {
		return nil, rpctypes.ErrGRPCAuthFailed
	}
	return &pb.AuthenticateResponse{Token: strconv.FormatInt(m.logins.Add(1), 10)}, nil
}

func (m *tokenMember) Changes(r *backuppb.ChangesRequest, stream backuppb.Backup_ChangesServer) error {
	tokens := metadata.ValueFromIncomingContext(stream.Context(), rpctypes.TokenFieldNameGRPC)
	if !slices.Equal(tokens, []string{strconv.FormatInt(m.validToken.Load(), 10)}) {
		return rpctypes.ErrGRPCInvalidAuthToken
	}
	return m.fakeMember.Changes(r, stream)
}

// An expired token costs one login on the same connection. It does not cost a segment.
func TestExpiredToken(t *testing.T) {
	m := &tokenMember{}
	server := grpc.NewServer()
	backuppb.RegisterBackupServer(server, m)
	pb.RegisterAuthServer(server, m)
	endpoint := listen(t, server)
	f := followerOf(t, endpoint)
	f.cfg.Dial = func() (dial.Config, error) {
		return dial.Config{Endpoints: []string{endpoint}, DialTimeout: time.Minute, User: "root", Password: "secret"}, nil
	}
	f.next = &position{backup.LineName(""), backup.Mark{Revision: 1}}
	r, err := backup.OpenOrCreate(t.Context(), f.cfg.Repository)
	require.NoError(t, err)
	s := &segmenter{Follower: f, repository: r}
	defer s.disconnect()
	require.NoError(t, s.connect(t.Context()))
	conn := s.conn

	for _, token := range []int64{1, 2, 2} {
		m.validToken.Store(token)
		require.NoError(t, s.step(t.Context()))
		require.Equal(t, token, m.logins.Load())
	}
	require.EqualValues(t, 4, f.next.mark.Revision)
	require.Same(t, conn, s.conn)

	// The step fails if the member refuses the new token too.
	m.validToken.Store(0)
	require.ErrorIs(t, s.step(t.Context()), rpctypes.ErrGRPCInvalidAuthToken)
	require.EqualValues(t, 3, m.logins.Load())
}

// A Follower is ready only while it stores changes that can be restored, whatever keeps it from that.
func TestReadiness(t *testing.T) {
	routes, err := route.Parse(route.DefaultResourceGroups, "/registry")
	require.NoError(t, err)
	f := followerOf(t, serve(t, &backuppb.Backup_ServiceDesc, fakeMember{head: &backuppb.Head{
		Revision: 1, Mark: &backuppb.Mark{Revision: 1}, Routes: routes.String(), Files: 1,
	}}))
	manual := clock.NewManual(f.startedAt)
	f.cfg.Clock = manual
	f.cfg.Interval = 2 * time.Second
	require.ErrorContains(t, f.CheckReady(), "not caught up")
	require.NoError(t, f.backUp(t.Context(), manual.Now()))
	r, err := backup.OpenOrCreate(t.Context(), f.cfg.Repository)
	require.NoError(t, err)
	s := &segmenter{Follower: f, repository: r}
	defer s.disconnect()

	manual.Advance(16 * time.Second)
	require.NoError(t, f.CheckReady())
	manual.Advance(time.Second)
	require.ErrorContains(t, f.CheckReady(), "17s ago", "a step hangs")
	healthy := f.cfg.Dial
	f.cfg.Dial = func() (dial.Config, error) { return dial.Config{}, errors.New("no certificate") }
	require.Error(t, s.step(t.Context()))
	require.Error(t, f.CheckReady(), "a step fails")
	f.cfg.Dial = healthy
	require.NoError(t, s.step(t.Context()))
	require.NoError(t, f.CheckReady())

	require.NoError(t, f.cfg.Repository.FS.RemoveAll(f.cfg.Repository.Dir))
	s.repository, err = backup.OpenOrCreate(t.Context(), f.cfg.Repository)
	require.NoError(t, err)
	require.NoError(t, s.checkLine(t.Context()))
	require.NoError(t, s.step(t.Context()), "a step has nothing to build on")
	require.ErrorContains(t, f.CheckReady(), "until a new backup")
	require.NoError(t, f.backUp(t.Context(), manual.Now()))
	require.NoError(t, f.CheckReady())

	f.damagedAt = f.fullAt.Add(time.Second)
	require.ErrorContains(t, f.CheckReady(), "a rehearsal has failed")
}
