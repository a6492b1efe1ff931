package locksvc

import (
	"context"
	"errors"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"google.golang.org/grpc"

	"github.com/pebbledash/pebbledash/gateway/electionpb"
)

// ElectionServer serves etcd's Election service, using the concurrency package of etcd's client library.
type ElectionServer struct {
	electionpb.UnsafeElectionServer
	Clients Clients
}

var errNoLeaderKey = errors.New(`"leader" field must be provided`)

// observerLease is a placeholder lease ID for a session that only observes an election.
const observerLease = -1

// Campaign waits until the caller is the leader. Cancelling the call during this wait withdraws the caller from the
// election.
func (s *ElectionServer) Campaign(ctx context.Context, r *electionpb.CampaignRequest) (*electionpb.CampaignResponse, error) {
	return asCaller(ctx, s.Clients, func(ctx context.Context, client *clientv3.Client) (*electionpb.CampaignResponse, error) {
		session, err := orphanSession(ctx, client, r.Lease)
		if err != nil {
			return nil, err
		}
		e := concurrency.NewElection(session, string(r.Name))
		if err := e.Campaign(ctx, string(r.Value)); err != nil {
			return nil, err
		}
		return &electionpb.CampaignResponse{
			Header: e.Header(),
			Leader: &electionpb.LeaderKey{Name: r.Name, Key: []byte(e.Key()), Rev: e.Rev(), Lease: int64(session.Lease())},
		}, nil
	})
}

// Proclaim changes the leader's value.
func (s *ElectionServer) Proclaim(ctx context.Context, r *electionpb.ProclaimRequest) (*electionpb.ProclaimResponse, error) {
	return asCaller(ctx, s.Clients, func(ctx context.Context, client *clientv3.Client) (*electionpb.ProclaimResponse, error) {
		e, err := resume(ctx, client, r.Leader)
		if err != nil {
			return nil, err
		}
		if err := e.Proclaim(ctx, string(r.Value)); err != nil {
			return nil, err
		}
		return &electionpb.ProclaimResponse{Header: e.Header()}, nil
	})
}

// Resign gives up the leadership.
func (s *ElectionServer) Resign(ctx context.Context, r *electionpb.ResignRequest) (*electionpb.ResignResponse, error) {
	return asCaller(ctx, s.Clients, func(ctx context.Context, client *clientv3.Client) (*electionpb.ResignResponse, error) {
		e, err := resume(ctx, client, r.Leader)
		if err != nil {
			return nil, err
		}
		if err := e.Resign(ctx); err != nil {
			return nil, err
		}
		return &electionpb.ResignResponse{Header: e.Header()}, nil
	})
}

// Leader returns the current leader.
func (s *ElectionServer) Leader(ctx context.Context, r *electionpb.LeaderRequest) (*electionpb.LeaderResponse, error) {
	return asCaller(ctx, s.Clients, func(ctx context.Context, client *clientv3.Client) (*electionpb.LeaderResponse, error) {
		session, err := orphanSession(ctx, client, observerLease)
		if err != nil {
			return nil, err
		}
		resp, err := concurrency.NewElection(session, string(r.Name)).Leader(ctx)
		if err != nil {
			return nil, err
		}
		return &electionpb.LeaderResponse{Header: resp.Header, Kv: resp.Kvs[0]}, nil
	})
}

// Observe streams each new leader and value until the call ends.
func (s *ElectionServer) Observe(r *electionpb.LeaderRequest, stream grpc.ServerStreamingServer[electionpb.LeaderResponse]) error {
	client, ctx, end, err := s.Clients.callAs(stream.Context())
	if err != nil {
		return err
	}
	defer end()
	session, err := orphanSession(ctx, client, observerLease)
	if err != nil {
		return callError(ctx, err)
	}
	// The channel from Observe is closed when ctx or the underlying watch ends.
	for resp := range concurrency.NewElection(session, string(r.Name)).Observe(ctx) {
		if err := stream.Send(&electionpb.LeaderResponse{Header: resp.Header, Kv: resp.Kvs[0]}); err != nil {
			return err
		}
	}
	return callError(ctx, ctx.Err())
}

// resume reconstructs an election from the key of its leader.
func resume(ctx context.Context, client *clientv3.Client, key *electionpb.LeaderKey) (*concurrency.Election, error) {
	if key == nil {
		return nil, errNoLeaderKey
	}
	session, err := orphanSession(ctx, client, key.Lease)
	if err != nil {
		return nil, err
	}
	return concurrency.ResumeElection(session, string(key.Name), string(key.Key), key.Rev), nil
}
