package gateway

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/testing/kvreq"
)

// socket is a connection whose reads the test can block.
type socket struct {
	net.Conn
	readBlocker atomic.Pointer[chan struct{}]
}

func (s *socket) Read(b []byte) (int, error) {
	if blocker := s.readBlocker.Load(); blocker != nil {
		<-*blocker
	}
	return s.Conn.Read(b)
}

// crowdConn is a client's gRPC connection, with access to its underlying socket.
type crowdConn struct {
	*grpc.ClientConn
	socket atomic.Pointer[socket]
	// disconnecting tells the client to stop making new calls.
	disconnecting atomic.Bool
	// brokenOnPurpose is set when the connection is broken on purpose. Running calls may then fail.
	brokenOnPurpose atomic.Bool
}

// blockReads stops the client from reading until release is called.
func (c *crowdConn) blockReads() (release func()) {
	s := c.socket.Load()
	blocker := make(chan struct{})
	if s != nil {
		s.readBlocker.Store(&blocker)
	}
	return func() {
		if s != nil {
			s.readBlocker.Store(nil)
		}
		close(blocker)
	}
}

// reset closes the connection with a TCP reset.
func (c *crowdConn) reset() {
	c.brokenOnPurpose.Store(true)
	if s := c.socket.Load(); s != nil {
		if tcp, ok := s.Conn.(*net.TCPConn); ok {
			_ = tcp.SetLinger(0)
		}
		_ = s.Close()
	}
}

// A worker sends requests for a client. Each worker writes its own keys, which no other worker changes.
type worker struct {
	*crowd
	client string
	name   string
	rng    *rand.Rand
	conn   *crowdConn
	ctx    context.Context //nolint:containedctx // It belongs to the connection's session.
	// modRevisions holds the latest ModRevision that this worker has seen for each key.
	modRevisions map[keyScope]int64
	puts         int
}

func (w *worker) kv() pb.KVClient { return pb.NewKVClient(w.conn) }

// crowdTimeout is the timeout of calls that are not cancelled on purpose.
const crowdTimeout = time.Minute

// call makes a call and reports whether it was answered. It cancels some calls on purpose, at random.
func (w *worker) call(what string, do func(context.Context) error) bool {
	ctx, cancel := context.WithTimeout(w.ctx, crowdTimeout)
	defer cancel()
	givesUp := true
	switch w.rng.IntN(10) {
	case 0:
		ctx, cancel = context.WithTimeout(ctx, time.Duration(1+w.rng.IntN(50))*time.Millisecond)
		defer cancel()
	case 1:
		defer time.AfterFunc(time.Duration(w.rng.IntN(20_000))*time.Microsecond, cancel).Stop()
	default:
		givesUp = false
	}
	err := do(ctx)
	w.calls.Add(1)
	if err == nil {
		return true
	}
	w.failed.Add(1)
	w.checkError(what, err, givesUp)
	return false
}

// checkError fails the test unless the error is expected.
func (w *worker) checkError(what string, err error, givesUp bool) {
	code := status.Code(err)
	switch {
	case (givesUp || w.ctx.Err() != nil) && (code == codes.Canceled || code == codes.DeadlineExceeded):
	case (w.conn.brokenOnPurpose.Load() || w.stopped.Load()) && (code == codes.Unavailable || code == codes.Canceled):
	case status.Convert(err).Message() == status.Convert(rpctypes.ErrGRPCRequestTooManyRequests).Message():
		w.refused.Add(1)
	case errors.Is(err, errWrongAnswer):
	default:
		w.errorf("%s of %s: %v", what, w.name, err)
	}
}

var errWrongAnswer = errors.New("the answer is wrong")

// reportWrongAnswer fails the test, and returns errWrongAnswer.
func (w *worker) reportWrongAnswer(format string, args ...any) error {
	w.errorf(format, args...)
	return errWrongAnswer
}

var crowdResources = []string{"configmaps", "events", "leases", "pods"}

