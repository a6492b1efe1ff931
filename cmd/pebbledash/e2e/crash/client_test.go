package crash_test

import (
	"context"
	"fmt"
	"net/url"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/e2e/internal/checker"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/e2e/keystate"
	"github.com/pebbledash/pebbledash/pkg/testing/etcdclient"
)

const (
	// requestTimeout bounds every wait for the server. Exceeding it is a violation.
	requestTimeout = 30 * time.Second

	everything = keystate.Everything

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

// client sends requests over one connection, and records the responses.
type client struct {
	name   string
	ledger *ledger
	conn   *grpc.ClientConn
	// isOtherMember is set if conn leads to another member than the one that takes the load.
	isOtherMember bool

	kv          pb.KVClient
	lease       pb.LeaseClient
	maintenance pb.MaintenanceClient
}

func newClient(name string, l *ledger, conn *grpc.ClientConn) *client {
	return &client{
		name: name, ledger: l, conn: conn,
		kv: pb.NewKVClient(conn), lease: pb.NewLeaseClient(conn), maintenance: pb.NewMaintenanceClient(conn),
	}
}

// do sends a request, and records its outcome. Leases are granted with client.grant instead.
func (c *client) do(ctx context.Context, q checker.Request) (*checker.Op, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	o := c.ledger.recorder.Begin(c.name, q)
	answer, err := c.send(ctx, &o.Request)
	c.record(o, answer, err)
	return o, err
}

// record records the outcome of a request.
func (c *client) record(o *checker.Op, answer checker.Answer, err error) {
	if err == nil {
		o.Outcome = checker.Answered
		o.Answer = answer
	} else {
		o.Failure = err.Error()
		o.Outcome = checker.OutcomeOf(err)
	}
	c.ledger.recorder.End(o)
}

func (c *client) checkHeader(h *pb.ResponseHeader) {
	if !c.isOtherMember {
		c.ledger.checkHeader(h)
	}
}

// send sends q with the RPC that real clients would use.
func (c *client) send(ctx context.Context, q *checker.Request) (checker.Answer, error) {
	switch {
	case q.Revoke != 0:
		r, err := c.lease.LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: q.Revoke})
		if err != nil {
			return checker.Answer{}, err
		}
		c.checkHeader(r.Header)
		return checker.Answer{Rev: r.Header.Revision, Succeeded: true}, nil
	case q.Txn:
		r, err := c.kv.Txn(ctx, txnRequest(q))
		if err != nil {
			return checker.Answer{}, err
		}
		c.checkHeader(r.Header)
		return checker.TxnAnswer(q, r)
	case q.Then[0].Verb == checker.Put:
		r, err := c.kv.Put(ctx, putRequest(q.Then[0]))
		if err != nil {
			return checker.Answer{}, err
		}
		c.checkHeader(r.Header)
		return checker.PutAnswer(r), nil
	case q.Then[0].Verb == checker.Delete:
		r, err := c.kv.DeleteRange(ctx, deleteRequest(q.Then[0]))
		if err != nil {
			return checker.Answer{}, err
		}
		c.checkHeader(r.Header)
		return checker.DeleteAnswer(r), nil
	default:
		r, err := c.kv.Range(ctx, rangeRequest(q.Then[0], q.Serializable))
		if err != nil {
			return checker.Answer{}, err
		}
		c.checkHeader(r.Header)
		return checker.RangeAnswer(r), nil
	}
}

func putRequest(s checker.Step) *pb.PutRequest {
	return &pb.PutRequest{Key: []byte(s.Key), Value: []byte(s.Value), Lease: s.Lease, PrevKv: s.Prev}
}

func deleteRequest(s checker.Step) *pb.DeleteRangeRequest {
	return &pb.DeleteRangeRequest{Key: []byte(s.Key), RangeEnd: []byte(s.End), PrevKv: s.Prev}
}

func rangeRequest(s checker.Step, serializable bool) *pb.RangeRequest {
	return &pb.RangeRequest{Key: []byte(s.Key), RangeEnd: []byte(s.End), Revision: s.Rev, Limit: s.Limit, Serializable: serializable}
}

func txnRequest(q *checker.Request) *pb.TxnRequest {
	txn := &pb.TxnRequest{Success: requestOps(q.Then), Failure: requestOps(q.Else)}
	for _, g := range q.Guards {
		txn.Compare = append(txn.Compare, &pb.Compare{
			Result: pb.Compare_EQUAL, Target: pb.Compare_MOD, Key: []byte(g.Key),
			TargetUnion: &pb.Compare_ModRevision{ModRevision: g.Mod},
		})
	}
	return txn
}

func requestOps(steps []checker.Step) []*pb.RequestOp {
	var ops []*pb.RequestOp
	for _, s := range steps {
		op := &pb.RequestOp{}
		switch s.Verb {
		case checker.Put:
			op.Request = &pb.RequestOp_RequestPut{RequestPut: putRequest(s)}
		case checker.Delete:
			op.Request = &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: deleteRequest(s)}
		case checker.Get:
			op.Request = &pb.RequestOp_RequestRange{RequestRange: rangeRequest(s, false)}
		}
		ops = append(ops, op)
	}
	return ops
}

// plain returns a request of one step, which is not sent as a transaction.
func plain(s checker.Step) checker.Request { return checker.Request{Then: []checker.Step{s}} }

// listAll lists all keys at a revision, or at the current one if rev is 0.
func (c *client) listAll(ctx context.Context, rev int64) (*checker.Op, error) {
	o, err := c.do(ctx, plain(checker.Step{Verb: checker.Get, Key: everything, End: everything, Rev: rev}))
	if err != nil {
		return nil, fmt.Errorf("a list at revision %d: %w", rev, err)
	}
	return o, nil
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
	o := c.ledger.recorder.Begin(c.name, checker.Request{Grant: time.Duration(l.ttl) * time.Second})
	r, err := c.lease.LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: l.id, TTL: l.ttl})
	if err != nil {
		c.record(o, checker.Answer{}, err)
		return err
	}
	o.Grant = time.Duration(r.TTL) * time.Second // The server may grant more.
	c.record(o, checker.Answer{Rev: r.Header.Revision, Succeeded: true, Lease: l.id}, nil)
	c.checkHeader(r.Header)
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
