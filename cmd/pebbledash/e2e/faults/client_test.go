package faults

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	// requestTimeout is how long clients wait for an answer.
	requestTimeout = 3 * time.Second

	leaseTTL = 3600 // in seconds; no lease expires during a test
)

// dial returns a client of one or more members. It reconnects at once, without gRPC's default backoff of seconds.
func dial(endpoints ...string) (*clientv3.Client, error) { return dialTLS(nil, endpoints...) }

func dialTLS(config *tls.Config, endpoints ...string) (*clientv3.Client, error) {
	return clientv3.New(clientv3.Config{
		Endpoints: endpoints, TLS: config, Logger: zap.NewNop(),
		DialOptions: []grpc.DialOption{grpc.WithConnectParams(grpc.ConnectParams{
			Backoff:           backoff.Config{BaseDelay: 20 * time.Millisecond, Multiplier: 1.5, Jitter: 0.2, MaxDelay: 200 * time.Millisecond},
			MinConnectTimeout: time.Second,
		})},
	})
}

// client sends requests and records their outcomes.
type client struct {
	name     string
	recorder *recorder
	library  *clientv3.Client
}

// do sends a request, waits for its outcome, and records it.
func (c *client) do(ctx context.Context, q request) *op {
	ctx, cancel := context.WithTimeout(ctx, c.recorder.timeout)
	defer cancel()
	o := c.recorder.begin(c.name, q)
	a, err := c.send(ctx, &o.request)
	if err == nil {
		o.outcome, o.answer = answered, a
	} else {
		o.outcome, o.failure = classify(&o.request, err), err.Error()
	}
	c.recorder.end(o)
	return o
}

// compactedText is part of the error for a compacted revision.
const compactedText = "required revision has been compacted"

// classify returns refused if err proves that the request had no effect, and unknown otherwise.
func classify(q *request, err error) outcome {
	text := err.Error()
	switch {
	case status.Code(err) == codes.Unavailable && strings.Contains(text, "Error while dialing"):
		// gRPC had no connection, so it has not sent the request.
		return refused
	case strings.Contains(text, compactedText):
		return refused
	case q.revoke == 0 && strings.Contains(text, leaseNotFound):
		// client/v3 never retries a put, so this error proves that the put had no effect. It proves nothing for a
		// revocation: client/v3 retries revocations, and an earlier attempt may have succeeded.
		return refused
	default:
		return unknown
	}
}

// isUnexpectedFailure reports whether o failed with an error that no injected fault explains, such as an invalid
// request or an internal error.
func isUnexpectedFailure(o *op) bool {
	if o.outcome != unknown {
		return false
	}
	for _, usual := range []string{
		"code = Unavailable", "code = DeadlineExceeded", "code = Canceled",
		context.DeadlineExceeded.Error(), context.Canceled.Error(), leaseNotFound,
		// gRPC's errors for a broken connection.
		"code = Internal desc = stream terminated", "server closed the stream without sending trailers",
		// etcd's errors during elections, stops and overload.
		"etcdserver: leader changed", "etcdserver: request timed out", "etcdserver: no leader",
		"etcdserver: server stopped", "etcdserver: too many requests", "rpc not supported for learner",
		"etcdserver: not leader", "raft proposal dropped", "raft: stopped",
	} {
		if strings.Contains(o.failure, usual) {
			return false
		}
	}
	return true
}

var errResponseMismatch = errors.New("the response does not match the request")

