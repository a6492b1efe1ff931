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
)

// socket is a connection whose reads the test can block.
type socket struct {
	net.Conn
	held atomic.Pointer[chan struct{}]
}

func (s *socket) Read(b []byte) (int, error) {
	if held := s.held.Load(); held != nil {
		<-*held
	}
	return s.Conn.Read(b)
}

// line is a client's gRPC connection, with access to its underlying socket.
type line struct {
	*grpc.ClientConn
	socket atomic.Pointer[socket]
	// leaving tells the client to stop making new calls.
	leaving atomic.Bool
	// severed is set when the connection is broken on purpose. Running calls may then fail.
	severed atomic.Bool
}

// hold stops the client from reading until release is called.
func (l *line) hold() (release func()) {
	s, held := l.socket.Load(), make(chan struct{})
	if s != nil {
		s.held.Store(&held)
	}
	return func() {
		if s != nil {
			s.held.Store(nil)
		}
		close(held)
	}
}

// breakOff closes the connection with a TCP reset.
func (l *line) breakOff() {
	l.severed.Store(true)
	if s := l.socket.Load(); s != nil {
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
	dice   *rand.Rand
	line   *line
	ctx    context.Context //nolint:containedctx // It is the line's.
	// mods holds the latest ModRevision that this worker has seen for each key.
	mods map[spot]int64
	puts int
}

func (w *worker) kv() pb.KVClient { return pb.NewKVClient(w.line) }

// crowdTimeout is the timeout of calls that are not cancelled on purpose.
const crowdTimeout = time.Minute

// call makes a call and reports whether it was answered. It cancels some calls on purpose, at random.
func (w *worker) call(what string, do func(context.Context) error) bool {
	ctx, cancel := context.WithTimeout(w.ctx, crowdTimeout)
	defer cancel()
	givesUp := true
	switch w.dice.IntN(10) {
	case 0:
		ctx, cancel = context.WithTimeout(ctx, time.Duration(1+w.dice.IntN(50))*time.Millisecond)
		defer cancel()
	case 1:
		defer time.AfterFunc(time.Duration(w.dice.IntN(20_000))*time.Microsecond, cancel).Stop()
	default:
		givesUp = false
	}
	err := do(ctx)
	w.calls.Add(1)
	if err == nil {
		return true
	}
	w.failed.Add(1)
	w.excuse(what, err, givesUp)
	return false
}

// excuse fails the test unless the error is expected.
func (w *worker) excuse(what string, err error, givesUp bool) {
	code := status.Code(err)
	switch {
	case (givesUp || w.ctx.Err() != nil) && (code == codes.Canceled || code == codes.DeadlineExceeded):
	case (w.line.severed.Load() || w.stopped.Load()) && (code == codes.Unavailable || code == codes.Canceled):
	case status.Convert(err).Message() == status.Convert(rpctypes.ErrGRPCRequestTooManyRequests).Message():
		w.refused.Add(1)
	case errors.Is(err, errComplained):
	default:
		w.complain("%s of %s: %v", what, w.name, err)
	}
}

var errComplained = errors.New("the answer is wrong")

// wrong fails the test because of a wrong answer.
func (w *worker) wrong(format string, args ...any) error {
	w.complain(format, args...)
	return errComplained
}

var crowdResources = []string{"configmaps", "events", "leases", "pods"}

func (w *worker) key() spot {
	return spot{crowdResources[w.dice.IntN(len(crowdResources))], w.client, fmt.Sprintf("%s-%d", w.name, w.dice.IntN(4))}
}

func (w *worker) value(at spot) []byte {
	w.puts++
	size := w.dice.IntN(2000)
	switch w.dice.IntN(100) {
	case 0:
		size = 200 << 10
	case 1, 2, 3:
		size = 40 << 10 // This size exceeds maxAsyncBytes.
	}
	return fmt.Appendf(make([]byte, 0, 100+size), "%v %d %s", at, w.puts, slices.Repeat([]byte{byte('a' + w.puts%26)}, size))
}

// wrote records an acknowledged change.
func (w *worker) wrote(call string, at spot, rev, before int64, value []byte) error {
	if rev <= before {
		return w.wrong("%s of %v has revision %d, after a client has seen %d", call, at, rev, before)
	}
	c := claim{call: call, at: at, rev: rev, want: spotState{changed: rev}}
	if w.mods[at] = 0; value != nil {
		c.want.count, c.want.sum, w.mods[at] = 1, sumOfPut(at.String(), value, rev), rev
	}
	w.judge.claim(c)
	w.told(rev)
	return nil
}

// read saves the answer to a single-key Range, so that the test can check it later.
func (w *worker) read(call string, at spot, rev int64, kvs []*mvccpb.KeyValue) error {
	c := claim{call: call, at: at, rev: rev, want: spotState{changed: unknown}}
	w.mods[at] = 0
	for _, kv := range kvs {
		if string(kv.Key) != at.String() || len(kvs) > 1 {
			return w.wrong("%s of %v returned %d keys, including %s", call, at, len(kvs), kv.Key)
		}
		c.want.add(kv)
		c.want.changed, w.mods[at] = kv.ModRevision, kv.ModRevision
	}
	w.judge.claim(c)
	return nil
}

func (w *worker) put(ctx context.Context) error {
	at, before := w.key(), w.latest.Load()
	value, prev := w.value(at), w.dice.IntN(4) == 0
	resp, err := w.kv().Put(ctx, &pb.PutRequest{Key: []byte(at.String()), Value: value, PrevKv: prev})
	if err != nil {
		return err
	}
	if p := resp.PrevKv; p != nil && string(p.Key) != at.String() {
		return w.wrong("a put of %v returned the previous key %s", at, p.Key)
	}
	return w.wrote("put", at, resp.Header.Revision, before, value)
}

// update creates, changes or deletes a key the way kube-apiserver does.
func (w *worker) update(ctx context.Context) error {
	at, before := w.key(), w.latest.Load()
	key, mod, value := at.String(), w.mods[at], w.value(at)
	r := kubeTxn(key, mod)
	change := r.Success[0]
	if mod > 0 && w.dice.IntN(4) == 0 {
		change, value = opDel(key, ""), nil
		r.Success[0] = change
	} else {
		change.GetRequestPut().Value = value
	}
	resp, err := w.kv().Txn(ctx, r)
	if err != nil {
		return err
	}
	if len(resp.Responses) != 1 {
		return w.wrong("an update of %v has %d answers", at, len(resp.Responses))
	}
	if resp.Succeeded {
		if value != nil && resp.Responses[0].GetResponsePut() == nil || value == nil && resp.Responses[0].GetResponseDeleteRange().GetDeleted() != 1 {
			return w.wrong("an update of %v was answered by %v", at, resp.Responses[0])
		}
		return w.wrote("update", at, resp.Header.Revision, before, value)
	}
	kvs := resp.Responses[0].GetResponseRange().GetKvs()
	if err := w.read("failed update", at, resp.Header.Revision, kvs); err != nil || w.mods[at] != mod {
		return err
	}
	return w.wrong("an update of %v at revision %d failed, although the key is unchanged", at, mod)
}

// both runs one transaction that puts two keys of different resources.
func (w *worker) both(ctx context.Context) error {
	at, before := w.key(), w.latest.Load()
	other := at
	other.resource = crowdResources[(slices.Index(crowdResources, at.resource)+1)%len(crowdResources)]
	values := [][]byte{w.value(at), w.value(other)}
	r := &pb.TxnRequest{Success: ops{opPut(at.String()), opPut(other.String())}}
	for i, op := range r.Success {
		op.GetRequestPut().Value = values[i]
	}
	resp, err := w.kv().Txn(ctx, r)
	if err != nil {
		return err
	}
	return errors.Join(w.wrote("both", at, resp.Header.Revision, before, values[0]), w.wrote("both", other, resp.Header.Revision, before, values[1]))
}

func (w *worker) get(ctx context.Context) error {
	at, before := w.key(), w.latest.Load()
	resp, err := w.kv().Range(ctx, &pb.RangeRequest{Key: []byte(at.String())})
	if err != nil {
		return err
	}
	if resp.Header.Revision < before {
		return w.wrong("a get has revision %d, after a client has seen %d", resp.Header.Revision, before)
	}
	return w.read("get", at, resp.Header.Revision, resp.Kvs)
}

// forbidden accesses another client's key, and expects to be denied.
func (w *worker) forbidden(ctx context.Context) error {
	if w.plain {
		return nil // Without users nothing is forbidden.
	}
	key := []byte(spot{"pods", "quiet", "k"}.String())
	var err error
	if w.dice.IntN(2) == 0 {
		_, err = w.kv().Range(ctx, &pb.RangeRequest{Key: key})
	} else {
		_, err = w.kv().Put(ctx, &pb.PutRequest{Key: key, Value: []byte("mine")})
	}
	if err == nil {
		return w.wrong("%s was allowed to access another client's key", w.client)
	}
	if status.Code(err) == codes.PermissionDenied {
		return nil
	}
	return err
}

// list lists either the worker's keys of one resource, or all configmaps. It chooses at random between a single
// Range, several pages, and a RangeStream.
func (w *worker) list(ctx context.Context) error {
	at := spot{w.key().resource, w.client, ""}
	if w.dice.IntN(4) == 0 {
		at = spot{"configmaps", "", ""}
	}
	before := w.latest.Load()
	r := &pb.RangeRequest{}
	r.Key, r.RangeEnd = at.keys()
	var rev int64
	is := spotState{changed: unknown}
	note := func(resp *pb.RangeResponse) error {
		for _, kv := range resp.Kvs {
			if !at.has(spotOf(kv.Key)) {
				return w.wrong("a list of %v has %s", at, kv.Key)
			}
			is.add(kv)
		}
		return nil
	}
	call := "list"
	switch w.dice.IntN(3) {
	case 0:
		resp, err := w.kv().Range(ctx, r)
		if err != nil {
			return err
		}
		if rev, err = resp.Header.Revision, note(resp); err != nil {
			return err
		}
	case 1:
		call, r.Limit = "pages", int64(20+w.dice.IntN(400))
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
				rev, r.Revision = resp.Header.Revision, resp.Header.Revision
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
				err, rev = note(resp.RangeResponse), resp.RangeResponse.GetHeader().GetRevision()
				if w.dice.IntN(20) == 0 {
					w.pause(20 * time.Millisecond)
				}
			}
		}
		if !errors.Is(err, io.EOF) {
			return err
		}
	}
	if rev < before {
		return w.wrong("a %s of %v has revision %d, after a client has seen %d", call, at, rev, before)
	}
	w.judge.claim(claim{call, at, rev, is})
	return nil
}

