package faults

import (
	"context"
	"crypto/tls"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/e2e/internal/checker"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/e2e/keystate"
	"github.com/pebbledash/pebbledash/pkg/clock"
)

type verdict = keystate.Verdict

const (
	everything = keystate.Everything

	// requestTimeout is how long clients wait for an answer.
	requestTimeout = 3 * time.Second

	leaseTTL = time.Hour // no lease expires during a test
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

// recorder is the state that the clients of a session share.
type recorder struct {
	*checker.Recorder
	clk clock.Clock
	// timeout is how long clients wait for a response.
	timeout time.Duration
	// requestedCompactRev is the highest revision whose compaction was requested.
	requestedCompactRev atomic.Int64
}

// client sends requests and records their outcomes.
type client struct {
	name     string
	recorder *recorder
	library  *clientv3.Client
}

// do sends a request, waits for its outcome, and records it.
func (c *client) do(ctx context.Context, q checker.Request) *checker.Op {
	ctx, cancel := context.WithTimeout(ctx, c.recorder.timeout)
	defer cancel()
	o := c.recorder.Begin(c.name, q)
	a, err := c.send(ctx, &o.Request)
	if err == nil {
		o.Outcome = checker.Answered
		o.Answer = a
	} else {
		o.Outcome = classify(&o.Request, err)
		o.Failure = err.Error()
	}
	c.recorder.End(o)
	return o
}

// compactedText is part of the error for a compacted revision.
const compactedText = "required revision has been compacted"

// classify returns refused if err proves that the request had no effect, and unknown otherwise.
func classify(q *checker.Request, err error) checker.Outcome {
	if q.Revoke != 0 || q.Grant != 0 {
		return checker.Unknown // client/v3 repeats these requests, and an earlier attempt may have succeeded.
	}
	return checker.OutcomeOf(err)
}

// isUnexpectedFailure reports whether o failed with an error that no injected fault explains, such as an invalid
// request or an internal error.
func isUnexpectedFailure(o *checker.Op) bool {
	if o.Outcome == checker.Answered {
		return false
	}
	for _, usual := range []string{
		"code = Unavailable", "code = DeadlineExceeded", "code = Canceled",
		context.DeadlineExceeded.Error(), context.Canceled.Error(), checker.LeaseNotFound, compactedText,
		// gRPC's errors for a broken connection.
		"code = Internal desc = stream terminated", "server closed the stream without sending trailers",
		// etcd's errors during elections, stops and overload.
		"etcdserver: leader changed", "etcdserver: request timed out", "etcdserver: no leader",
		"etcdserver: server stopped", "etcdserver: too many requests", "rpc not supported for learner",
		"etcdserver: not leader", "raft proposal dropped", "raft: stopped",
	} {
		if strings.Contains(o.Failure, usual) {
			return false
		}
	}
	return true
}

func (c *client) send(ctx context.Context, q *checker.Request) (checker.Answer, error) {
	switch {
	case q.Grant != 0:
		r, err := c.library.Grant(ctx, int64(q.Grant.Seconds()))
		if err != nil {
			return checker.Answer{}, err
		}
		return checker.Answer{Rev: r.Revision, Succeeded: true, Lease: int64(r.ID)}, nil
	case q.Revoke != 0:
		r, err := c.library.Revoke(ctx, clientv3.LeaseID(q.Revoke))
		if err != nil {
			return checker.Answer{}, err
		}
		return checker.Answer{Rev: r.Header.Revision, Succeeded: true}, nil
	case q.Txn:
		return c.sendTxn(ctx, q)
	}
	r, err := c.library.Do(ctx, opOf(q.Then[0], q.Serializable))
	if err != nil {
		return checker.Answer{}, err
	}
	switch {
	case r.Get() != nil:
		return checker.RangeAnswer((*pb.RangeResponse)(r.Get())), nil
	case r.Put() != nil:
		return checker.PutAnswer((*pb.PutResponse)(r.Put())), nil
	default:
		return checker.DeleteAnswer((*pb.DeleteRangeResponse)(r.Del())), nil
	}
}

func (c *client) sendTxn(ctx context.Context, q *checker.Request) (checker.Answer, error) {
	var guards []clientv3.Cmp
	for _, g := range q.Guards {
		guards = append(guards, clientv3.Compare(clientv3.ModRevision(g.Key), "=", g.Mod))
	}
	r, err := c.library.Txn(ctx).If(guards...).Then(opsOf(q.Then)...).Else(opsOf(q.Else)...).Commit()
	if err != nil {
		return checker.Answer{}, err
	}
	return checker.TxnAnswer(q, (*pb.TxnResponse)(r))
}

func opsOf(steps []checker.Step) []clientv3.Op {
	var all []clientv3.Op
	for _, s := range steps {
		all = append(all, opOf(s, false))
	}
	return all
}

func opOf(s checker.Step, serializable bool) clientv3.Op {
	var opts []clientv3.OpOption
	if s.End != "" {
		opts = append(opts, clientv3.WithRange(s.End))
	}
	if s.Prev {
		opts = append(opts, clientv3.WithPrevKV())
	}
	switch s.Verb {
	case checker.Put:
		if s.Lease != 0 {
			opts = append(opts, clientv3.WithLease(clientv3.LeaseID(s.Lease)))
		}
		return clientv3.OpPut(s.Key, s.Value, opts...)
	case checker.Delete:
		return clientv3.OpDelete(s.Key, opts...)
	default:
		if serializable {
			opts = append(opts, clientv3.WithSerializable())
		}
		return clientv3.OpGet(s.Key, append(opts, clientv3.WithRev(s.Rev), clientv3.WithLimit(s.Limit))...)
	}
}

// doUntilAnswered repeats a request until it is answered. It gives up after waitTimeout.
func (c *client) doUntilAnswered(ctx context.Context, q checker.Request) (*checker.Op, error) {
	ctx, cancel := context.WithTimeout(ctx, waitTimeout)
	defer cancel()
	for {
		again := q
		again.Then = append([]checker.Step(nil), q.Then...)
		o := c.do(ctx, again)
		if o.Outcome == checker.Answered {
			return o, nil
		}
		select {
		case <-c.recorder.clk.After(50 * time.Millisecond):
		case <-ctx.Done():
			return nil, fmt.Errorf("%s: no answer in %v: %s", c.name, waitTimeout, o.Failure)
		}
	}
}
