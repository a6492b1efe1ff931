package rows

import (
	"context"
	"fmt"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/gateway/electionpb"
	"github.com/pebbledash/pebbledash/gateway/lockpb"
)

func grantRequest(_ *Session, n int64) proto.Message {
	return &pb.LeaseGrantRequest{ID: firstCallLease + n, TTL: leaseSeconds}
}

func revokeRequest(_ *Session, n int64) proto.Message {
	return &pb.LeaseRevokeRequest{ID: firstCallLease + n}
}

var (
	grantLease  = invoke(pb.Lease_LeaseGrant_FullMethodName, grantRequest)
	revokeLease = invoke(pb.Lease_LeaseRevoke_FullMethodName, revokeRequest)
)

func leaseForms() forms {
	return forms{
		pb.Lease_LeaseGrant_FullMethodName: {{request: grantRequest, clean: revokeLease}},
		pb.Lease_LeaseRevoke_FullMethodName: {
			{Name: "no keys", prepare: grantLease, request: revokeRequest},
			{Name: "100 keys", prepare: inOrder(grantLease, putOwnKeys(100, firstCallLease)), request: revokeRequest},
		},
		pb.Lease_LeaseKeepAlive_FullMethodName: {
			{Name: "once", request: always(&pb.LeaseKeepAliveRequest{ID: bareLease})},
			{Name: "100 on one stream", Waits: true, sendsSeveral: true, run: keepAlive},
		},
		pb.Lease_LeaseTimeToLive_FullMethodName: {
			{Name: "without keys", request: always(&pb.LeaseTimeToLiveRequest{ID: eventsLease})},
			{Name: "with all events' keys", request: always(&pb.LeaseTimeToLiveRequest{ID: eventsLease, Keys: true})},
		},
		pb.Lease_LeaseLeases_FullMethodName: {{request: always(&pb.LeaseLeasesRequest{})}},
	}
}

func keepAlive(ctx context.Context, s *Session, _ int64) error {
	stream, err := s.newStream(ctx)
	if err != nil {
		return err
	}
	for range 100 {
		if err := ignoreEOF(stream.SendMsg(&pb.LeaseKeepAliveRequest{ID: bareLease})); err != nil {
			return err
		}
		if err := receiverOf(stream)(nil); err != nil {
			return err
		}
	}
	s.hold(ctx)
	return nil
}

func lockForms() forms {
	ownLock := func(_ *Session, n int64) proto.Message {
		return &lockpb.LockRequest{Name: fmt.Append(nil, "/locks/", n), Lease: firstCallLease + n}
	}
	ownCampaign := func(_ *Session, n int64) proto.Message {
		return &electionpb.CampaignRequest{Name: fmt.Append(nil, "/elections/", n), Lease: firstCallLease + n, Value: []byte("leader")}
	}
	lead := inOrder(grantLease, func(ctx context.Context, s *Session, n int64) error {
		var answer electionpb.CampaignResponse
		err := s.Conn.Invoke(ctx, electionpb.Election_Campaign_FullMethodName, ownCampaign(s, n), &answer)
		s.kept.Store(n, answer.Leader)
		return err
	})
	held := &electionpb.LeaderRequest{Name: []byte(heldElection)}
	return forms{
		lockpb.Lock_Lock_FullMethodName: {
			{Name: "free", prepare: grantLease, request: ownLock, clean: revokeLease},
			{Name: "and Unlock by 16 clients in turn", Clients: 16, Waits: true, prepare: grantLease, run: lockInTurn, clean: revokeLease},
		},
		lockpb.Lock_Unlock_FullMethodName: {{
			prepare: inOrder(grantLease, invoke(lockpb.Lock_Lock_FullMethodName, ownLock)), clean: revokeLease,
			request: func(_ *Session, n int64) proto.Message {
				return &lockpb.UnlockRequest{Key: fmt.Appendf(nil, "/locks/%d/%x", n, firstCallLease+n)}
			},
		}},
		electionpb.Election_Campaign_FullMethodName: {{prepare: grantLease, request: ownCampaign, clean: revokeLease}},
		electionpb.Election_Proclaim_FullMethodName: {{prepare: lead, clean: revokeLease, request: func(s *Session, n int64) proto.Message {
			return &electionpb.ProclaimRequest{Leader: keptOf[*electionpb.LeaderKey](s, n), Value: randomValue(n, 100)}
		}}},
		electionpb.Election_Resign_FullMethodName: {{prepare: lead, clean: revokeLease, request: func(s *Session, n int64) proto.Message {
			return &electionpb.ResignRequest{Leader: keptOf[*electionpb.LeaderKey](s, n)}
		}}},
		electionpb.Election_Leader_FullMethodName:  {{request: always(held)}},
		electionpb.Election_Observe_FullMethodName: {{Waits: true, run: firstAnswer(held)}},
	}
}

func lockInTurn(ctx context.Context, s *Session, n int64) error {
	var answer lockpb.LockResponse
	if err := s.ask(ctx, &lockpb.LockRequest{Name: []byte("/locks/shared"), Lease: firstCallLease + n}, &answer); err != nil {
		return err
	}
	s.hold(ctx)
	return s.invoke(ctx, lockpb.Lock_Unlock_FullMethodName, &lockpb.UnlockRequest{Key: answer.Key})
}
