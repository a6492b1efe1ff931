package gateway

import (
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"golang.org/x/crypto/bcrypt"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/pebbledash/pebbledash/gateway/electionpb"
	"github.com/pebbledash/pebbledash/gateway/lockpb"
	"github.com/pebbledash/pebbledash/pkg/testing/ports"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/member"
)

// headerExemptions gives the reason for each method whose header may be behind a write that was answered before.
var headerExemptions = map[protoreflect.Name]string{
	"Watch": "it shows how far the watch is", "Observe": "it shows how far the watch is",
	"LeaseKeepAlive": "as in etcd, it shows a revision from before the renewal",
	"Status":         "it describes the member", "Hash": "it describes the member", "HashKV": "it describes the member",
	"Defragment": "it has no header", "MoveLeader": "it has no header", "Snapshot": "it has no header",
	"MemberList": "it has no revision", "MemberAdd": "it has no revision", "MemberRemove": "it has no revision",
	"MemberUpdate": "it has no revision", "MemberPromote": "it has no revision",
}

// etcdMethods returns the methods of etcd's services by name.
func etcdMethods(t *testing.T) map[protoreflect.Name]protoreflect.MethodDescriptor {
	t.Helper()
	methods := map[protoreflect.Name]protoreflect.MethodDescriptor{}
	for _, request := range []proto.Message{&pb.PutRequest{}, &lockpb.LockRequest{}, &electionpb.CampaignRequest{}} {
		services := request.ProtoReflect().Descriptor().ParentFile().Services()
		for i := range services.Len() {
			for j := range services.Get(i).Methods().Len() {
				m := services.Get(i).Methods().Get(j)
				require.NotContains(t, methods, m.Name())
				methods[m.Name()] = m
			}
		}
	}
	return methods
}

// openCluster opens three members that keep their leader. It returns the leader and a follower.
func openCluster(t *testing.T) (leader, follower *member.Member) {
	t.Helper()
	configs := make([]member.Config, 3)
	var initial []string
	for i := range configs {
		l, err := ports.Listen()
		require.NoError(t, err)
		url := "http://" + l.Addr().String()
		configs[i] = member.Config{
			Dir: "data", FS: engine.NewMem(), Name: fmt.Sprint(i), PeerURLs: []string{url}, ClientURLs: []string{url},
			PeerListeners: []net.Listener{l}, CacheBytes: 1 << 20, ElectionTicks: 100, Logger: slog.New(slog.DiscardHandler),
		}
		initial = append(initial, configs[i].Name+"="+url)
	}
	members := make([]*member.Member, len(configs))
	errs := make([]error, len(configs))
	var opened sync.WaitGroup
	for i, cfg := range configs {
		cfg.InitialCluster = strings.Join(initial, ",")
		opened.Go(func() { members[i], errs[i] = member.Open(t.Context(), cfg) })
	}
	opened.Wait()
	for i, m := range members {
		require.NoError(t, errs[i])
		t.Cleanup(func() { require.NoError(t, m.Close()) })
	}
	for _, m := range members {
		<-m.Ready()
	}
	i := slices.IndexFunc(members, func(m *member.Member) bool { return m.Status().MemberID == members[0].Leader() })
	require.GreaterOrEqual(t, i, 0)
	return members[i], members[(i+1)%len(members)]
}