func (w *worker) key() keyScope {
	return keyScope{crowdResources[w.rng.IntN(len(crowdResources))], w.client, fmt.Sprintf("%s-%d", w.name, w.rng.IntN(4))}
}

func (w *worker) value(scope keyScope) []byte {
	w.puts++
	size := w.rng.IntN(2000)
	switch w.rng.IntN(100) {
	case 0:
		size = 200 << 10
	case 1, 2, 3:
		size = 40 << 10 // This size exceeds grpccodec.MaxAsyncBytes.
	}
	return fmt.Appendf(make([]byte, 0, 100+size), "%v %d %s", scope, w.puts, slices.Repeat([]byte{byte('a' + w.puts%26)}, size))
}

// recordWrite records an acknowledged change.
func (w *worker) recordWrite(call string, scope keyScope, rev, before int64, value []byte) error {
	if rev <= before {
		return w.reportWrongAnswer("%s of %v has revision %d, after a client has seen %d", call, scope, rev, before)
	}
	o := observation{call: call, scope: scope, rev: rev, want: scopeState{modRevision: rev}}
	w.modRevisions[scope] = 0
	if value != nil {
		o.want.count = 1
		o.want.sum = sumOfPut(scope.String(), value, rev)
		w.modRevisions[scope] = rev
	}
	w.checker.addObservations(o)
	w.observeRevision(rev)
	return nil
}

// recordRead saves the answer to a single-key Range, so that the test can check it later.
func (w *worker) recordRead(call string, scope keyScope, rev int64, kvs []*mvccpb.KeyValue) error {
	o := observation{call: call, scope: scope, rev: rev, want: scopeState{modRevision: unknownRevision}}
	w.modRevisions[scope] = 0
	for _, kv := range kvs {
		if string(kv.Key) != scope.String() || len(kvs) > 1 {
			return w.reportWrongAnswer("%s of %v returned %d keys, including %s", call, scope, len(kvs), kv.Key)
		}
		o.want.add(kv)
		o.want.modRevision = kv.ModRevision
		w.modRevisions[scope] = kv.ModRevision
	}
	w.checker.addObservations(o)
	return nil
}

func (w *worker) put(ctx context.Context) error {
	scope := w.key()
	before := w.maxSeenRevision.Load()
	value := w.value(scope)
	prev := w.rng.IntN(4) == 0
	resp, err := w.kv().Put(ctx, &pb.PutRequest{Key: []byte(scope.String()), Value: value, PrevKv: prev})
	if err != nil {
		return err
	}
	if p := resp.PrevKv; p != nil && string(p.Key) != scope.String() {
		return w.reportWrongAnswer("a put of %v returned the previous key %s", scope, p.Key)
	}
	return w.recordWrite("put", scope, resp.Header.Revision, before, value)
}

// update creates, changes or deletes a key the way kube-apiserver does.
func (w *worker) update(ctx context.Context) error {
	scope := w.key()
	before := w.maxSeenRevision.Load()
	key := scope.String()
	mod := w.modRevisions[scope]
	value := w.value(scope)
	r := kvreq.KubeTxn(key, mod)
	change := r.Success[0]
	if mod > 0 && w.rng.IntN(4) == 0 {
		change = kvreq.Del(key, "")
		value = nil
		r.Success[0] = change
	} else {
		change.GetRequestPut().Value = value
	}
	resp, err := w.kv().Txn(ctx, r)
	if err != nil {
		return err
	}
	if len(resp.Responses) != 1 {
		return w.reportWrongAnswer("an update of %v has %d answers", scope, len(resp.Responses))
	}
	if resp.Succeeded {
		if (value != nil && resp.Responses[0].GetResponsePut() == nil) || (value == nil && resp.Responses[0].GetResponseDeleteRange().GetDeleted() != 1) {
			return w.reportWrongAnswer("an update of %v was answered by %v", scope, resp.Responses[0])
		}
		return w.recordWrite("update", scope, resp.Header.Revision, before, value)
	}
	kvs := resp.Responses[0].GetResponseRange().GetKvs()
	if err := w.recordRead("failed update", scope, resp.Header.Revision, kvs); err != nil || w.modRevisions[scope] != mod {
		return err
	}
	return w.reportWrongAnswer("an update of %v at revision %d failed, although the key is unchanged", scope, mod)
}

