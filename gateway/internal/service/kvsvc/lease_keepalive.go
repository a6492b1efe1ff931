package kvsvc

import (
	"context"
	"errors"
	"io"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/pebbledash/pebbledash/gateway/internal/rpcerr"
	"github.com/pebbledash/pebbledash/gateway/internal/users"
)

// maxBatchRenewals limits the renewals that share a round trip. A stream reads one such batch ahead.
const maxBatchRenewals = 1024

type keepAliveStream = grpc.BidiStreamingServer[pb.LeaseKeepAliveRequest, pb.LeaseKeepAliveResponse]

// LeaseKeepAlive renews leases in the order of the requests, until the stream ends. A quorum must confirm each renewal,
// so the requests that arrive during one round trip share the next one.
func (s *LeaseServer) LeaseKeepAlive(stream keepAliveStream) error {
	return s.ServeUntilStop(stream.Context(), pb.Lease_LeaseKeepAlive_FullMethodName, func() error { return s.keepAlive(stream) })
}

func (s *LeaseServer) keepAlive(stream keepAliveStream) error {
	ctx, cancel := context.WithCancel(stream.Context())
	defer cancel()
	queue := make(chan []int64, 1)
	var receiveErr error // set before the queue is closed
	go func() {
		defer close(queue)
		defer func() {
			if p := recover(); p != nil {
				receiveErr = s.PanicError(pb.Lease_LeaseKeepAlive_FullMethodName, p)
			}
		}()
		receiveErr = s.receiveRenewals(ctx, stream, queue)
	}()
	for ids := range queue {
		if err := s.renew(stream, ids); err != nil {
			return err
		}
	}
	return receiveErr
}

// receiveRenewals queues the IDs of the requested leases, until the stream ends. It must be the only sender on the queue.
func (s *LeaseServer) receiveRenewals(ctx context.Context, stream keepAliveStream, queue chan []int64) error {
	for {
		r, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			s.StreamFailed(ctx, err, s.receiveFailures)
			return err
		}
		// Take back the batch that is still waiting, to extend it.
		var ids []int64
		select {
		case ids = <-queue:
		default:
		}
		if len(ids) == maxBatchRenewals {
			queue <- ids
			ids = nil
		}
		select {
		case queue <- append(ids, r.ID):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// renew renews the leases, and sends the answers. It stops at the first lease that the caller must not renew.
func (s *LeaseServer) renew(stream keepAliveStream, ids []int64) (refusal error) {
	for i, id := range ids {
		if _, err := s.Users.CheckLocal(stream.Context(), func(by users.Caller) error { return s.Users.CheckRenewal(by, id) }); err != nil {
			refusal = rpcerr.ToGRPC(err)
			ids = ids[:i]
			break
		}
	}
	for len(ids) > 0 {
		// Build the header before renewing, because the client assumes that the lease was alive at the header's
		// revision. A header built later could carry a revision at which the lease was already revoked.
		header := s.Header(0)
		ttls, err := s.store.LeaseRenewBatch(stream.Context(), ids)
		if err != nil {
			return rpcerr.ToGRPC(err)
		}
		for i, ttl := range ttls {
			if err := stream.Send(&pb.LeaseKeepAliveResponse{Header: header, ID: ids[i], TTL: ttl}); err != nil {
				s.StreamFailed(stream.Context(), err, s.sendFailures)
				return err
			}
		}
		ids = ids[len(ttls):]
	}
	return refusal
}