// pause sleeps for a random time below limit, or until the worker's context ends.
func (w *worker) pause(limit time.Duration) {
	select {
	case <-clock.Real{}.After(time.Duration(w.dice.Int64N(int64(limit)))):
	case <-w.ctx.Done():
	}
}

// watch opens a watch on a range, changes a key in that range, and waits for the events.
func (w *worker) watch(ctx context.Context) error {
	own := w.key()
	at := own
	if at.name = ""; w.dice.IntN(4) == 0 {
		at = spot{"configmaps", "", ""}
		own.resource = at.resource
	}
	stream, err := pb.NewWatchClient(w.line).Watch(ctx)
	if err != nil {
		return err
	}
	create := &pb.WatchCreateRequest{PrevKv: w.dice.IntN(2) == 0, ProgressNotify: w.dice.IntN(2) == 0}
	create.Key, create.RangeEnd = at.keys()
	if w.dice.IntN(2) == 0 {
		create.StartRevision = max(w.roundStart.Load(), w.latest.Load()-w.dice.Int64N(100))
	}
	if err := stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}); err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	seen := sighting{at: at, from: create.StartRevision}
	defer func() { w.judge.watched(seen) }()
	var awaited int64
	for left := 1 + w.dice.IntN(5); ; {
		resp, err := stream.Recv()
		if err != nil {
			return err
		}
		for _, e := range resp.Events {
			seen.events = append(seen.events, factOf(e))
		}
		switch n := len(resp.Events); {
		case n > 0:
			seen.to = resp.Events[n-1].Kv.ModRevision
		case resp.Created && seen.from == 0:
			seen.from = resp.Header.Revision + 1
		case resp.Canceled:
			if resp.CompactRevision <= seen.from {
				return w.wrong("a watch of %v was canceled: %v", at, resp)
			}
			return nil
		case !resp.Created:
			seen.to = max(seen.to, resp.Header.Revision) // This response is a progress notification.
		}
		if w.dice.IntN(5) == 0 {
			w.pause(50 * time.Millisecond)
		}
		if seen.to < awaited {
			continue
		}
		if left--; left < 0 || w.line.leaving.Load() {
			return nil
		}
		value, before := w.value(own), w.latest.Load()
		put, err := w.kv().Put(ctx, &pb.PutRequest{Key: []byte(own.String()), Value: value})
		if err == nil {
			err = w.wrote("put of a watched key", own, put.Header.Revision, before, value)
		}
		if err != nil {
			return err
		}
		awaited = put.Header.Revision
		if w.dice.IntN(2) == 0 {
			progress := &pb.WatchRequest{RequestUnion: &pb.WatchRequest_ProgressRequest{ProgressRequest: &pb.WatchProgressRequest{}}}
			if err := stream.Send(progress); err != nil && !errors.Is(err, io.EOF) {
				return err
			}
		}
	}
}