// putTwoResources runs one transaction that puts two keys of different resources.
func (w *worker) putTwoResources(ctx context.Context) error {
	scope := w.key()
	before := w.maxSeenRevision.Load()
	other := scope
	other.resource = crowdResources[(slices.Index(crowdResources, scope.resource)+1)%len(crowdResources)]
	values := [][]byte{w.value(scope), w.value(other)}
	r := &pb.TxnRequest{Success: kvreq.Ops{kvreq.Put(scope.String()), kvreq.Put(other.String())}}
	for i, op := range r.Success {
		op.GetRequestPut().Value = values[i]
	}
	resp, err := w.kv().Txn(ctx, r)
	if err != nil {
		return err
	}
	return errors.Join(w.recordWrite("both", scope, resp.Header.Revision, before, values[0]), w.recordWrite("both", other, resp.Header.Revision, before, values[1]))
}

func (w *worker) get(ctx context.Context) error {
	scope := w.key()
	before := w.maxSeenRevision.Load()
	resp, err := w.kv().Range(ctx, &pb.RangeRequest{Key: []byte(scope.String())})
	if err != nil {
		return err
	}
	if resp.Header.Revision < before {
		return w.reportWrongAnswer("a get has revision %d, after a client has seen %d", resp.Header.Revision, before)
	}
	return w.recordRead("get", scope, resp.Header.Revision, resp.Kvs)
}

// tryForbiddenKey accesses another client's key, and expects to be denied.
func (w *worker) tryForbiddenKey(ctx context.Context) error {
	if w.noTLSOrAuth {
		return nil // Without users nothing is forbidden.
	}
	key := []byte(keyScope{"pods", "quiet", "k"}.String())
	var err error
	if w.rng.IntN(2) == 0 {
		_, err = w.kv().Range(ctx, &pb.RangeRequest{Key: key})
	} else {
		_, err = w.kv().Put(ctx, &pb.PutRequest{Key: key, Value: []byte("mine")})
	}
	if err == nil {
		return w.reportWrongAnswer("%s was allowed to access another client's key", w.client)
	}
	if status.Code(err) == codes.PermissionDenied {
		return nil
	}
	return err
}

// list lists either the worker's keys of one resource, or all configmaps. It chooses at random between a single
// Range, several pages, and a RangeStream.
func (w *worker) list(ctx context.Context) error {
	scope := keyScope{w.key().resource, w.client, ""}
	if w.rng.IntN(4) == 0 {
		scope = keyScope{"configmaps", "", ""}
	}
	before := w.maxSeenRevision.Load()
	r := &pb.RangeRequest{}
	r.Key, r.RangeEnd = scope.keys()
	var rev int64
	is := scopeState{modRevision: unknownRevision}
	note := func(resp *pb.RangeResponse) error {
		for _, kv := range resp.Kvs {
			if !scope.has(keyScopeOf(kv.Key)) {
				return w.reportWrongAnswer("a list of %v has %s", scope, kv.Key)
			}
			is.add(kv)
		}
		return nil
	}
	call := "list"
	switch w.rng.IntN(3) {
	case 0:
		resp, err := w.kv().Range(ctx, r)
		if err != nil {
			return err
		}
		if rev, err = resp.Header.Revision, note(resp); err != nil {
			return err
		}
	case 1:
		call = "pages"
		r.Limit = int64(20 + w.rng.IntN(400))
		for more := true; more; {
			resp, err := w.kv().Range(ctx, r)
			if status.Convert(err).Message() == status.Convert(rpctypes.ErrGRPCCompacted).Message() && r.Revision > 0 {
				return nil // The revision was compacted between two pages.
			}
			if err == nil {
				err = note(resp)
			}
			if err != nil {
				return err
			}
			if rev == 0 {
				rev = resp.Header.Revision
				r.Revision = resp.Header.Revision
			}
			if more = resp.More; more {
				r.Key = append(resp.Kvs[len(resp.Kvs)-1].Key, 0)
			}
		}
	case 2:
		call = "stream"
		stream, err := w.kv().RangeStream(ctx, r)
		for err == nil {
			var resp *pb.RangeStreamResponse
			if resp, err = stream.Recv(); err == nil {
				err = note(resp.RangeResponse)
				rev = resp.RangeResponse.GetHeader().GetRevision()
				if w.rng.IntN(20) == 0 {
					w.pause(20 * time.Millisecond)
				}
			}
		}
		if !errors.Is(err, io.EOF) {
			return err
		}
	}
	if rev < before {
		return w.reportWrongAnswer("a %s of %v has revision %d, after a client has seen %d", call, scope, rev, before)
	}
	w.checker.addObservations(observation{call, scope, rev, is})
	return nil
}

