package gateway

import (
	"context"
	"fmt"
	"io"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/lockpb"
	"github.com/pebbledash/pebbledash/gateway/watchcache"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/lease"
	"github.com/pebbledash/pebbledash/storage/member"
)

// allLeasesExistStore is a store in which every lease exists.
type allLeasesExistStore struct{ *fakeStore }

func (allLeasesExistStore) LeaseTimeToLive(_ context.Context, id int64, _ bool) (member.LeaseInfo, error) {
	return member.LeaseInfo{ID: id, GrantedTTL: 9, TTL: 9}, nil
}

// After a leader change, the server retries requests that are safe to repeat. The test covers a Lock call, and a lease
// grant whose ID the server has chosen.
func TestRetryAfterLeaderChange(t *testing.T) {
	for _, wasDone := range []bool{false, true} {
		store := newFakeStore()
		_, addr := serve(t, Config{}, allLeasesExistStore{store})
		cc := dial(t, addr)
		ctx := testContext(t)
		var grants []int64
		places := 0
		store.do = func(_ context.Context, op evaluate.Op) (evaluate.Result, error) {
			switch op := op.(type) {
			case *evaluate.LeaseGrant:
				if grants = append(grants, op.ID); len(grants) == 1 {
					return evaluate.Result{}, group.ErrLeaderChanged
				}
				if wasDone {
					return evaluate.Result{}, lease.ErrExists
				}
				return evaluate.Result{Revision: fakeRevision, TTL: 9}, nil
			case *evaluate.Txn:
				if places++; places == 1 {
					return evaluate.Result{}, group.ErrLeaderChanged
				}
				mine := &mvccpb.KeyValue{Key: []byte("door/7"), CreateRevision: fakeRevision}
				if wasDone {
					return evaluate.Result{Revision: fakeRevision + 1, Responses: []evaluate.Result{
						{KVs: []*mvccpb.KeyValue{mine}, Count: 1}, {KVs: []*mvccpb.KeyValue{mine}, Count: 1},
					}}, nil
				}
				return evaluate.Result{Revision: fakeRevision, Succeeded: true, Responses: []evaluate.Result{
					{}, {KVs: []*mvccpb.KeyValue{mine}, Count: 1},
				}}, nil
			}
			return evaluate.Result{}, group.ErrLeaderChanged
		}
		granted, err := pb.NewLeaseClient(cc).LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: 9})
		require.NoError(t, err)
		require.EqualValues(t, 9, granted.TTL)
		require.Equal(t, []int64{granted.ID, granted.ID}, grants)

		_, err = lockpb.NewLockClient(cc).Lock(ctx, &lockpb.LockRequest{Name: []byte("door"), Lease: 7})
		require.NoError(t, err)
		require.Equal(t, 2, places)

		// If the client chose the ID, a grant is not retried. A retry that found a lease with this ID could not tell
		// whether the lease belongs to another client.
		grants = nil
		_, err = pb.NewLeaseClient(cc).LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: 5, TTL: 9})
		requireRPC(t, rpctypes.ErrGRPCTimeoutDueToLeaderFail, err)
		require.Len(t, grants, 1)
		_, err = pb.NewKVClient(cc).Put(ctx, &pb.PutRequest{Key: []byte("k")})
		requireRPC(t, rpctypes.ErrGRPCTimeoutDueToLeaderFail, err)
	}
}

