package crash_test

import (
	"context"
	"errors"
	"net/url"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/e2e/keystate"
	"github.com/pebbledash/pebbledash/pkg/testing/etcdclient"
)

const (
	// requestTimeout bounds every wait for the server. Exceeding it is a violation.
	requestTimeout = 30 * time.Second

	// maxMessageBytes is larger than the whole store.
	maxMessageBytes = 64 << 20
)

// dialOptions make a client reconnect at once, without gRPC's backoff of seconds.
func dialOptions() []grpc.DialOption {
	return []grpc.DialOption{
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(maxMessageBytes)),
		etcdclient.QuickReconnect(),
	}
}

// dial opens a plain gRPC connection, so that no client library retries a request.
func dial(endpoint string, more ...grpc.DialOption) (*grpc.ClientConn, error) {
	u, err := url.Parse(endpoint)
	if err != nil {
		return nil, err
	}
	return grpc.NewClient("passthrough:///"+u.Host, append(dialOptions(), more...)...)
}

// waitForReady makes requests wait for a connection. Once sent, a request still fails if the connection breaks.
func waitForReady() grpc.DialOption { return grpc.WithDefaultCallOptions(grpc.WaitForReady(true)) }

// client talks to one run of the server, and records the responses.
type client struct {
	ledger *ledger
	conn   *grpc.ClientConn

	kv          pb.KVClient
	lease       pb.LeaseClient
	maintenance pb.MaintenanceClient
}

func newClient(l *ledger, conn *grpc.ClientConn) *client {
	return &client{l, conn, pb.NewKVClient(conn), pb.NewLeaseClient(conn), pb.NewMaintenanceClient(conn)}
}

// write sends an op. After an error its outcome is unknown.
func (c *client) write(ctx context.Context, o *op) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	c.ledger.begin(o)
	header, err := c.send(ctx, o)
	if err != nil {
		return err
	}
	o.rev = header.Revision
	c.ledger.checkHeader(header)
	c.ledger.done(o)
	return nil
}

// send sends o with the RPC that real clients would use, and sets o.outcome, o.prevItems and o.found from the response.
func (c *client) send(ctx context.Context, o *op) (*pb.ResponseHeader, error) {
	switch {
	case o.revoke != 0:
		r, err := c.lease.LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: o.revoke})
		if err != nil {
			return nil, err
		}
		o.outcome = applied
		return r.Header, nil
	case o.guard != nil || len(o.steps) > 1:
		return c.sendTxn(ctx, o)
	case o.steps[0].remove:
		r, err := c.kv.DeleteRange(ctx, o.steps[0].deleteRequest())
		if err != nil {
			return nil, err
		}
		o.outcome = applied
		return r.Header, o.recordDelete(r)
	default:
		r, err := c.kv.Put(ctx, o.steps[0].putRequest())
		if err != nil {
			return nil, err
		}
		o.outcome = applied
		o.recordPut(r)
		return r.Header, nil
	}
}

func (c *client) sendTxn(ctx context.Context, o *op) (*pb.ResponseHeader, error) {
	r, err := c.kv.Txn(ctx, o.txnRequest())
	if err != nil {
		return nil, err
	}
	if !r.Succeeded {
		o.outcome = refused
		if o.guard == nil || len(r.Responses) != 1 || r.Responses[0].GetResponseRange() == nil {
			return nil, errResponseMismatch
		}
		o.found = itemsOf(r.Responses[0].GetResponseRange().Kvs)
		return r.Header, nil
	}
	o.outcome = applied
	if len(r.Responses) != len(o.steps) {
		return nil, errResponseMismatch
	}
	for i, s := range o.steps {
		put, del := r.Responses[i].GetResponsePut(), r.Responses[i].GetResponseDeleteRange()
		switch {
		case s.remove && del != nil:
			if err := o.recordDelete(del); err != nil {
				return nil, err
			}
		case !s.remove && put != nil:
			o.recordPut(put)
		default:
			return nil, errResponseMismatch
		}
	}
	return r.Header, nil
}

// errResponseMismatch means that a response does not fit its request. It is always a violation.
var errResponseMismatch = errors.New("the response does not match the request")