// pause sleeps for a random time below limit, or until the worker's context ends.
func (w *worker) pause(limit time.Duration) {
	select {
	case <-clock.Real{}.After(time.Duration(w.rng.Int64N(int64(limit)))):
	case <-w.ctx.Done():
	}
}

// watch opens a watch on a range, changes a key in that range, and waits for the events.
func (w *worker) watch(ctx context.Context) error {
	own := w.key()
	scope := own
	scope.name = ""
	if w.rng.IntN(4) == 0 {
		scope = keyScope{"configmaps", "", ""}
		own.resource = scope.resource
	}
	stream, err := pb.NewWatchClient(w.conn).Watch(ctx)
	if err != nil {
		return err
	}
	create := &pb.WatchCreateRequest{PrevKv: w.rng.IntN(2) == 0, ProgressNotify: w.rng.IntN(2) == 0}
	create.Key, create.RangeEnd = scope.keys()
	if w.rng.IntN(2) == 0 {
		create.StartRevision = max(w.roundStart.Load(), w.maxSeenRevision.Load()-w.rng.Int64N(100))
	}
	if err := stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}); err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	seen := watchRecord{scope: scope, from: create.StartRevision}
	defer func() { w.checker.addWatch(seen) }()
	var awaited int64
	for left := 1 + w.rng.IntN(5); ; {
		resp, err := stream.Recv()
		if err != nil {
			return err
		}
		for _, e := range resp.Events {
			seen.events = append(seen.events, keyEventOf(e))
		}
		switch n := len(resp.Events); {
		case n > 0:
			seen.to = resp.Events[n-1].Kv.ModRevision
		case resp.Created && seen.from == 0:
			seen.from = resp.Header.Revision + 1
		case resp.Canceled:
			if resp.CompactRevision <= seen.from {
				return w.reportWrongAnswer("a watch of %v was canceled: %v", scope, resp)
			}
			return nil
		case !resp.Created:
			seen.to = max(seen.to, resp.Header.Revision) // This response is a progress notification.
		}
		if w.rng.IntN(5) == 0 {
			w.pause(50 * time.Millisecond)
		}
		if seen.to < awaited {
			continue
		}
		if left--; left < 0 || w.conn.disconnecting.Load() {
			return nil
		}
		value := w.value(own)
		before := w.maxSeenRevision.Load()
		put, err := w.kv().Put(ctx, &pb.PutRequest{Key: []byte(own.String()), Value: value})
		if err == nil {
			err = w.recordWrite("put of a watched key", own, put.Header.Revision, before, value)
		}
		if err != nil {
			return err
		}
		awaited = put.Header.Revision
		if w.rng.IntN(2) == 0 {
			progress := &pb.WatchRequest{RequestUnion: &pb.WatchRequest_ProgressRequest{ProgressRequest: &pb.WatchProgressRequest{}}}
			if err := stream.Send(progress); err != nil && !errors.Is(err, io.EOF) {
				return err
			}
		}
	}
}

