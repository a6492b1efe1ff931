package kvsvc

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/pebbledash/pebbledash/gateway/internal/request"
	"github.com/pebbledash/pebbledash/gateway/internal/rpcerr"
	"github.com/pebbledash/pebbledash/gateway/internal/service"
	"github.com/pebbledash/pebbledash/gateway/internal/users"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/lease"
	"github.com/pebbledash/pebbledash/storage/member"
)

// maxLeaseIDTries limits how many random IDs LeaseGrant tries. There are 2^63 IDs, so even one collision is unlikely.
const maxLeaseIDTries = 4

// LeaseServer serves etcd's Lease service.
type LeaseServer struct {
	*service.Base
	pb.UnsafeLeaseServer
	store  Store
	writer *writer
	// receiveFailures and sendFailures count the failures of keep-alive streams.
	receiveFailures, sendFailures prometheus.Counter
	// numListed is the number of leases in the last answer to LeaseLeases.
	numListed atomic.Int64
}

// NewLeaseServer returns a LeaseServer that shares the store and the quotas of kv.
func NewLeaseServer(kv *Server, receiveFailures, sendFailures prometheus.Counter) *LeaseServer {
	return &LeaseServer{Base: kv.Base, store: kv.store, writer: kv.writer, receiveFailures: receiveFailures, sendFailures: sendFailures}
}

// LeaseGrant creates a lease. If the request specifies no lease ID, the ID is chosen at random.
func (s *LeaseServer) LeaseGrant(ctx context.Context, r *pb.LeaseGrantRequest) (*pb.LeaseGrantResponse, error) {
	by, err := s.Users.CheckLocal(ctx, users.Authenticated)
	if err != nil {
		return nil, rpcerr.ToGRPC(err)
	}
	if err := request.CheckLeaseGrant(r); err != nil {
		return nil, err
	}
	// s.grant may retry, so limit its total time.
	bounded, cancel := context.WithTimeout(ctx, s.writer.cfg.RequestTimeout)
	defer cancel()
	resp, err := s.grant(bounded, by, r)
	return resp, rpcerr.TranslateTimeout(ctx, err)
}

// grant creates a lease. If the client specified no ID, grant picks a random ID, and retries if that ID is taken or
// the leader changes. The retries stop when ctx ends.
func (s *LeaseServer) grant(ctx context.Context, by users.Caller, r *pb.LeaseGrantRequest) (*pb.LeaseGrantResponse, error) {
	id := r.ID
	maybeGranted := false
	for try := 1; ; try++ {
		if r.ID == 0 && !maybeGranted {
			id = rand.Int64() // As in etcd, generated IDs are never negative.
		}
		res, err := s.writer.doAs(ctx, by, &evaluate.LeaseGrant{ID: id, TTL: r.TTL}, func(_ context.Context, by users.Caller) error {
			return users.Authenticated(by)
		})
		switch {
		case err == nil:
			return &pb.LeaseGrantResponse{Header: s.Header(res.Revision), ID: id, TTL: res.TTL}, nil
		case r.ID != 0:
			return nil, err
		case err == rpctypes.ErrGRPCLeaseExist && maybeGranted: //nolint:errorlint // doAs returns the sentinel.
			// An earlier attempt did create the lease. The ID is random, so the lease is not another client's.
			info, err := s.store.LeaseTimeToLive(ctx, id, false)
			if err != nil {
				return nil, rpcerr.ToGRPC(err)
			}
			return &pb.LeaseGrantResponse{Header: s.Header(0), ID: id, TTL: info.GrantedTTL}, nil
		case err == rpctypes.ErrGRPCLeaseExist && try < maxLeaseIDTries: //nolint:errorlint // As above.
		case err == rpcerr.ErrOutcomeLost, err == rpctypes.ErrGRPCLeaderChanged: //nolint:errorlint // As above.
			if err := ctx.Err(); err != nil {
				return nil, err
			}
			maybeGranted = true
		default:
			return nil, err
		}
	}
}

// LeaseRevoke ends a lease and deletes its keys, all at one revision.
func (s *LeaseServer) LeaseRevoke(ctx context.Context, r *pb.LeaseRevokeRequest) (*pb.LeaseRevokeResponse, error) {
	by, err := s.Users.Identify(ctx)
	if err != nil {
		return nil, rpcerr.ToGRPC(err)
	}
	res, err := s.writer.doAs(ctx, by, &evaluate.LeaseRevoke{ID: r.ID}, func(ctx context.Context, by users.Caller) error {
		if err := users.Authenticated(by); err != nil {
			return err
		}
		return s.Users.CheckLease(ctx, by, r.ID)
	})
	if err != nil {
		return nil, err
	}
	return &pb.LeaseRevokeResponse{Header: s.Header(res.Revision)}, nil
}

// LeaseTimeToLive returns the remaining time of a lease, or -1 if the lease does not exist.
func (s *LeaseServer) LeaseTimeToLive(ctx context.Context, r *pb.LeaseTimeToLiveRequest) (*pb.LeaseTimeToLiveResponse, error) {
	by, err := s.CheckSerializable(ctx, users.Authenticated)
	if err != nil {
		return nil, err
	}
	info, err := s.store.LeaseTimeToLive(ctx, r.ID, r.Keys)
	if errors.Is(err, lease.ErrNotFound) {
		info = member.LeaseInfo{TTL: -1}
		err = nil
	}
	if err == nil {
		err = by.CheckAgain(func(by users.Caller) error { return cmp.Or(users.Authenticated(by), by.CheckLeaseKeys(info.Keys)) })
	}
	if err != nil {
		return nil, rpcerr.ToGRPC(err)
	}
	return &pb.LeaseTimeToLiveResponse{
		Header:     s.Header(0),
		ID:         r.ID,
		TTL:        info.TTL,
		GrantedTTL: info.GrantedTTL,
		Keys:       info.Keys,
	}, nil
}

// LeaseLeases lists the leases.
func (s *LeaseServer) LeaseLeases(ctx context.Context, _ *pb.LeaseLeasesRequest) (*pb.LeaseLeasesResponse, error) {
	by, err := s.CheckSerializable(ctx, users.Authenticated)
	if err != nil {
		return nil, err
	}
	ids, err := s.claimLeases(ctx)
	if err == nil {
		err = by.CheckAgain(func(by users.Caller) error { return cmp.Or(users.Authenticated(by), s.Users.CheckLeaseList(by, ids)) })
	}
	if err != nil {
		return nil, rpcerr.ToGRPC(err)
	}
	statuses := make([]pb.LeaseStatus, len(ids))
	leases := make([]*pb.LeaseStatus, len(ids))
	for i, id := range ids {
		statuses[i].ID = id
		leases[i] = &statuses[i]
	}
	return &pb.LeaseLeasesResponse{Header: s.Header(0), Leases: leases}, nil
}

// leaseBytes is the memory of one lease in each copy of a list.
const leaseBytes = 48

// claimLeases returns the IDs of all leases, and claims the memory of their list. It first claims as much as the last list has
// needed, so that a crowd waits before it copies and sorts the IDs.
func (s *LeaseServer) claimLeases(ctx context.Context) ([]int64, error) {
	claim := evaluate.MemoryOf(ctx)
	if err := claim.Expect(int(s.numListed.Load()) * leaseBytes); err != nil {
		return nil, err
	}
	ids, err := s.store.Leases(ctx)
	if err != nil {
		return nil, err
	}
	s.numListed.Store(int64(len(ids)))
	return ids, claim.Need(len(ids) * leaseBytes)
}
