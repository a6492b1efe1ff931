package gateway

import (
	"context"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"golang.org/x/crypto/bcrypt"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/pebbledash/pebbledash/storage/auth"
	"github.com/pebbledash/pebbledash/storage/member"
)

// roundStore counts the calls that need a quorum. Its server learns of changed users only by such a call.
type roundStore struct {
	*fakeStore
	server *Server
	rounds atomic.Int64
}

func (s *roundStore) round() {
	s.rounds.Add(1)
	s.server.RecordsChanged(auth.Table)
}

func (s *roundStore) AwaitRecords(ctx context.Context, table string) (int64, error) {
	s.round()
	return s.fakeStore.AwaitRecords(ctx, table)
}

func (s *roundStore) LinearizableRecords(ctx context.Context, table string) (int64, map[string][]byte, error) {
	s.round()
	return s.fakeStore.LinearizableRecords(ctx, table)
}

func (s *roundStore) LinearizableMembers(ctx context.Context) ([]member.Info, error) {
	s.round()
	return s.fakeStore.LinearizableMembers(ctx)
}

func (s *roundStore) LeaseTimeToLive(ctx context.Context, id int64, keys bool) (member.LeaseInfo, error) {
	s.round()
	return s.fakeStore.LeaseTimeToLive(ctx, id, keys)
}

func (s *roundStore) Leases(ctx context.Context) ([]int64, error) {
	s.round()
	return s.fakeStore.Leases(ctx)
}

// changeUsers changes the users without notifying the server, as happens on a lagging member.
func (s *roundStore) changeUsers(t *testing.T, change func(*auth.State) ([]auth.Write, error)) {
	t.Helper()
	st := s.server.Users.Current()
	writes, err := change(st)
	require.NoError(t, err)
	_, err = s.WriteRecords(t.Context(), auth.Table, st.Version(), toRecords(writes))
	require.NoError(t, err)
}

func serveRounds(t *testing.T) (store *roundStore, conn *grpc.ClientConn, asRoot context.Context) {
	t.Helper()
	store = &roundStore{fakeStore: newFakeStore()}
	s, addr := serve(t, Config{BcryptCost: bcrypt.MinCost}, store, func(s *Server) { store.server = s })
	conn = dial(t, addr)
	populate(t, s, pb.NewAuthClient(conn))
	login, err := pb.NewAuthClient(conn).Authenticate(testContext(t), &pb.AuthenticateRequest{Name: auth.Root, Password: auth.Root})
	require.NoError(t, err)
	return store, conn, metadata.AppendToOutgoingContext(testContext(t), rpctypes.TokenFieldNameGRPC, login.Token)
}

// A linearizable call needs no further round to learn that its caller's token has ended. Other calls need no round at all.
func TestRoundsOfSmallCalls(t *testing.T) {
	for name, c := range map[string]struct {
		method  string
		request proto.Message
		rounds  int64
	}{
		"status":               {pb.Maintenance_Status_FullMethodName, &pb.StatusRequest{}, 0},
		"serializable members": {pb.Cluster_MemberList_FullMethodName, &pb.MemberListRequest{}, 0},
		"linearizable members": {pb.Cluster_MemberList_FullMethodName, &pb.MemberListRequest{Linearizable: true}, 1},
		"time to live":         {pb.Lease_LeaseTimeToLive_FullMethodName, &pb.LeaseTimeToLiveRequest{ID: 1}, 1},
		"keys of a lease":      {pb.Lease_LeaseTimeToLive_FullMethodName, &pb.LeaseTimeToLiveRequest{ID: 1, Keys: true}, 1},
		"missing lease":        {pb.Lease_LeaseTimeToLive_FullMethodName, &pb.LeaseTimeToLiveRequest{ID: 2}, 1},
		"leases":               {pb.Lease_LeaseLeases_FullMethodName, &pb.LeaseLeasesRequest{}, 1},
		"alarms":               {pb.Maintenance_Alarm_FullMethodName, &pb.AlarmRequest{}, 1},
		"disarm no alarm":      {pb.Maintenance_Alarm_FullMethodName, &pb.AlarmRequest{Action: pb.AlarmRequest_DEACTIVATE}, 1},
		"raise an alarm": {
			pb.Maintenance_Alarm_FullMethodName, &pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, Alarm: pb.AlarmType_NOSPACE}, 1,
		},
	} {
		t.Run(name, func(t *testing.T) {
			store, conn, asRoot := serveRounds(t)
			call := func(ctx context.Context) error { return conn.Invoke(ctx, c.method, c.request, new(emptypb.Empty)) }
			store.rounds.Store(0)
			require.NoError(t, call(asRoot))
			require.Equal(t, c.rounds, store.rounds.Load())
			requireRPC(t, rpctypes.ErrGRPCUserEmpty, call(testContext(t)))

			store.changeUsers(t, func(st *auth.State) ([]auth.Write, error) { return st.ChangePassword(auth.Root, nil) })
			if c.rounds == 0 {
				store.server.RecordsChanged(auth.Table)
			}
			requireRPC(t, rpctypes.ErrGRPCInvalidAuthToken, call(asRoot))

			store.changeUsers(t, (*auth.State).Disable)
			require.NoError(t, call(testContext(t)), "a lagging member must not refuse by its stale users")
		})
	}
}