func (c *client) send(ctx context.Context, q *request) (answer, error) {
	switch {
	case q.grant:
		r, err := c.library.Grant(ctx, leaseTTL)
		if err != nil {
			return answer{}, err
		}
		return answer{rev: r.Revision, succeeded: true, lease: int64(r.ID)}, nil
	case q.revoke != 0:
		r, err := c.library.Revoke(ctx, clientv3.LeaseID(q.revoke))
		if err != nil {
			return answer{}, err
		}
		return answer{rev: r.Header.Revision, succeeded: true}, nil
	case q.txn:
		return c.sendTxn(ctx, q)
	}
	r, err := c.library.Do(ctx, opOf(q.then[0], q.serializable))
	if err != nil {
		return answer{}, err
	}
	switch {
	case r.Get() != nil:
		return answer{rev: r.Get().Header.Revision, succeeded: true, parts: []stepResult{partOfRange((*pb.RangeResponse)(r.Get()))}}, nil
	case r.Put() != nil:
		return answer{rev: r.Put().Header.Revision, succeeded: true, parts: []stepResult{partOfPut((*pb.PutResponse)(r.Put()))}}, nil
	default:
		return answer{rev: r.Del().Header.Revision, succeeded: true, parts: []stepResult{partOfDelete((*pb.DeleteRangeResponse)(r.Del()))}}, nil
	}
}

func (c *client) sendTxn(ctx context.Context, q *request) (answer, error) {
	var guards []clientv3.Cmp
	for _, g := range q.guards {
		guards = append(guards, clientv3.Compare(clientv3.ModRevision(g.key), "=", g.mod))
	}
	r, err := c.library.Txn(ctx).If(guards...).Then(opsOf(q.then)...).Else(opsOf(q.otherwise)...).Commit()
	if err != nil {
		return answer{}, err
	}
	a := answer{rev: r.Header.Revision, succeeded: r.Succeeded}
	steps := q.branch(a.succeeded)
	if len(r.Responses) != len(steps) {
		return answer{}, errResponseMismatch
	}
	for i, s := range steps {
		var result stepResult
		got, put, del := r.Responses[i].GetResponseRange(), r.Responses[i].GetResponsePut(), r.Responses[i].GetResponseDeleteRange()
		switch {
		case s.verb == get && got != nil:
			result = partOfRange(got)
		case s.verb == remove && del != nil:
			result = partOfDelete(del)
		case put != nil:
			result = partOfPut(put)
		default:
			return answer{}, errResponseMismatch
		}
		a.parts = append(a.parts, result)
	}
	return a, nil
}

func opsOf(steps []step) []clientv3.Op {
	var all []clientv3.Op
	for _, s := range steps {
		all = append(all, opOf(s, false))
	}
	return all
}

func opOf(s step, serializable bool) clientv3.Op {
	var opts []clientv3.OpOption
	if s.end != "" {
		opts = append(opts, clientv3.WithRange(s.end))
	}
	if s.prev {
		opts = append(opts, clientv3.WithPrevKV())
	}
	switch s.verb {
	case put:
		if s.lease != 0 {
			opts = append(opts, clientv3.WithLease(clientv3.LeaseID(s.lease)))
		}
		return clientv3.OpPut(s.key, s.value, opts...)
	case remove:
		return clientv3.OpDelete(s.key, opts...)
	default:
		if serializable {
			opts = append(opts, clientv3.WithSerializable())
		}
		return clientv3.OpGet(s.key, append(opts, clientv3.WithRev(s.rev), clientv3.WithLimit(s.limit))...)
	}
}

func partOfRange(r *pb.RangeResponse) stepResult {
	return stepResult{items: internItems(r.Kvs), count: r.Count, more: r.More}
}

func partOfDelete(r *pb.DeleteRangeResponse) stepResult {
	return stepResult{items: internItems(r.PrevKvs), count: r.Deleted}
}

func partOfPut(r *pb.PutResponse) stepResult {
	if r.PrevKv == nil {
		return stepResult{}
	}
	return stepResult{items: []itemHandle{internItem(r.PrevKv)}}
}

// doUntilAnswered repeats a request until it is answered. It gives up after waitTimeout.
func (c *client) doUntilAnswered(ctx context.Context, q request) (*op, error) {
	ctx, cancel := context.WithTimeout(ctx, waitTimeout)
	defer cancel()
	for {
		again := q
		again.then = append([]step(nil), q.then...)
		o := c.do(ctx, again)
		if o.outcome == answered {
			return o, nil
		}
		select {
		case <-c.recorder.clk.After(50 * time.Millisecond):
		case <-ctx.Done():
			return nil, fmt.Errorf("%s: no answer in %v: %s", c.name, waitTimeout, o.failure)
		}
	}
}
