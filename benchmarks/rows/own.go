package rows

import (
	"context"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/gateway/backuppb"
	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/gateway/memberpb"
	"github.com/pebbledash/pebbledash/gateway/migrationpb"
	"github.com/pebbledash/pebbledash/gateway/searchpb"
)

func ownForms() forms {
	// These methods need a migration, a mirror or a damaged member. The benchmark mirror-copy measures a mirror.
	refused := func(request proto.Message) []Row {
		return []Row{{Name: "refused", Refusal: "FailedPrecondition|InvalidArgument|NotFound|no mirror", request: always(request)}}
	}
	secret := []*historypb.KeyRange{{Key: []byte("/registry/secrets/default/leaked")}}
	return forms{
		backuppb.Backup_Create_FullMethodName: {{Grows: true, sendsSeveral: true, run: createBackup}},
		backuppb.Backup_Changes_FullMethodName: {{
			Name: "100 puts", prepare: inOrder(keepMark, putOwnKeys(100, 0)), clean: invoke(pb.KV_DeleteRange_FullMethodName, deleteOwnKeys(false)),
			request: func(s *Session, n int64) proto.Message {
				return &backuppb.ChangesRequest{After: keptOf[*backuppb.Mark](s, n), AllowGap: true}
			},
		}},
		historypb.History_Versions_FullMethodName: {
			{Name: "a pod", request: versionsOf(podKey(0), nil)},
			{Name: "1 MB", request: versionsOf(thingKey(0), nil)},
			{Name: "a namespace's pods", request: versionsOf([]byte(pods+"ns-0003/"), endOf(pods+"ns-0003/"))},
			{Name: "all events", Grows: true, request: versionsOf([]byte(events), endOf(events))},
		},
		historypb.ControlPlanes_List_FullMethodName: {{request: always(&historypb.ListControlPlanesRequest{})}},
		historypb.Purge_Start_FullMethodName: {{
			Grows: true, IsExclusive: true, Compacts: true, request: always(&historypb.StartPurgeRequest{Ranges: secret}),
		}},
		historypb.Purge_Progress_FullMethodName: {{request: always(&historypb.PurgeProgressRequest{Ranges: secret})}},
		historypb.Quotas_List_FullMethodName:    {{request: always(&historypb.ListQuotasRequest{})}},
		historypb.Quotas_Set_FullMethodName: {{request: func(_ *Session, n int64) proto.Message {
			return &historypb.SetQuotaRequest{Prefix: "/registry", QuotaBytes: 1<<36 + n}
		}}},
		searchpb.Search_Find_FullMethodName: {
			{Name: "a text", Grows: true, request: always(&searchpb.FindRequest{Query: "item-777", Limit: 100})},
			{Name: "a name", Grows: true, request: always(&searchpb.FindRequest{Query: "kind:pods name:pod-000007", Limit: 100})},
		},
		memberpb.Checkup_Status_FullMethodName: {{request: always(&memberpb.StatusRequest{})}},
		memberpb.Repairs_Permit_FullMethodName: refused(&memberpb.PermitRequest{Member: "nobody", DryRun: true}),

		migrationpb.Migration_Status_FullMethodName:       {{request: always(&migrationpb.StatusRequest{})}},
		migrationpb.Migration_Purges_FullMethodName:       {{request: always(&migrationpb.PurgesRequest{})}},
		migrationpb.Migration_Raise_FullMethodName:        {{request: always(&migrationpb.RaiseRequest{Above: 1})}},
		migrationpb.Migration_Begin_FullMethodName:        refused(&migrationpb.BeginRequest{Source: &migrationpb.Source{ClusterId: 1}}),
		migrationpb.Migration_Mirror_FullMethodName:       refused(&migrationpb.MirrorRequest{ClusterId: 1}),
		migrationpb.Migration_ReplaceUsers_FullMethodName: refused(&migrationpb.ReplaceUsersRequest{ClusterId: 1}),
		migrationpb.Migration_Finish_FullMethodName:       refused(&migrationpb.FinishRequest{ClusterId: 1}),
		migrationpb.Migration_Abort_FullMethodName:        refused(&migrationpb.AbortRequest{}),
		migrationpb.Migration_Sight_FullMethodName:        refused(&migrationpb.SightRequest{ClusterId: 1}),
		migrationpb.Migration_FollowPurge_FullMethodName:  refused(&migrationpb.FollowPurgeRequest{ClusterId: 1}),
		migrationpb.Standby_Status_FullMethodName:         refused(&migrationpb.StandbyStatusRequest{}),
		migrationpb.Standby_Compare_FullMethodName:        refused(&migrationpb.CompareRequest{}),
		migrationpb.Standby_Promote_FullMethodName:        refused(&migrationpb.PromoteRequest{DryRun: true}),
		migrationpb.Standby_Reset_FullMethodName:          refused(&migrationpb.ResetRequest{DryRun: true}),
	}
}

func versionsOf(key, end []byte) func(*Session, int64) proto.Message {
	return func(s *Session, _ int64) proto.Message {
		from := &historypb.Moment{At: &historypb.Moment_Revision{Revision: s.Store.Revision}}
		return &historypb.VersionsRequest{Key: key, RangeEnd: end, From: from}
	}
}

// createBackup asks for all files of a backup.
func createBackup(ctx context.Context, s *Session, _ int64) error {
	stream, err := s.newStream(ctx)
	for err == nil {
		var answer backuppb.CreateResponse
		if err = stream.RecvMsg(&answer); err != nil || answer.GetFiles() == nil {
			continue
		}
		request := &backuppb.CreateRequest{}
		for i := range answer.GetFiles().Files {
			request.Wanted = append(request.Wanted, uint32(i))
		}
		err = ignoreEOF(stream.SendMsg(request))
	}
	return ignoreEOF(err)
}

// keepMark keeps the mark of the current revision.
func keepMark(ctx context.Context, s *Session, n int64) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := backuppb.NewBackupClient(s.Conn).Create(ctx)
	if err != nil {
		return err
	}
	answer, err := stream.Recv()
	s.kept.Store(n, answer.GetHead().GetMark())
	return err
}
