package clustersvc

import (
	"context"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/pebbledash/pebbledash/gateway/internal/service/servicetest"
	"github.com/pebbledash/pebbledash/storage/auth"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/member"
)

const (
	fakeVoter   = 0x3f
	fakeLearner = 0x40
	fakeAdded   = 0x4d
)

// fakeStore is a Store whose members never change.
type fakeStore struct {
	// onMemberChange is called for each change of the members.
	onMemberChange func(verb string, id uint64, urls ...string) error
}

func (*fakeStore) Term() uint64 { return servicetest.Term }

func (f *fakeStore) changeMembers(verb string, id uint64, urls ...string) ([]member.Info, error) {
	if f.onMemberChange != nil {
		if err := f.onMemberChange(verb, id, urls...); err != nil {
			return nil, err
		}
	}
	return f.Members(), nil
}

func (f *fakeStore) MemberAdd(_ context.Context, urls []string, learner bool) (member.Info, []member.Info, error) {
	verb := "add"
	if learner {
		verb = "add learner"
	}
	members, err := f.changeMembers(verb, 0, urls...)
	added := member.Info{ID: fakeAdded, PeerURLs: urls, IsLearner: learner}
	return added, append(members, added), err
}

func (f *fakeStore) MemberRemove(_ context.Context, id uint64) ([]member.Info, error) {
	return f.changeMembers("remove", id)
}

func (f *fakeStore) MemberUpdate(_ context.Context, id uint64, urls []string) ([]member.Info, error) {
	return f.changeMembers("update", id, urls...)
}

func (f *fakeStore) MemberPromote(_ context.Context, id uint64) ([]member.Info, error) {
	return f.changeMembers("promote", id)
}

// Members returns this member, another voter and a learner.
func (f *fakeStore) Members() []member.Info {
	return []member.Info{
		{ID: servicetest.MemberID, Name: "m", PeerURLs: []string{"http://p:2380"}, ClientURLs: []string{"http://c:2379"}},
		{ID: fakeVoter, Name: "v", PeerURLs: []string{"http://q:2380"}, ClientURLs: []string{"http://d:2379"}},
		{ID: fakeLearner, PeerURLs: []string{"http://r:2380"}, IsLearner: true},
	}
}

func (f *fakeStore) LinearizableMembers(context.Context) ([]member.Info, error) {
	return f.Members(), nil
}

func newServer(t *testing.T) (*Server, *fakeStore) {
	t.Helper()
	store := new(fakeStore)
	return &Server{Base: servicetest.NewBase(t, servicetest.NewStore()), Store: store}, store
}

func TestCluster(t *testing.T) {
	s, store := newServer(t)
	ctx := t.Context()
	header := func(h *pb.ResponseHeader) {
		t.Helper()
		require.Equal(t, []uint64{servicetest.ClusterID, servicetest.MemberID, 0, servicetest.Term},
			[]uint64{h.ClusterId, h.MemberId, uint64(h.Revision), h.RaftTerm})
	}
	all := []*pb.Member{
		{ID: servicetest.MemberID, Name: "m", PeerURLs: []string{"http://p:2380"}, ClientURLs: []string{"http://c:2379"}},
		{ID: fakeVoter, Name: "v", PeerURLs: []string{"http://q:2380"}, ClientURLs: []string{"http://d:2379"}},
		{ID: fakeLearner, PeerURLs: []string{"http://r:2380"}, IsLearner: true},
	}
	members := func(want, got []*pb.Member) {
		t.Helper()
		require.Equal(t, fmt.Sprint(want), fmt.Sprint(got))
	}
	for _, linearizable := range []bool{false, true} {
		list, err := s.MemberList(ctx, &pb.MemberListRequest{Linearizable: linearizable})
		require.NoError(t, err)
		header(list.Header)
		members(all, list.Members)
	}

	var asked string
	store.onMemberChange = func(verb string, id uint64, urls ...string) error {
		asked = fmt.Sprintf("%s %x %v", verb, id, urls)
		return nil
	}
	for _, urls := range [][]string{nil, {"nonsense"}, {"http://h"}, {"http://h:1/path"}, {"ftp://h:1"}, {"http://h:1", ":"}} {
		_, err := s.MemberAdd(ctx, &pb.MemberAddRequest{PeerURLs: urls})
		require.ErrorIs(t, err, rpctypes.ErrGRPCMemberBadURLs)
		_, err = s.MemberUpdate(ctx, &pb.MemberUpdateRequest{ID: fakeVoter, PeerURLs: urls})
		require.ErrorIs(t, err, rpctypes.ErrGRPCMemberBadURLs)
	}
	require.Empty(t, asked)

	for _, learner := range []bool{false, true} {
		added, err := s.MemberAdd(ctx, &pb.MemberAddRequest{PeerURLs: []string{"unix://x", " http://h:1"}, IsLearner: learner})
		require.NoError(t, err)
		header(added.Header)
		require.Equal(t, map[bool]string{false: "add", true: "add learner"}[learner]+" 0 [http://h:1 unix://x]", asked)
		want := &pb.Member{ID: fakeAdded, PeerURLs: []string{"http://h:1", "unix://x"}, IsLearner: learner}
		members([]*pb.Member{want}, []*pb.Member{added.Member})
		members(append(all[:3:3], want), added.Members)
	}
	removed, err := s.MemberRemove(ctx, &pb.MemberRemoveRequest{ID: fakeVoter})
	require.NoError(t, err)
	header(removed.Header)
	require.Equal(t, "remove 3f []", asked)
	members(all, removed.Members)
	updated, err := s.MemberUpdate(ctx, &pb.MemberUpdateRequest{ID: fakeVoter, PeerURLs: []string{"http://h:2"}})
	require.NoError(t, err)
	header(updated.Header)
	require.Equal(t, "update 3f [http://h:2]", asked)
	members(all, updated.Members)
	promoted, err := s.MemberPromote(ctx, &pb.MemberPromoteRequest{ID: fakeLearner})
	require.NoError(t, err)
	header(promoted.Header)
	require.Equal(t, "promote 40 []", asked)
	members(all, promoted.Members)
}