// lease grants a lease, attaches a key, renews the lease and revokes it.
func (w *worker) lease(ctx context.Context) error {
	leases := pb.NewLeaseClient(w.line)
	lease, err := leases.LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: int64(crowdTimeout / time.Second)})
	if err != nil {
		return err
	}
	// Use a separate key, because an earlier cancelled put might still overwrite one of the worker's usual keys.
	at, before := w.key(), w.latest.Load()
	at.name = fmt.Sprintf("%s-lease-%d", w.name, w.puts)
	value := w.value(at)
	resp, err := w.kv().Put(ctx, &pb.PutRequest{Key: []byte(at.String()), Value: value, Lease: lease.ID})
	if err == nil {
		err = w.wrote("put with a lease", at, resp.Header.Revision, before, value)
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
		return w.wrong("the keep-alive of lease %d returned %v", lease.ID, alive)
	}
	revoked, err := leases.LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: lease.ID})
	if err != nil {
		return err
	}
	return w.wrote("revoked lease", at, revoked.Header.Revision, resp.Header.Revision, nil)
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
		{"both", 3, w.both},
		{"forbidden", 3, w.forbidden},
		{"list", 5, w.list},
		{"watch", 4, w.watch},
		{"lease", 2, w.lease},
	}
	sum := 0
	for _, c := range all {
		sum += c.share
	}
	for !w.line.leaving.Load() && w.ctx.Err() == nil {
		n := w.dice.IntN(sum)
		for _, c := range all {
			if n -= c.share; n < 0 {
				w.call(c.what, c.do)
				break
			}
		}
	}
}