// lease grants a lease, attaches a key, renews the lease and revokes it.
func (w *worker) lease(ctx context.Context) error {
	leases := pb.NewLeaseClient(w.conn)
	lease, err := leases.LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: int64(crowdTimeout / time.Second)})
	if err != nil {
		return err
	}
	// Use a separate key, because an earlier cancelled put might still overwrite one of the worker's usual keys.
	scope := w.key()
	before := w.maxSeenRevision.Load()
	scope.name = fmt.Sprintf("%s-lease-%d", w.name, w.puts)
	value := w.value(scope)
	resp, err := w.kv().Put(ctx, &pb.PutRequest{Key: []byte(scope.String()), Value: value, Lease: lease.ID})
	if err == nil {
		err = w.recordWrite("put with a lease", scope, resp.Header.Revision, before, value)
	}
	if err != nil {
		return err
	}
	stream, err := leases.LeaseKeepAlive(ctx)
	if err != nil {
		return err
	}
	if err := stream.Send(&pb.LeaseKeepAliveRequest{ID: lease.ID}); err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	if alive, err := stream.Recv(); err != nil {
		return err
	} else if alive.ID != lease.ID || alive.TTL <= 0 {
		return w.reportWrongAnswer("the keep-alive of lease %d returned %v", lease.ID, alive)
	}
	revoked, err := leases.LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: lease.ID})
	if err != nil {
		return err
	}
	return w.recordWrite("revoked lease", scope, revoked.Header.Revision, resp.Header.Revision, nil)
}

// work makes calls until its client disconnects.
func (w *worker) work() {
	all := []struct {
		what  string
		share int
		do    func(context.Context) error
	}{
		{"put", 30, w.put},
		{"update", 30, w.update},
		{"get", 20, w.get},
		{"both", 3, w.putTwoResources},
		{"forbidden", 3, w.tryForbiddenKey},
		{"list", 5, w.list},
		{"watch", 4, w.watch},
		{"lease", 2, w.lease},
	}
	sum := 0
	for _, c := range all {
		sum += c.share
	}
	for !w.conn.disconnecting.Load() && w.ctx.Err() == nil {
		n := w.rng.IntN(sum)
		for _, c := range all {
			if n -= c.share; n < 0 {
				w.call(c.what, c.do)
				break
			}
		}
	}
}

// runSession connects a client, runs its workers for a while, and disconnects in one of several ways.
func (c *crowd) runSession(client string, rng *rand.Rand, workers []*worker) {
	conn := c.dial(client)
	ctx, cancel := context.WithCancel(c.t.Context())
	defer cancel()
	var working sync.WaitGroup
	for _, w := range workers[:1+rng.IntN(len(workers))] {
		w.conn = conn
		w.ctx = ctx
		working.Go(w.work)
	}
	pause := func(most time.Duration) { <-clock.Real{}.After(time.Duration(rng.Int64N(int64(most)))) }
	silent := time.Second
	if c.allowStalls && rng.IntN(4) == 0 {
		silent = 15 * time.Second // A stall of over 10 s makes lists lose their seats.
	}
	pause(1500 * time.Millisecond)
	switch rng.IntN(6) {
	case 0: // The client finishes its calls.
	case 1: // The client cancels all calls.
		conn.disconnecting.Store(true)
		cancel()
	case 2: // The client closes the connection.
		conn.disconnecting.Store(true)
		conn.brokenOnPurpose.Store(true)
		_ = conn.Close()
	case 3: // The client resets the connection.
		conn.disconnecting.Store(true)
		conn.reset()
	case 4: // The client stops reading for a while.
		release := conn.blockReads()
		pause(silent)
		release()
		pause(time.Second)
	case 5: // The client stops reading, and then resets the connection.
		release := conn.blockReads()
		pause(silent)
		conn.disconnecting.Store(true)
		conn.reset()
		release()
	}
	conn.disconnecting.Store(true)
	working.Wait()
	_ = conn.Close()
}