func (o *op) recordDelete(r *pb.DeleteRangeResponse) error {
	o.prevItems = append(o.prevItems, itemsOf(r.PrevKvs))
	if r.Deleted != int64(len(r.PrevKvs)) {
		return errResponseMismatch
	}
	return nil
}

func (o *op) recordPut(r *pb.PutResponse) {
	before := []item{}
	if r.PrevKv != nil {
		before = append(before, keystate.ItemOf(r.PrevKv))
	}
	o.prevItems = append(o.prevItems, before)
}

func (s step) putRequest() *pb.PutRequest {
	return &pb.PutRequest{Key: []byte(s.key), Value: []byte(s.value), Lease: s.lease, PrevKv: true}
}

func (s step) deleteRequest() *pb.DeleteRangeRequest {
	return &pb.DeleteRangeRequest{Key: []byte(s.key), RangeEnd: []byte(s.end), PrevKv: true}
}

// txnRequest builds the transaction that kube-apiserver would send. If its comparison fails, the transaction reads the
// compared key.
func (o *op) txnRequest() *pb.TxnRequest {
	txn := &pb.TxnRequest{}
	if o.guard != nil {
		key := []byte(o.guard.key)
		txn.Compare = []*pb.Compare{{
			Result: pb.Compare_EQUAL, Target: pb.Compare_MOD, Key: key,
			TargetUnion: &pb.Compare_ModRevision{ModRevision: o.guard.mod},
		}}
		txn.Failure = []*pb.RequestOp{{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: key}}}}
	}
	for _, s := range o.steps {
		part := &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: s.putRequest()}}
		if s.remove {
			part = &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: s.deleteRequest()}}
		}
		txn.Success = append(txn.Success, part)
	}
	return txn
}

// read reads a range and records the result.
func (c *client) read(ctx context.Context, desc string, req *pb.RangeRequest) (*pb.RangeResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	// The response's revision must be at least maxSeen. Serializable reads are no exception, because this member has
	// already reported maxSeen since its last start.
	maxSeen, seenIn := c.ledger.maxSeenWithSource()
	r, err := c.kv.Range(ctx, req)
	if err != nil {
		return nil, err
	}
	c.ledger.checkHeader(r.Header)
	c.ledger.recordRead(desc, req, r, maxSeen, seenIn)
	return r, nil
}

// hash returns the result of HashKV at a revision.
func (c *client) hash(ctx context.Context, rev int64) (hash, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	r, err := c.maintenance.HashKV(ctx, &pb.HashKVRequest{Revision: rev})
	if err != nil {
		return hash{}, err
	}
	if r.HashRevision != rev {
		c.ledger.Violation("HashKV at revision %d returned the hash of revision %d", rev, r.HashRevision)
	}
	return hash{rev: rev, compacted: r.CompactRevision, sum: r.Hash}, nil
}

// grant requests a lease and records it.
func (c *client) grant(ctx context.Context, l *lease) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	c.ledger.recordGrantRequest(l)
	r, err := c.lease.LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: l.id, TTL: l.ttl})
	if err != nil {
		return err
	}
	c.ledger.checkHeader(r.Header)
	if r.ID != l.id || r.TTL < l.ttl {
		c.ledger.Violation("lease %d of %d s was granted as %d of %d s", l.id, l.ttl, r.ID, r.TTL)
	}
	c.ledger.recordGranted(l, r.TTL)
	return nil
}

// keepAlive renews a lease once.
func (c *client) keepAlive(ctx context.Context, l *lease) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	stream, err := c.lease.LeaseKeepAlive(ctx)
	if err != nil {
		return err
	}
	if err := stream.Send(&pb.LeaseKeepAliveRequest{ID: l.id}); err != nil {
		return err
	}
	r, err := stream.Recv()
	if err != nil {
		return err
	}
	if r.ID != l.id || r.TTL != l.ttl {
		c.ledger.Violation("lease %d of %d s was kept alive as %d of %d s", l.id, l.ttl, r.ID, r.TTL)
	}
	return nil
}