// visit connects a client, runs its workers for a while, and disconnects in one of several ways.
func (c *crowd) visit(client string, dice *rand.Rand, workers []*worker) {
	l := c.dial(client)
	ctx, cancel := context.WithCancel(c.t.Context())
	defer cancel()
	var working sync.WaitGroup
	for _, w := range workers[:1+dice.IntN(len(workers))] {
		w.line, w.ctx = l, ctx
		working.Go(w.work)
	}
	pause := func(most time.Duration) { <-clock.Real{}.After(time.Duration(dice.Int64N(int64(most)))) }
	silent := time.Second
	if c.allowStalls && dice.IntN(4) == 0 {
		silent = 3 * maxSeatHoldTime / 2 // A stall longer than maxSeatHoldTime makes lists lose their seats.
	}
	pause(1500 * time.Millisecond)
	switch dice.IntN(6) {
	case 0: // The client finishes its calls.
	case 1: // The client cancels all calls.
		l.leaving.Store(true)
		cancel()
	case 2: // The client closes the connection.
		l.leaving.Store(true)
		l.severed.Store(true)
		_ = l.Close()
	case 3: // The client resets the connection.
		l.leaving.Store(true)
		l.breakOff()
	case 4: // The client stops reading for a while.
		release := l.hold()
		pause(silent)
		release()
		pause(time.Second)
	case 5: // The client stops reading, and then resets the connection.
		release := l.hold()
		pause(silent)
		l.leaving.Store(true)
		l.breakOff()
		release()
	}
	l.leaving.Store(true)
	working.Wait()
	_ = l.Close()
}
