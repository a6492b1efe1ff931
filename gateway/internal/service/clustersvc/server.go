package clustersvc

import (
	"context"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/pebbledash/pebbledash/gateway/internal/rpcerr"
	"github.com/pebbledash/pebbledash/gateway/internal/service"
	"github.com/pebbledash/pebbledash/gateway/internal/users"
	"github.com/pebbledash/pebbledash/storage/member"
)

// Store is the part of gateway.Store that this package uses.
type Store interface {
	Term() uint64
	Members() []member.Info
	LinearizableMembers(ctx context.Context) ([]member.Info, error)
	MemberAdd(ctx context.Context, peerURLs []string, learner bool) (added member.Info, members []member.Info, err error)
	MemberRemove(ctx context.Context, id uint64) ([]member.Info, error)
	MemberUpdate(ctx context.Context, id uint64, peerURLs []string) ([]member.Info, error)
	MemberPromote(ctx context.Context, id uint64) ([]member.Info, error)
}

// Server serves etcd's Cluster service. The headers of its answers have
// no revision.
type Server struct {
	*service.Base
	pb.UnsafeClusterServer
	Store Store
}

// MemberList lists the members. It is linearizable if the client asks for that.
func (s *Server) MemberList(ctx context.Context, r *pb.MemberListRequest) (*pb.MemberListResponse, error) {
	by, err := s.CheckSerializable(ctx, users.Authenticated)
	if err != nil {
		return nil, err
	}
	var members []member.Info
	if r.Linearizable {
		members, err = s.Store.LinearizableMembers(ctx)
	} else {
		members = s.Store.Members()
	}
	if err == nil {
		err = by.CheckAgain(users.Authenticated)
	}
	if err != nil {
		return nil, rpcerr.ToGRPC(err)
	}
	return &pb.MemberListResponse{Header: s.memberHeader(), Members: membersOf(members)}, nil
}

// MemberAdd adds a member to the cluster. The new member can be started afterwards.
func (s *Server) MemberAdd(ctx context.Context, r *pb.MemberAddRequest) (*pb.MemberAddResponse, error) {
	urls, err := member.ParseURLs(r.PeerURLs)
	if err != nil {
		return nil, rpctypes.ErrGRPCMemberBadURLs
	}
	if err := s.CheckAdmin(ctx); err != nil {
		return nil, err
	}
	added, members, err := s.Store.MemberAdd(ctx, urls, r.IsLearner)
	if err != nil {
		return nil, rpcerr.ToGRPC(err)
	}
	return &pb.MemberAddResponse{Header: s.memberHeader(), Member: memberOf(added), Members: membersOf(members)}, nil
}

// MemberRemove removes a member from the cluster. The removed member shuts itself down.
func (s *Server) MemberRemove(ctx context.Context, r *pb.MemberRemoveRequest) (*pb.MemberRemoveResponse, error) {
	if err := s.CheckAdmin(ctx); err != nil {
		return nil, err
	}
	members, err := s.Store.MemberRemove(ctx, r.ID)
	if err != nil {
		return nil, rpcerr.ToGRPC(err)
	}
	return &pb.MemberRemoveResponse{Header: s.memberHeader(), Members: membersOf(members)}, nil
}

// MemberUpdate changes a member's peer URLs.
func (s *Server) MemberUpdate(ctx context.Context, r *pb.MemberUpdateRequest) (*pb.MemberUpdateResponse, error) {
	if err := s.CheckAdmin(ctx); err != nil {
		return nil, err
	}
	urls, err := member.ParseURLs(r.PeerURLs)
	if err != nil {
		return nil, rpctypes.ErrGRPCMemberBadURLs
	}
	members, err := s.Store.MemberUpdate(ctx, r.ID, urls)
	if err != nil {
		return nil, rpcerr.ToGRPC(err)
	}
	return &pb.MemberUpdateResponse{Header: s.memberHeader(), Members: membersOf(members)}, nil
}

// MemberPromote makes a learner a voter. The learner must have caught up.
func (s *Server) MemberPromote(ctx context.Context, r *pb.MemberPromoteRequest) (*pb.MemberPromoteResponse, error) {
	if err := s.CheckAdmin(ctx); err != nil {
		return nil, err
	}
	members, err := s.Store.MemberPromote(ctx, r.ID)
	if err != nil {
		return nil, rpcerr.ToGRPC(err)
	}
	return &pb.MemberPromoteResponse{Header: s.memberHeader(), Members: membersOf(members)}, nil
}

func (s *Server) memberHeader() *pb.ResponseHeader {
	return &pb.ResponseHeader{ClusterId: s.ClusterID, MemberId: s.MemberID, RaftTerm: s.Store.Term()}
}

func memberOf(m member.Info) *pb.Member {
	return &pb.Member{
		ID: m.ID, Name: m.Name, PeerURLs: m.PeerURLs, ClientURLs: m.ClientURLs, IsLearner: m.IsLearner,
	}
}

func membersOf(members []member.Info) []*pb.Member {
	answer := make([]*pb.Member, len(members))
	for i, m := range members {
		answer[i] = memberOf(m)
	}
	return answer
}