// changeMembers asks for each kind of change, and returns the errors by verb.
func changeMembers(ctx context.Context, s *Server) map[string]error {
	urls := []string{"http://h:1"}
	errs := map[string]error{}
	_, errs["add"] = s.MemberAdd(ctx, &pb.MemberAddRequest{PeerURLs: urls})
	_, errs["remove"] = s.MemberRemove(ctx, &pb.MemberRemoveRequest{ID: fakeVoter})
	_, errs["update"] = s.MemberUpdate(ctx, &pb.MemberUpdateRequest{ID: fakeVoter, PeerURLs: urls})
	_, errs["promote"] = s.MemberPromote(ctx, &pb.MemberPromoteRequest{ID: fakeLearner})
	return errs
}

// Every user may list the members, and only an administrator may change them.
func TestClusterPermissions(t *testing.T) {
	s, store := newServer(t)
	servicetest.EnableAuth(t, s.Base, "a", "b")
	_, err := s.MemberList(t.Context(), &pb.MemberListRequest{})
	require.ErrorIs(t, err, rpctypes.ErrGRPCUserEmpty)
	_, err = s.MemberList(servicetest.As(t, "alice"), &pb.MemberListRequest{})
	require.NoError(t, err)

	for verb, err := range changeMembers(servicetest.As(t, auth.Root), s) {
		require.NoError(t, err, verb)
	}
	store.onMemberChange = func(verb string, _ uint64, _ ...string) error {
		t.Errorf("%s has reached the store", verb)
		return nil
	}
	for verb, err := range changeMembers(servicetest.As(t, "alice"), s) {
		require.ErrorIs(t, err, rpctypes.ErrGRPCPermissionDenied, verb)
	}
}

// The store's refusals reach the client as etcd's errors.
func TestClusterErrorsAreTranslated(t *testing.T) {
	s, store := newServer(t)
	for refusal, want := range map[error]error{
		member.ErrMemberNotFound:   rpctypes.ErrGRPCMemberNotFound,
		member.ErrMemberExists:     rpctypes.ErrGRPCMemberExist,
		member.ErrPeerURLExists:    rpctypes.ErrGRPCPeerURLExist,
		member.ErrNotLearner:       rpctypes.ErrGRPCMemberNotLearner,
		member.ErrLearnerNotReady:  rpctypes.ErrGRPCLearnerNotReady,
		member.ErrTooManyLearners:  rpctypes.ErrGRPCTooManyLearners,
		member.ErrNotEnoughStarted: rpctypes.ErrGRPCMemberNotEnoughStarted,
		member.ErrUnhealthy:        rpctypes.ErrGRPCUnhealthy,
		group.ErrLeaderChanged:     rpctypes.ErrGRPCTimeoutDueToLeaderFail,
	} {
		store.onMemberChange = func(string, uint64, ...string) error { return refusal }
		for verb, err := range changeMembers(t.Context(), s) {
			require.ErrorIs(t, err, want, verb)
		}
	}
}
