package locksvc

import (
	"cmp"
	"context"
	"errors"
	"sync"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/gateway/electionpb"
	"github.com/pebbledash/pebbledash/gateway/internal/loopback"
	"github.com/pebbledash/pebbledash/gateway/internal/memory"
	"github.com/pebbledash/pebbledash/gateway/internal/service"
	"github.com/pebbledash/pebbledash/gateway/internal/stall"
	"github.com/pebbledash/pebbledash/gateway/internal/transport"
)

// errUnreadable means that an observer cannot read its election.
var errUnreadable = errors.New("locksvc: cannot read the leader")

// An observer is the state of one Observe call.
type observer struct {
	server *ElectionServer
	stream grpc.ServerStreamingServer[electionpb.LeaderResponse]
	queue  queue
	// isLeaderKnown is set from a read of the leader until the deletion of its key.
	isLeaderKnown bool
	// leader is the key of the leader that the client has last been sent, or nil.
	leader []byte
	// revision is the revision up to which the client is informed.
	revision int64
	// sendPending, if not nil, sends the long value that has last been offered.
	sendPending func() error
}

// Observe streams each new leader and value until the call ends. As in etcd, the stream ends without an error if the
// election cannot be read or watched. But a lack of memory or seats is an error.
func (s *ElectionServer) Observe(r *electionpb.LeaderRequest, stream grpc.ServerStreamingServer[electionpb.LeaderResponse]) (err error) {
	ctx, end := s.Client.untilStop(stream.Context())
	defer end(&err)
	nameClaim := s.Claims.New(ctx, 1)
	defer nameClaim.Close()
	if err := countName(nameClaim, r.Name); err != nil {
		return err
	}
	o := &observer{server: s, stream: stream, queue: queueOf(r.Name)}
	for err == nil {
		err = o.step(ctx)
	}
	if _, isCanceled := errors.AsType[watchCanceledError](err); isCanceled || errors.Is(err, errUnreadable) {
		return ctx.Err()
	}
	if stall.IsStall(err) || errors.Is(err, loopback.ErrAbandoned) {
		transport.DropUnsent(ctx) // The claim that has counted the unread message has ended.
	}
	return err
}

// step does what is due next.
func (o *observer) step(ctx context.Context) error {
	switch send := o.sendPending; {
	case send != nil:
		o.sendPending = nil
		return send()
	case !o.isLeaderKnown:
		o.isLeaderKnown = true
		return o.readCurrent(ctx)
	case o.leader == nil:
		return o.awaitLeader(ctx)
	}
	return o.followLeader(ctx)
}

// readCurrent reads the leader, and offers it if there is one.
func (o *observer) readCurrent(ctx context.Context) error {
	s := o.server
	claim := s.Claims.New(ctx, service.CopiesOf(ctx, nil))
	defer claim.Close()
	claim.SetFlow(s.Claims.FlowOf(o.queue.prefix))
	var resp *electionpb.LeaderResponse
	err := claim.Run(func() error {
		read, err := s.readLeader(claim, o.queue)
		if err != nil && status.Code(err) != codes.ResourceExhausted {
			return errUnreadable
		}
		// A short answer is free to the read, but thousands of observers might leave it unread.
		if bytes := proto.Size(read); bytes > maxUncountedBytes && claim.IsFree(bytes) {
			err = claim.Expect(memory.FreeBytes + 1)
		}
		if err == nil {
			resp = read
		}
		return err
	})
	if err != nil {
		return err
	}
	o.leader = resp.Kv.GetKey()
	o.revision = resp.Header.Revision
	if resp.Kv == nil {
		return nil
	}
	return o.offer(ctx, resp.Header, resp.Kv)
}

// awaitLeader waits for the first candidate of an empty election, and offers it.
func (o *observer) awaitLeader(ctx context.Context) error {
	r := &pb.WatchCreateRequest{
		Key: o.queue.prefix, RangeEnd: o.queue.end, StartRevision: o.revision + 1,
		Filters: []pb.WatchCreateRequest_FilterType{pb.WatchCreateRequest_NODELETE},
	}
	return o.server.Client.watch(ctx, r, func(header *pb.ResponseHeader, ev *mvccpb.Event) error {
		o.leader = ev.Kv.Key
		o.revision = ev.Kv.ModRevision
		header.Revision = o.revision // The response may have later events too.
		return cmp.Or(o.offer(ctx, header, ev.Kv), errWatchDone)
	})
}

// followLeader offers the leader's values until one is long, or its key is deleted.
func (o *observer) followLeader(ctx context.Context) error {
	r := &pb.WatchCreateRequest{Key: o.leader, StartRevision: o.revision + 1}
	return o.server.Client.watch(ctx, r, func(header *pb.ResponseHeader, ev *mvccpb.Event) error {
		o.revision = ev.Kv.ModRevision
		if ev.Type == mvccpb.Event_DELETE {
			o.isLeaderKnown = false
			return errWatchDone
		}
		if err := o.offer(ctx, header, ev.Kv); err != nil || !isLong(ev.Kv) {
			return err
		}
		return errWatchDone
	})
}

func isLong(kv *mvccpb.KeyValue) bool { return proto.Size(kv) > maxUncountedBytes }

// offer sends a short value. It leaves a long one to sendPending, so that the read or the watch can give back its memory.
func (o *observer) offer(ctx context.Context, header *pb.ResponseHeader, kv *mvccpb.KeyValue) error {
	if !isLong(kv) {
		return o.send(&electionpb.LeaderResponse{Header: header, Kv: kv})
	}
	v, release := o.server.holdValue(ctx, kv)
	release = sync.OnceFunc(release)
	// An abandoned watch may get here after the call's end.
	stop := context.AfterFunc(ctx, release)
	o.sendPending = func() error {
		defer release()
		defer stop()
		s := o.server
		guard := s.Stalls.NewGuard(stall.Limits{
			Method: electionpb.Election_Observe_FullMethodName, IsMemoryWanted: s.Memory.HasWaiters, Claim: &v.claim, Context: ctx,
		})
		return guard.Wait(func() error { return o.send(v.message(header)) })
	}
	return nil
}

// send returns when the message has nearly left the memory, because its claim ends then.
func (o *observer) send(m any) error {
	defer transport.WaitSent(o.stream.Context())
	return o.stream.SendMsg(m)
}