func TestLeases(t *testing.T) {
	store := newFakeStore()
	_, addr := serve(t, Config{}, store)
	client := pb.NewLeaseClient(dial(t, addr))
	ctx := testContext(t)

	var ids []int64
	store.do = func(_ context.Context, op evaluate.Op) (evaluate.Result, error) {
		grant := op.(*evaluate.LeaseGrant)
		ids = append(ids, grant.ID)
		if len(ids) == 1 {
			return evaluate.Result{}, lease.ErrExists
		}
		return evaluate.Result{Revision: fakeRevision, TTL: max(grant.TTL, 2)}, nil
	}
	grant, err := client.LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: -3})
	require.NoError(t, err)
	requireHeader(t, grant.Header)
	require.EqualValues(t, 2, grant.TTL)
	require.Len(t, ids, 2, "a collision of random IDs must be retried")
	require.Equal(t, ids[1], grant.ID)
	require.Positive(t, ids[0])
	require.Positive(t, ids[1])

	ids = nil
	_, err = client.LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: -5, TTL: 10})
	requireRPC(t, rpctypes.ErrGRPCLeaseExist, err)
	require.Equal(t, []int64{-5}, ids)
	_, err = client.LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: lease.MaxTTL + 1})
	requireRPC(t, rpctypes.ErrGRPCLeaseTTLTooLarge, err)

	store.do = func(_ context.Context, op evaluate.Op) (evaluate.Result, error) {
		if op.(*evaluate.LeaseRevoke).ID != 1 {
			return evaluate.Result{}, lease.ErrNotFound
		}
		return evaluate.Result{Revision: fakeRevision}, nil
	}
	revoked, err := client.LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: 1})
	require.NoError(t, err)
	requireHeader(t, revoked.Header)
	_, err = client.LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: 2})
	requireRPC(t, rpctypes.ErrGRPCLeaseNotFound, err)

	ttl, err := client.LeaseTimeToLive(ctx, &pb.LeaseTimeToLiveRequest{ID: 1, Keys: true})
	require.NoError(t, err)
	requireHeader(t, ttl.Header)
	require.Equal(t, []int64{1, 42, 60}, []int64{ttl.ID, ttl.TTL, ttl.GrantedTTL})
	require.Equal(t, [][]byte{[]byte("k")}, ttl.Keys)
	ttl, err = client.LeaseTimeToLive(ctx, &pb.LeaseTimeToLiveRequest{ID: 2, Keys: true})
	require.NoError(t, err)
	require.Equal(t, []int64{2, -1, 0}, []int64{ttl.ID, ttl.TTL, ttl.GrantedTTL})

	leases, err := client.LeaseLeases(ctx, &pb.LeaseLeasesRequest{})
	require.NoError(t, err)
	require.Len(t, leases.Leases, 1)

	stream, err := client.LeaseKeepAlive(ctx)
	require.NoError(t, err)
	for id, want := range map[int64]int64{1: 60, 2: 0} {
		require.NoError(t, stream.Send(&pb.LeaseKeepAliveRequest{ID: id}))
		alive, err := stream.Recv()
		require.NoError(t, err)
		requireHeader(t, alive.Header)
		require.Equal(t, []int64{id, want}, []int64{alive.ID, alive.TTL})
	}
	require.NoError(t, stream.CloseSend())
	_, err = stream.Recv()
	require.ErrorContains(t, err, "EOF")
}

func TestMaintenance(t *testing.T) {
	store := newFakeStore()
	_, addr := serve(t, Config{}, store)
	client := pb.NewMaintenanceClient(dial(t, addr))
	ctx := testContext(t)

	st, err := client.Status(ctx, &pb.StatusRequest{})
	require.NoError(t, err)
	requireHeader(t, st.Header)
	st.Header = nil
	want := &pb.StatusResponse{
		Version: "3.7.5", StorageVersion: "3.7.0", DbSize: 2000, DbSizeInUse: 2000, DbSizeQuota: 2 << 30,
		Leader: fakeMember, RaftIndex: 11, RaftAppliedIndex: 10, RaftTerm: fakeTerm, DowngradeInfo: &pb.DowngradeInfo{},
	}
	require.Equal(t, want.String(), st.String())
	store.leader.Store(0)
	st, err = client.Status(ctx, &pb.StatusRequest{})
	require.NoError(t, err)
	require.Equal(t, []string{"etcdserver: no leader"}, st.Errors)
	store.leader.Store(fakeMember)

	for _, r := range []*pb.AlarmRequest{
		{},
		{Action: pb.AlarmRequest_ACTIVATE},
		{Action: pb.AlarmRequest_DEACTIVATE, Alarm: pb.AlarmType_NOSPACE, MemberID: 1},
	} {
		alarms, err := client.Alarm(ctx, r)
		require.NoError(t, err)
		require.Empty(t, alarms.Alarms)
	}
	for range 2 { // The second time, the alarm is already raised.
		raised, err := client.Alarm(ctx, &pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, Alarm: pb.AlarmType_NOSPACE, MemberID: 7})
		require.NoError(t, err)
		require.Len(t, raised.Alarms, 1)
		require.EqualValues(t, 7, raised.Alarms[0].MemberID)
	}
	_, err = client.Alarm(ctx, &pb.AlarmRequest{Action: 9})
	require.Equal(t, codes.InvalidArgument, status.Code(err), "an unknown action, which crashes etcd, must be refused")

	for range 2 {
		_, err = client.Defragment(ctx, &pb.DefragmentRequest{})
		require.NoError(t, err)
	}
	hash, err := client.Hash(ctx, &pb.HashRequest{})
	require.NoError(t, err)
	require.EqualValues(t, 5, hash.Hash)
	hashKV, err := client.HashKV(ctx, &pb.HashKVRequest{Revision: 6})
	require.NoError(t, err)
	requireHeader(t, hashKV.Header)
	require.Equal(t, []int64{6, -1}, []int64{hashKV.HashRevision, hashKV.CompactRevision})

	moved := ""
	store.onMemberChange = func(verb string, id uint64, _ ...string) error {
		moved = fmt.Sprintf("%s %x", verb, id)
		return nil
	}
	_, err = client.MoveLeader(ctx, &pb.MoveLeaderRequest{TargetID: fakeMember})
	require.NoError(t, err)
	for _, target := range []uint64{1, fakeLearner} {
		_, err = client.MoveLeader(ctx, &pb.MoveLeaderRequest{TargetID: target})
		requireRPC(t, rpctypes.ErrGRPCBadLeaderTransferee, err)
	}
	require.Empty(t, moved)
	_, err = client.MoveLeader(ctx, &pb.MoveLeaderRequest{TargetID: fakeVoter})
	require.NoError(t, err)
	require.Equal(t, "move leader 3f", moved)
	store.onMemberChange = func(string, uint64, ...string) error { return group.ErrTimeout }
	_, err = client.MoveLeader(ctx, &pb.MoveLeaderRequest{TargetID: fakeVoter})
	requireRPC(t, rpctypes.ErrGRPCTimeout, err)
	store.leader.Store(1)
	_, err = client.MoveLeader(ctx, &pb.MoveLeaderRequest{TargetID: fakeMember})
	requireRPC(t, rpctypes.ErrGRPCNotLeader, err)

	for version, want := range map[string]codes.Code{
		"": codes.InvalidArgument, "x": codes.InvalidArgument, "3": codes.InvalidArgument, "3.-6": codes.InvalidArgument,
		"3.6": codes.Unimplemented, "3.6.0": codes.Unimplemented,
	} {
		_, err = client.Downgrade(ctx, &pb.DowngradeRequest{Version: version})
		require.Equal(t, want, status.Code(err), version)
	}
	down, err := client.Downgrade(ctx, &pb.DowngradeRequest{Action: pb.DowngradeRequest_CANCEL})
	require.NoError(t, err)
	require.Equal(t, "3.7", down.Version)
	_, err = client.Downgrade(ctx, &pb.DowngradeRequest{Action: 9})
	require.Equal(t, codes.Unknown, status.Code(err))
}