// If a write is answered before a call begins, the call's header has at least the write's revision, also at a follower.
func TestHeaderAtFollower(t *testing.T) {
	leader, follower := openCluster(t)
	s, addr := serve(t, Config{BcryptCost: bcrypt.MinCost}, follower)
	conn := dial(t, addr)
	ctx := testContext(t)
	methods := etcdMethods(t)
	called := map[protoreflect.Name]bool{}
	var written int64
	call := func(name protoreflect.Name, request proto.Message) proto.Message {
		t.Helper()
		m := methods[name]
		called[name] = true
		responseType, err := protoregistry.GlobalTypes.FindMessageByName(m.Output().FullName())
		require.NoError(t, err)
		response := responseType.New().Interface()
		s.ReloadRecords()
		stream, err := conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: m.IsStreamingServer()}, fmt.Sprintf("/%s/%s", m.Parent().FullName(), name))
		require.NoError(t, err)
		res, err := leader.Do(ctx, &evaluate.Put{Key: []byte("earlier")}, evaluate.TableVersion{})
		require.NoError(t, err)
		written = res.Revision
		require.NoError(t, stream.SendMsg(request))
		require.NoError(t, stream.RecvMsg(response), name)
		if r, ok := response.(*pb.RangeStreamResponse); ok {
			response = r.RangeResponse
		}
		if got := response.(interface{ GetHeader() *pb.ResponseHeader }).GetHeader().GetRevision(); got < written {
			t.Errorf("%s(%v) shows revision %d after a write at %d", name, request, got, written)
		}
		return response
	}
	key := []byte("key")
	get := &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: key}}}
	remove := &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{Key: key}}}
	// A follower learns a revision soon by itself, so one call may miss a fault.
	for range 10 {
		call("Put", &pb.PutRequest{Key: key})
		call("Range", &pb.RangeRequest{Key: key})
		call("RangeStream", &pb.RangeRequest{Key: key})
		call("Txn", &pb.TxnRequest{})
		call("Txn", &pb.TxnRequest{Success: []*pb.RequestOp{get}})
		call("Txn", &pb.TxnRequest{Failure: []*pb.RequestOp{remove}})
		call("DeleteRange", &pb.DeleteRangeRequest{Key: []byte("missing")})
		call("Compact", &pb.CompactionRequest{Revision: written})

		call("LeaseGrant", &pb.LeaseGrantRequest{ID: 1, TTL: 3600})
		call("LeaseTimeToLive", &pb.LeaseTimeToLiveRequest{ID: 1})
		call("LeaseTimeToLive", &pb.LeaseTimeToLiveRequest{ID: 1, Keys: true})
		call("LeaseTimeToLive", &pb.LeaseTimeToLiveRequest{ID: 2})
		call("LeaseLeases", &pb.LeaseLeasesRequest{})
		lock := call("Lock", &lockpb.LockRequest{Name: key, Lease: 1}).(*lockpb.LockResponse)
		call("Unlock", &lockpb.UnlockRequest{Key: lock.Key})
		won := call("Campaign", &electionpb.CampaignRequest{Name: key, Lease: 1}).(*electionpb.CampaignResponse)
		call("Proclaim", &electionpb.ProclaimRequest{Leader: won.Leader})
		call("Leader", &electionpb.LeaderRequest{Name: key})
		call("Resign", &electionpb.ResignRequest{Leader: won.Leader})
		call("LeaseRevoke", &pb.LeaseRevokeRequest{ID: 1})

		call("Alarm", &pb.AlarmRequest{})
		call("Alarm", &pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE})
		call("Alarm", &pb.AlarmRequest{Action: pb.AlarmRequest_DEACTIVATE, Alarm: pb.AlarmType_NOSPACE})
		call("Downgrade", &pb.DowngradeRequest{Action: pb.DowngradeRequest_CANCEL})

		call("AuthStatus", &pb.AuthStatusRequest{})
		call("AuthDisable", &pb.AuthDisableRequest{})
		call("RoleAdd", &pb.AuthRoleAddRequest{Name: "role"})
		call("RoleGrantPermission", &pb.AuthRoleGrantPermissionRequest{Name: "role", Perm: &authpb.Permission{Key: key}})
		call("RoleGet", &pb.AuthRoleGetRequest{Role: "role"})
		call("RoleList", &pb.AuthRoleListRequest{})
		call("RoleRevokePermission", &pb.AuthRoleRevokePermissionRequest{Role: "role", Key: key})
		call("RoleDelete", &pb.AuthRoleDeleteRequest{Role: "role"})
		call("UserAdd", &pb.AuthUserAddRequest{Name: "root"})
		call("UserChangePassword", &pb.AuthUserChangePasswordRequest{Name: "root", Password: "secret"})
		call("UserGrantRole", &pb.AuthUserGrantRoleRequest{User: "root", Role: "root"})
		call("UserGet", &pb.AuthUserGetRequest{Name: "root"})
		call("UserList", &pb.AuthUserListRequest{})
		call("AuthEnable", &pb.AuthEnableRequest{})
		login := call("Authenticate", &pb.AuthenticateRequest{Name: "root", Password: "secret"}).(*pb.AuthenticateResponse)
		ctx = metadata.NewOutgoingContext(ctx, metadata.Pairs("token", login.Token))
		call("AuthDisable", &pb.AuthDisableRequest{})
		ctx = metadata.NewOutgoingContext(ctx, nil)
		call("UserRevokeRole", &pb.AuthUserRevokeRoleRequest{Name: "root", Role: "root"})
		call("UserDelete", &pb.AuthUserDeleteRequest{Name: "root"})
	}
	for name := range methods {
		require.NotEqual(t, called[name], headerExemptions[name] != "", "%s needs either a call or an exemption", name)
	}
}
