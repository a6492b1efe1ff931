package locksvc

import (
	"context"
	"errors"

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
	// leader is the key of the leader that the client has last been sent, or nil.
	leader []byte
	// revision is the revision up to which the client is informed.
	revision int64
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
		if err = o.sendCurrent(ctx); err == nil && o.leader == nil {
			err = o.awaitLeader(ctx)
		}
		if err == nil {
			err = o.followLeader(ctx)
		}
	}
	if _, isCanceled := errors.AsType[watchCanceledError](err); isCanceled || errors.Is(err, errUnreadable) {
		return ctx.Err()
	}
	if stall.IsStall(err) || errors.Is(err, loopback.ErrAbandoned) {
		transport.DropUnsent(ctx) // The claim that has counted the unread message has ended.
	}
	return err
}

// sendCurrent reads the leader, and sends it if there is one.
func (o *observer) sendCurrent(ctx context.Context) error {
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
	switch {
	case resp.Kv == nil:
		return nil
	case !claim.Trim():
		return o.send(resp)
	}
	guard := s.Stalls.NewGuard(stall.Limits{
		Method: electionpb.Election_Observe_FullMethodName, IsMemoryWanted: s.Memory.HasWaiters, Claim: &claim.Claim, Context: ctx,
	})
	return guard.Wait(func() error { return o.send(resp) })
}

// awaitLeader waits for the first candidate of an empty election, and sends it.
func (o *observer) awaitLeader(ctx context.Context) error {
	r := &pb.WatchCreateRequest{
		Key: o.queue.prefix, RangeEnd: o.queue.end, StartRevision: o.revision + 1,
		Filters: []pb.WatchCreateRequest_FilterType{pb.WatchCreateRequest_NODELETE},
	}
	return o.server.Client.watch(ctx, r, func(header *pb.ResponseHeader, ev *mvccpb.Event) error {
		o.leader = ev.Kv.Key
		o.revision = ev.Kv.ModRevision
		header.Revision = o.revision // The response may have later events too.
		if err := o.send(&electionpb.LeaderResponse{Header: header, Kv: ev.Kv}); err != nil {
			return err
		}
		return errWatchDone
	})
}

// followLeader sends the leader's values until its key is deleted.
func (o *observer) followLeader(ctx context.Context) error {
	r := &pb.WatchCreateRequest{Key: o.leader, StartRevision: o.revision + 1}
	return o.server.Client.watch(ctx, r, func(header *pb.ResponseHeader, ev *mvccpb.Event) error {
		if ev.Type == mvccpb.Event_DELETE {
			return errWatchDone
		}
		return o.send(&electionpb.LeaderResponse{Header: header, Kv: ev.Kv})
	})
}

// send returns when the message has nearly left the memory, because its claim ends then.
func (o *observer) send(resp *electionpb.LeaderResponse) error {
	defer transport.WaitSent(o.stream.Context())
	return o.stream.Send(resp)
}