// As in etcd, a learner serves only serializable ranges, its status, and snapshots.
func TestLearner(t *testing.T) {
	store := newFakeStore()
	hub := watchcache.NewHub(watchcache.Config{})
	hub.Start(store, fakeRevision)
	t.Cleanup(hub.Close)
	_, addr := serve(t, Config{Hub: hub}, store)
	cc := dial(t, addr)
	ctx := testContext(t)
	kv := pb.NewKVClient(cc)
	maintenance := pb.NewMaintenanceClient(cc)
	key := []byte("k")
	calls := map[string]func() error{
		"range":   func() error { _, err := kv.Range(ctx, &pb.RangeRequest{Key: key}); return err },
		"put":     func() error { _, err := kv.Put(ctx, &pb.PutRequest{Key: key}); return err },
		"delete":  func() error { _, err := kv.DeleteRange(ctx, &pb.DeleteRangeRequest{Key: key}); return err },
		"txn":     func() error { _, err := kv.Txn(ctx, &pb.TxnRequest{}); return err },
		"compact": func() error { _, err := kv.Compact(ctx, &pb.CompactionRequest{Revision: 5}); return err },
		"stream": func() error {
			stream, err := kv.RangeStream(ctx, &pb.RangeRequest{Key: key, Serializable: true})
			require.NoError(t, err)
			_, err = stream.Recv()
			return err
		},
		"watch": func() error {
			stream, err := pb.NewWatchClient(cc).Watch(ctx)
			require.NoError(t, err)
			_ = stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{
				CreateRequest: &pb.WatchCreateRequest{Key: key},
			}})
			_, err = stream.Recv()
			return err
		},
		"keep alive": func() error {
			stream, err := pb.NewLeaseClient(cc).LeaseKeepAlive(ctx)
			require.NoError(t, err)
			_ = stream.Send(&pb.LeaseKeepAliveRequest{ID: 1})
			_, err = stream.Recv()
			return err
		},
		"grant": func() error {
			_, err := pb.NewLeaseClient(cc).LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: 1, TTL: 5})
			return err
		},
		"members": func() error {
			_, err := pb.NewClusterClient(cc).MemberList(ctx, &pb.MemberListRequest{})
			return err
		},
		"add": func() error {
			_, err := pb.NewClusterClient(cc).MemberAdd(ctx, &pb.MemberAddRequest{PeerURLs: []string{"http://h:1"}})
			return err
		},
		"hash":   func() error { _, err := maintenance.HashKV(ctx, &pb.HashKVRequest{}); return err },
		"alarms": func() error { _, err := maintenance.Alarm(ctx, &pb.AlarmRequest{}); return err },
	}
	for name, call := range calls {
		require.NoError(t, call(), name)
	}
	store.learner.Store(true)
	for name, call := range calls {
		err := call()
		require.Error(t, err, name)
		requireRPC(t, rpctypes.ErrGRPCNotSupportedForLearner, err)
	}
	rng, err := kv.Range(ctx, &pb.RangeRequest{Key: key, Serializable: true})
	require.NoError(t, err)
	requireHeader(t, rng.Header)
	st, err := maintenance.Status(ctx, &pb.StatusRequest{})
	require.NoError(t, err)
	require.True(t, st.IsLearner)
	store.snapshot = func(func(int64) io.Writer) error { return group.ErrTimeout }
	snapshot, err := maintenance.Snapshot(ctx, &pb.SnapshotRequest{})
	require.NoError(t, err)
	_, err = snapshot.Recv()
	// This error comes from the fake store, which proves that a learner accepts Snapshot calls.
	requireRPC(t, rpctypes.ErrGRPCTimeout, err)
}
