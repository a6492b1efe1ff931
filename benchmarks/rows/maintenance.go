package rows

import (
	"context"
	"errors"
	"fmt"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
)

// absentLearner never starts. Its URL is on the loopback device, and differs from call to call: etcd derives a member's ID from
// the URL and the second.
func absentLearner(n int64) *pb.MemberAddRequest {
	return &pb.MemberAddRequest{PeerURLs: []string{fmt.Sprintf("http://127.1.%d.%d:1", n/250%250, 1+n%250)}, IsLearner: true}
}

func maintenanceForms() forms {
	remove := func(s *Session, n int64) proto.Message { return &pb.MemberRemoveRequest{ID: keptOf[uint64](s, n)} }
	removeLearner := invoke(pb.Cluster_MemberRemove_FullMethodName, remove)
	alarm := func(action pb.AlarmRequest_AlarmAction) func(*Session, int64) proto.Message {
		return func(s *Session, n int64) proto.Message {
			return &pb.AlarmRequest{Action: action, MemberID: keptOf[uint64](s, n), Alarm: pb.AlarmType_NOSPACE}
		}
	}
	return forms{
		pb.Cluster_MemberList_FullMethodName: {
			{Name: "serializable", request: always(&pb.MemberListRequest{})},
			{Name: "linearizable", request: always(&pb.MemberListRequest{Linearizable: true})},
		},
		pb.Cluster_MemberAdd_FullMethodName: {{IsExclusive: true, clean: removeLearner, run: func(ctx context.Context, s *Session, n int64) error {
			var answer pb.MemberAddResponse
			err := s.ask(ctx, absentLearner(n), &answer)
			s.kept.Store(n, answer.GetMember().GetID())
			return err
		}}},
		pb.Cluster_MemberRemove_FullMethodName: {{IsExclusive: true, prepare: addLearner, request: remove}},
		pb.Cluster_MemberUpdate_FullMethodName: {{
			IsExclusive: true, prepare: addLearner, clean: removeLearner, request: func(s *Session, n int64) proto.Message {
				return &pb.MemberUpdateRequest{ID: keptOf[uint64](s, n), PeerURLs: []string{"http://127.0.0.1:2"}}
			},
		}},
		pb.Cluster_MemberPromote_FullMethodName: {{
			Name: "refused", IsExclusive: true, Refusal: "in sync with leader", prepare: addLearner, clean: removeLearner,
			request: func(s *Session, n int64) proto.Message { return &pb.MemberPromoteRequest{ID: keptOf[uint64](s, n)} },
		}},

		pb.Maintenance_Alarm_FullMethodName: {
			{Name: "list", request: always(&pb.AlarmRequest{})},
			{
				Name: "disarm", IsExclusive: true, request: alarm(pb.AlarmRequest_DEACTIVATE),
				prepare: inOrder(keepOwnID, invoke(pb.Maintenance_Alarm_FullMethodName, alarm(pb.AlarmRequest_ACTIVATE))),
			},
		},
		pb.Maintenance_Status_FullMethodName:     {{request: always(&pb.StatusRequest{})}},
		pb.Maintenance_Defragment_FullMethodName: {{request: always(&pb.DefragmentRequest{})}},
		pb.Maintenance_Hash_FullMethodName:       {{request: always(&pb.HashRequest{})}},
		pb.Maintenance_HashKV_FullMethodName:     {{request: always(&pb.HashKVRequest{})}},
		pb.Maintenance_Snapshot_FullMethodName:   {{request: always(&pb.SnapshotRequest{})}},
		pb.Maintenance_MoveLeader_FullMethodName: {{
			IsExclusive: true, NeedsLeader: true, clean: takeLeadBack,
			prepare: func(ctx context.Context, s *Session, n int64) error { return s.keepID(ctx, n, s.Others[0]) },
			request: func(s *Session, n int64) proto.Message { return &pb.MoveLeaderRequest{TargetID: keptOf[uint64](s, n)} },
		}},
		pb.Maintenance_Downgrade_FullMethodName: {{Name: "refused", Refusal: "(?i)downgrade", request: always(&pb.DowngradeRequest{Version: "3.0"})}},
	}
}

func addLearner(ctx context.Context, s *Session, n int64) error {
	answer, err := pb.NewClusterClient(s.Conn).MemberAdd(ctx, absentLearner(n))
	s.kept.Store(n, answer.GetMember().GetID())
	return err
}

func keepOwnID(ctx context.Context, s *Session, n int64) error { return s.keepID(ctx, n, s.Conn) }

// keepID keeps a member's ID for the next step of call n.
func (s *Session) keepID(ctx context.Context, n int64, member *grpc.ClientConn) error {
	answer, err := pb.NewMaintenanceClient(member).Status(ctx, &pb.StatusRequest{})
	s.kept.Store(n, answer.GetHeader().GetMemberId())
	return err
}

func takeLeadBack(ctx context.Context, s *Session, n int64) error {
	// A linearizable read returns when the other member knows that it leads.
	_, err := pb.NewKVClient(s.Others[0]).Range(ctx, &pb.RangeRequest{Key: []byte("/")})
	if err := errors.Join(err, keepOwnID(ctx, s, n)); err != nil {
		return err
	}
	if _, err := pb.NewMaintenanceClient(s.Others[0]).MoveLeader(ctx, &pb.MoveLeaderRequest{TargetID: keptOf[uint64](s, n)}); err != nil {
		return fmt.Errorf("cannot move the leader back: %w", err)
	}
	return noteRevision(ctx, s)
}
