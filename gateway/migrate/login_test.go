package migrate

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// tokenMember is a member whose tokens expire on demand.
type tokenMember struct {
	pb.UnimplementedAuthServer
	pb.UnimplementedLeaseServer
	pb.UnimplementedMaintenanceServer
	pb.UnimplementedWatchServer

	// refusal is the error for an invalid token.
	refusal error

	// mu guards the fields below.
	mu sync.Mutex
	// logins counts the logins.
	logins int
	// tokens holds the valid tokens.
	tokens []string
	// onLogin, if set, runs at the end of each login, and returns the login's error.
	onLogin func(*tokenMember) error
}

// startTokenMember starts a member and logs in. Then it lets the token expire, and installs onLogin.
func startTokenMember(t *testing.T, refusal error, onLogin func(*tokenMember) error) (*tokenMember, *cluster) {
	t.Helper()
	m := &tokenMember{refusal: refusal}
	s := grpc.NewServer()
	pb.RegisterAuthServer(s, m)
	pb.RegisterLeaseServer(s, m)
	pb.RegisterMaintenanceServer(s, m)
	pb.RegisterWatchServer(s, m)
	c, err := connect(t.Context(), Endpoint{URLs: []string{serve(t, s)}, User: "root"}, 0)
	require.NoError(t, err)
	t.Cleanup(c.close)
	_, err = c.ttl(t.Context(), 1)
	require.NoError(t, err)
	m.mu.Lock()
	defer m.mu.Unlock()
	m.tokens = nil
	m.onLogin = onLogin
	return m, c
}

func (m *tokenMember) loginCount() int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.logins
}

func (m *tokenMember) check(ctx context.Context) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if sent := metadata.ValueFromIncomingContext(ctx, rpctypes.TokenFieldNameGRPC); len(sent) != 1 || !slices.Contains(m.tokens, sent[0]) {
		return m.refusal
	}
	return nil
}

func (m *tokenMember) Authenticate(ctx context.Context, _ *pb.AuthenticateRequest) (*pb.AuthenticateResponse, error) {
	if len(metadata.ValueFromIncomingContext(ctx, rpctypes.TokenFieldNameGRPC)) > 0 {
		return nil, m.refusal // A login must not depend on the expired token.
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.logins++
	r := &pb.AuthenticateResponse{Token: fmt.Sprint(m.logins)}
	m.tokens = append(m.tokens, r.Token)
	if m.onLogin != nil {
		return r, m.onLogin(m)
	}
	return r, nil
}

func (m *tokenMember) LeaseTimeToLive(ctx context.Context, _ *pb.LeaseTimeToLiveRequest) (*pb.LeaseTimeToLiveResponse, error) {
	return &pb.LeaseTimeToLiveResponse{}, m.check(ctx)
}

func (m *tokenMember) Snapshot(_ *pb.SnapshotRequest, s pb.Maintenance_SnapshotServer) error {
	return m.check(s.Context())
}

func (*tokenMember) Status(context.Context, *pb.StatusRequest) (*pb.StatusResponse, error) {
	return &pb.StatusResponse{}, nil
}

// Watch reports an invalid token in a response, as etcd does.
func (m *tokenMember) Watch(s pb.Watch_WatchServer) error {
	if _, err := s.Recv(); err != nil {
		return err
	}
	r := &pb.WatchResponse{Created: true}
	if err := m.check(s.Context()); err != nil {
		r.Canceled = true
		r.CancelReason = err.Error()
	}
	return s.Send(r)
}

// A token can expire during a long step, such as a download. The calls after that step must succeed, because the next
// attempt would repeat the step.
func TestExpiredToken(t *testing.T) {
	invalid := rpctypes.ErrGRPCInvalidAuthToken
	for name, refusal := range map[string]error{
		"calls":                          invalid,
		"calls through a proxy":          status.Error(codes.Unknown, rpctypes.ErrorDesc(invalid)),
		"calls after users have changed": rpctypes.ErrGRPCAuthOldRevision,
		"calls after auth enable":        rpctypes.ErrGRPCUserEmpty,
		"calls to etcd 3.5":              status.Error(codes.Unknown, "auth: invalid auth token"),
	} {
		t.Run(name, func(t *testing.T) {
			m, c := startTokenMember(t, refusal, nil)
			_, err := c.ttls(t.Context(), make([]int64, maxLeaseLookups))
			require.NoError(t, err)
			require.Equal(t, 2, m.loginCount(), "concurrent calls share one new login")
		})
	}
	t.Run("watch", func(t *testing.T) {
		_, c := startTokenMember(t, invalid, nil)
		_, err := c.watchAll(t.Context(), &pb.WatchCreateRequest{})
		require.NoError(t, err)
	})
	t.Run("snapshot", func(t *testing.T) {
		_, c := startTokenMember(t, invalid, nil)
		m := migration{cfg: testConfig(), src: c}
		require.NoError(t, m.fetch(t.Context(), filepath.Join(t.TempDir(), "snapshot"), nil))
	})
	t.Run("the password has changed", func(t *testing.T) {
		_, c := startTokenMember(t, invalid, func(*tokenMember) error { return rpctypes.ErrGRPCAuthFailed })
		_, err := c.ttl(t.Context(), 1)
		require.ErrorIs(t, err, rpctypes.ErrGRPCAuthFailed)
	})
	t.Run("the new token is refused too", func(t *testing.T) {
		m, c := startTokenMember(t, invalid, func(m *tokenMember) error {
			m.tokens = nil
			return nil
		})
		_, err := c.ttl(t.Context(), 1)
		require.ErrorIs(t, err, invalid)
		require.Equal(t, 2, m.loginCount())
	})
}
