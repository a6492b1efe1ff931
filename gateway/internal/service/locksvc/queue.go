package locksvc

import (
	"context"
	"errors"
	"fmt"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/pebbledash/pebbledash/gateway/internal/call"
)

// A queue is the range of keys of one lock or election.
type queue struct{ prefix, end []byte }

func queueOf(name []byte) queue {
	return queue{prefix: slices.Concat(name, []byte{'/'}), end: slices.Concat(name, []byte{'/' + 1})}
}

const (
	// maxUncountedBytes is the size of a name or a message up to which it needs no claim while its call waits.
	maxUncountedBytes = 4 << 10
	// nameCopies is how often a waiting call holds its name: in the request, in the bounds of the queue, and in keys.
	nameCopies = 6
)

// countName counts the memory that a long name takes while its call waits. It fails if there is no room.
func countName(claim *call.Claim, name []byte) error {
	if len(name) > maxUncountedBytes && !claim.CountRequest(nil, nameCopies*len(name)) {
		return rpctypes.ErrGRPCRequestTooManyRequests
	}
	return nil
}

// keyOf returns the key with which the owner of a lease waits.
func (q queue) keyOf(lease int64) []byte { return fmt.Appendf(nil, "%s%x", q.prefix, lease) }

// oldest returns a request for the head of the queue.
func (q queue) oldest() *pb.RangeRequest {
	return &pb.RangeRequest{Key: q.prefix, RangeEnd: q.end, Limit: 1, SortTarget: pb.RangeRequest_CREATE, SortOrder: pb.RangeRequest_ASCEND}
}

// newest returns a request for the last keys up to a revision of creation, without their values. 0 means all revisions.
func (q queue) newest(limit, maxRevision int64) *pb.RangeRequest {
	r := q.oldest()
	r.SortOrder = pb.RangeRequest_DESCEND
	r.Limit = limit
	r.MaxCreateRevision = maxRevision
	r.KeysOnly = true
	return r
}

func getOp(r *pb.RangeRequest) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: r}}
}

func putOp(key, value []byte, lease int64) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: key, Value: value, Lease: lease}}}
}

// createdAt returns the condition that key was created at a revision. 0 means that it does not exist.
func createdAt(key []byte, revision int64) []*pb.Compare {
	return []*pb.Compare{{Key: key, Target: pb.Compare_CREATE, TargetUnion: &pb.Compare_CreateRevision{CreateRevision: revision}}}
}

// kvsOf returns the result of a transaction's range.
func kvsOf(resp *pb.TxnResponse, op int) []*mvccpb.KeyValue {
	return resp.Responses[op].GetResponseRange().GetKvs()
}

// maxJoinTries bounds the attempts to join a queue.
const maxJoinTries = 3

// join runs ifNew unless key exists, and otherwise ifOld, which must begin with a read of key. It also returns the
// revision at which key was created. It tries again after a leader change, because joining twice is harmless.
//
// NB: a cancelled join may leave its key behind, as in etcd. We deliberately do not delete the key, because the client may
// already be using it in a new attempt.
func (c *Client) join(ctx context.Context, key []byte, ifNew, ifOld []*pb.RequestOp) (resp *pb.TxnResponse, created int64, err error) {
	for range maxJoinTries {
		resp, err = c.kv.Txn(ctx, &pb.TxnRequest{Compare: createdAt(key, 0), Success: ifNew, Failure: ifOld})
		if e := rpctypes.Error(err); !errors.Is(e, rpctypes.ErrTimeoutDueToLeaderFail) && !errors.Is(e, rpctypes.ErrLeaderChanged) {
			break
		}
	}
	switch {
	case err != nil:
		return nil, 0, err
	case resp.Succeeded:
		return resp, resp.Header.Revision, nil
	}
	return resp, kvsOf(resp, 0)[0].CreateRevision, nil
}

// awaitDeletion waits until key is deleted, or may have been. REQUIRES: key exists at the given revision.
func (c *Client) awaitDeletion(ctx context.Context, key []byte, revision int64) error {
	r := &pb.WatchCreateRequest{Key: key, StartRevision: revision + 1, Filters: []pb.WatchCreateRequest_FilterType{pb.WatchCreateRequest_NOPUT}}
	err := c.watch(ctx, r, func(*pb.ResponseHeader, *mvccpb.Event) error { return errWatchDone })
	if errors.Is(err, rpctypes.ErrCompacted) {
		return nil // A watch that is made anew after a long wait begins in the past. The next read shows what it has missed.
	}
	return err
}

// awaitTurn waits until q has no key from before the given revision. It returns the header of the read that has shown
// this, and reports whether key existed then.
func (c *Client) awaitTurn(ctx context.Context, q queue, key []byte, created int64) (_ *pb.ResponseHeader, exists bool, _ error) {
	for {
		resp, err := c.kv.Txn(ctx, &pb.TxnRequest{Success: []*pb.RequestOp{
			getOp(q.newest(1, created-1)), getOp(&pb.RangeRequest{Key: key, KeysOnly: true}),
		}})
		if err != nil {
			return nil, false, err
		}
		ahead := kvsOf(resp, 0)
		if len(ahead) == 0 {
			return resp.Header, len(kvsOf(resp, 1)) > 0, nil
		}
		if err := c.awaitDeletion(ctx, ahead[0].Key, resp.Header.Revision); err != nil {
			return nil, false, err
		}
	}
}
