package locksvc

import (
	"bytes"
	"context"
	"errors"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/gateway/electionpb"
	"github.com/pebbledash/pebbledash/gateway/internal/call"
	"github.com/pebbledash/pebbledash/gateway/internal/memory"
	"github.com/pebbledash/pebbledash/gateway/internal/stall"
)

// ElectionServer serves etcd's Election service. Its unary calls must pass gateway/internal/call.
type ElectionServer struct {
	electionpb.UnsafeElectionServer
	Client *Client
	Claims *call.Claims
	// Memory is the memory for requests.
	Memory *memory.Budget
	// Stalls ends the observers whose clients have stopped reading.
	Stalls *stall.Monitor

	values values
}

// These errors have etcd's texts.
var (
	errNoLeaderKey = errors.New(`"leader" field must be provided`)
	errNotLeader   = errors.New("election: not leader")
	errNoLeader    = errors.New("election: no leader")
)

// Campaign waits until the caller is the leader. A call that fails while it waits withdraws the caller from the
// election.
func (s *ElectionServer) Campaign(ctx context.Context, r *electionpb.CampaignRequest) (_ *electionpb.CampaignResponse, err error) {
	c := s.Client
	ctx, end := c.untilStop(ctx)
	defer end(&err)
	if err := countName(call.ClaimOf(ctx), r.Name); err != nil {
		return nil, err
	}
	q := queueOf(r.Name)
	resp, err := s.enter(ctx, q, r)
	if err != nil {
		return nil, err
	}
	r.Value = nil // The wait may be long, and the claim counts only the copy that the transport keeps.
	if _, _, err = c.awaitTurn(ctx, q, resp.Leader.Key, resp.Leader.Rev); err == nil {
		return resp, nil
	}
	_, _ = s.resign(context.WithoutCancel(ctx), resp.Leader) // If this fails too, the key ends with its lease.
	return nil, err
}

// enter makes the caller a candidate. It returns the response for the time at which the caller leads.
func (s *ElectionServer) enter(ctx context.Context, q queue, r *electionpb.CampaignRequest) (*electionpb.CampaignResponse, error) {
	lease, err := s.Client.leaseOrNew(ctx, r.Lease)
	if err != nil {
		return nil, err
	}
	key := q.keyOf(lease)
	joined, created, err := s.Client.join(ctx, key, []*pb.RequestOp{putOp(key, r.Value, lease)}, []*pb.RequestOp{getOp(&pb.RangeRequest{Key: key})})
	if err != nil {
		return nil, err
	}
	leader := &electionpb.LeaderKey{Name: r.Name, Key: key, Rev: created, Lease: lease}
	if !joined.Succeeded && !bytes.Equal(kvsOf(joined, 0)[0].Value, r.Value) {
		if _, err := s.proclaim(ctx, leader, r.Value); err != nil {
			_, _ = s.resign(context.WithoutCancel(ctx), leader) // If this fails too, the key ends with its lease.
			return nil, err
		}
	}
	return &electionpb.CampaignResponse{Header: joined.Header, Leader: leader}, nil
}

// Proclaim changes the leader's value.
func (s *ElectionServer) Proclaim(ctx context.Context, r *electionpb.ProclaimRequest) (_ *electionpb.ProclaimResponse, err error) {
	ctx, end := s.Client.untilStop(ctx)
	defer end(&err)
	if r.Leader == nil {
		return nil, errNoLeaderKey
	}
	// As in etcd, a leader key without a lease gets a new one.
	if r.Leader.Lease, err = s.Client.leaseOrNew(ctx, r.Leader.Lease); err != nil {
		return nil, err
	}
	header, err := s.proclaim(ctx, r.Leader, r.Value)
	if err != nil {
		return nil, err
	}
	return &electionpb.ProclaimResponse{Header: header}, nil
}

func (s *ElectionServer) proclaim(ctx context.Context, leader *electionpb.LeaderKey, value []byte) (*pb.ResponseHeader, error) {
	resp, err := s.Client.kv.Txn(ctx, &pb.TxnRequest{
		Compare: createdAt(leader.Key, leader.Rev), Success: []*pb.RequestOp{putOp(leader.Key, value, leader.Lease)},
	})
	if err == nil && !resp.Succeeded {
		err = errNotLeader
	}
	return resp.GetHeader(), err
}

// Resign gives up the leadership.
func (s *ElectionServer) Resign(ctx context.Context, r *electionpb.ResignRequest) (_ *electionpb.ResignResponse, err error) {
	ctx, end := s.Client.untilStop(ctx)
	defer end(&err)
	if r.Leader == nil {
		return nil, errNoLeaderKey
	}
	header, err := s.resign(ctx, r.Leader)
	if err != nil {
		return nil, err
	}
	return &electionpb.ResignResponse{Header: header}, nil
}

func (s *ElectionServer) resign(ctx context.Context, leader *electionpb.LeaderKey) (*pb.ResponseHeader, error) {
	remove := &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{Key: leader.Key}}
	resp, err := s.Client.kv.Txn(ctx, &pb.TxnRequest{Compare: createdAt(leader.Key, leader.Rev), Success: []*pb.RequestOp{{Request: remove}}})
	return resp.GetHeader(), err
}

// Leader returns the current leader.
func (s *ElectionServer) Leader(ctx context.Context, r *electionpb.LeaderRequest) (_ *electionpb.LeaderResponse, err error) {
	ctx, end := s.Client.untilStop(ctx)
	defer end(&err)
	resp, err := s.readLeader(ctx, queueOf(r.Name))
	if err == nil && resp.Kv == nil {
		return nil, errNoLeader
	}
	return resp, err
}

// readLeader returns the head of q. Kv is nil if q is empty. The claim of ctx then counts the answer.
func (s *ElectionServer) readLeader(ctx context.Context, q queue) (*electionpb.LeaderResponse, error) {
	list, err := s.Client.kv.Range(ctx, q.oldest())
	if err != nil {
		return nil, err
	}
	resp := &electionpb.LeaderResponse{Header: list.Header}
	if len(list.Kvs) > 0 {
		resp.Kv = list.Kvs[0]
	}
	call.ClaimOf(ctx).Force(proto.Size(resp)) // The read has waited for this memory, and has just given it back.
	return resp, nil
}
