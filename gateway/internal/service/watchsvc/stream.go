package watchsvc

import (
	"cmp"
	"context"
	"errors"
	"io"
	"log/slog"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"

	"github.com/pebbledash/pebbledash/gateway/internal/memory"
	"github.com/pebbledash/pebbledash/gateway/internal/rpcerr"
	"github.com/pebbledash/pebbledash/gateway/internal/transport"
	"github.com/pebbledash/pebbledash/gateway/internal/users"
	"github.com/pebbledash/pebbledash/gateway/watchcache"
	"github.com/pebbledash/pebbledash/pkg/clock"
)

// An InterceptedStream is the stream that the server's interceptor passes to the handler. For speed, the service uses
// the transport's stream below it directly, and then reports the messages that the interceptor has not seen.
type InterceptedStream interface {
	grpc.ServerStream
	// Unwrap returns the transport's stream.
	Unwrap() grpc.ServerStream
	// CountReceived counts a request that did not pass RecvMsg.
	CountReceived(m any)
	// CountSent counts a response that did not pass SendMsg.
	CountSent()
}

// watchStream is the state of one Watch call. It belongs to the goroutine that runs ws.serve. The channels and atomic
// fields are shared with other goroutines.
type watchStream struct {
	server *Server
	rpc    watchRPC
	// ctx is the context of rpc. It also ends if the stream loses its share.
	ctx   context.Context //nolint:containedctx // It is the call's.
	share *share
	// caller has the users and roles with which the watches were last checked. It is zero before the first watch.
	caller users.Caller
	// stopAwait, if not nil, keeps the next change of users or roles from waking the stream.
	stopAwait func() bool
	// intercepted is the stream below rpc. It counts the messages that bypass rpc.
	intercepted InterceptedStream
	// asyncReceiver is used to receive requests without blocking. It is nil if the transport does not support this, or if
	// the client has finished sending.
	asyncReceiver transport.AsyncReceiver
	// requests and recvErr carry the results of the goroutine ws.receive, which runs only if the transport has no
	// AsyncReceiver.
	requests chan *pb.WatchRequest
	recvErr  chan error
	// corker lets the streams of one connection share a socket write. It is nil on the loopback.
	corker transport.Corker
	// readier is nil on the loopback, and if the messages are compressed.
	readier transport.Readier

	// woken is set by ws.wake to tell ws.handlePending that there may be work.
	woken atomic.Bool
	// progressWanted is set while a watch might owe its client a progress notification; see pushProgress.
	progressWanted atomic.Bool
	// allWantedRev is a revision that all progressWatches are to report, or 0; see takeAllWantedRev.
	allWantedRev atomic.Int64
	// isResumed is set to let the paused watches try again; see pressure.go.
	isResumed atomic.Bool
	// mayReadOnce lets the stream read the store once, whatever the pressure is.
	mayReadOnce bool
	// passes counts the calls of handlePending.
	passes  uint
	events  *watchcache.Stream
	watches map[int64]*watch
	nextID  int64
	// endedIDs holds the IDs of the watches that the server has ended. As in etcd, such an ID stays in use until the
	// client cancels it.
	endedIDs map[int64]struct{}
	// progressWatches holds the watches that want progress notifications.
	progressWatches map[*watch]struct{}
	// ticker drives the periodic notifications. It is nil until a watch asks for them.
	ticker clock.Ticker
	ticks  <-chan time.Time

	// claim is the memory of the current delivery.
	claim memory.Claim
	// claimedBytes is the size that claim is known to have. It is 0 only if claim holds nothing.
	claimedBytes int
	// isClaimKept is set from a wait for memory until the delivery that needs it.
	isClaimKept bool
	// copies is how often a message is in memory on its way to the client.
	copies int
	// mayBorrow is set if the stream takes spare memory for longer deliveries.
	mayBorrow bool
	// unconfirmedBytes is the size of the messages that might not have reached the socket.
	unconfirmedBytes int

	// These two fields are scratch space for sending events.
	delivery watchcache.Delivery
	message  eventsMessage
}

// wake wakes the stream's goroutine, which then calls ws.handlePending. Any goroutine may call wake.
func (ws *watchStream) wake() {
	ws.woken.Store(true)
	ws.events.Notify()
}

// initTransport arranges for ws.wake to be called when a request arrives. If possible, it also lets the stream share
// socket writes with other streams.
func (ws *watchStream) initTransport() {
	if rpc, ok := ws.rpc.(*grpc.GenericServerStream[pb.WatchRequest, pb.WatchResponse]); ok {
		ws.intercepted, _ = rpc.ServerStream.(InterceptedStream)
	}
	if ws.intercepted != nil {
		inner := ws.intercepted.Unwrap()
		if ws.corker, _ = inner.(transport.Corker); ws.corker != nil {
			ws.corker.UseCorks()
			ws.events.OnFanOut(ws.corker.Cork)
		}
		if transport.CanSendLong(ws.rpc.Context()) {
			ws.readier, _ = inner.(transport.Readier)
		}
		if ws.asyncReceiver, _ = inner.(transport.AsyncReceiver); ws.asyncReceiver != nil {
			ws.asyncReceiver.OnArrival(ws.wake)
			return
		}
	}
	ws.requests = make(chan *pb.WatchRequest, maxWatchRequests)
	ws.recvErr = make(chan error, 1)
	go ws.receive()
}

// next returns the next received request, or nil if there is none.
func (ws *watchStream) next(ctx context.Context) (*pb.WatchRequest, error) {
	if ws.asyncReceiver == nil {
		select {
		case r := <-ws.requests:
			return r, nil
		default:
			return nil, nil
		}
	}
	r := new(pb.WatchRequest)
	ok, err := ws.asyncReceiver.TryRecvMsg(r)
	switch {
	case ok:
		ws.intercepted.CountReceived(r)
		return r, nil
	case errors.Is(err, io.EOF):
		ws.asyncReceiver = nil // The client has no more requests, but still receives events.
		return nil, nil
	case err != nil:
		ws.server.StreamFailed(ctx, err, ws.server.cfg.ReceiveFailures)
	}
	return nil, err
}

// receive reads requests from the stream and passes them to ws.serve, until the call ends.
func (ws *watchStream) receive() {
	defer ws.wake()
	defer func() {
		if p := recover(); p != nil {
			ws.recvErr <- ws.server.PanicError(pb.Watch_Watch_FullMethodName, p)
		}
	}()
	ctx := ws.rpc.Context()
	for {
		r, err := ws.rpc.Recv()
		if errors.Is(err, io.EOF) {
			return // The client has no more requests, but still receives events.
		}
		if err != nil {
			ws.server.StreamFailed(ctx, err, ws.server.cfg.ReceiveFailures)
			ws.recvErr <- err
			return
		}
		select {
		case ws.requests <- r:
			ws.wake()
		case <-ctx.Done():
			return
		}
	}
}

// serve is the stream's main loop. It answers requests and sends events until the call ends.
func (ws *watchStream) serve(ctx context.Context) error {
	d := &ws.delivery
	for {
		if err := ws.handlePending(ctx); err != nil {
			return err
		}
		status, err := ws.events.Next(ctx, d)
		// Check after the events were taken, so that none is newer than the check.
		if err := ws.recheck(); err != nil {
			return err
		}
		switch {
		case errors.Is(err, watchcache.ErrClosed), err != nil && ws.server.IsStopping():
			ws.notifyBeforeStop()
			return rpctypes.ErrGRPCStopped
		case err != nil && ctx.Err() != nil:
			return ctx.Err()
		case err != nil:
			ws.server.Log.Warn("ended a watch stream: cannot read its events", slog.Any("error", err))
			return rpcerr.ToGRPC(err)
		case status == watchcache.Ready:
			if ws.corker != nil && ws.events.InCycle() {
				ws.corker.Cork()
			}
			ws.isClaimKept = false
			err = ws.deliver(ctx, d)
		}
		if err == nil && (!ws.isClaimKept || status == watchcache.Idle) {
			ws.release()
		}
		if ws.corker != nil && !ws.events.InCycle() {
			ws.corker.Uncork()
		}
		if err == nil {
			err = ws.pushProgress(status == watchcache.Idle)
		}
		if err == nil && status == watchcache.Idle {
			err = ws.wait()
		}
		if err != nil {
			return err
		}
	}
}

// wait blocks until the stream may have work. Keep the select small: each channel adds to the cost of every event.
func (ws *watchStream) wait() error {
	if ws.claim.HasLag() {
		began := ws.server.Clock.Now()
		defer func() { ws.claim.Rest(ws.server.Clock.Since(began)) }()
	}
	if ws.ticks == nil {
		<-ws.events.Wake()
		return nil
	}
	select {
	case <-ws.events.Wake():
		return nil
	case <-ws.ticks:
		return ws.tick()
	}
}

// deliveriesPerTick is how many batches of events a busy stream sends between two checks of its progress ticker.
const deliveriesPerTick = 16

// handlePending handles new requests and periodic progress notifications. It fails if the RPC has ended or the server
// is stopping.
func (ws *watchStream) handlePending(ctx context.Context) error {
	if ws.passes++; ws.ticks != nil && ws.passes%deliveriesPerTick == 0 {
		select {
		case <-ws.ticks:
			if err := ws.tick(); err != nil {
				return err
			}
		default:
		}
	}
	// Skip the checks below if nothing has happened. ws.woken is set whenever a request arrives, the store compacts, the
	// RPC ends or the server stops.
	if !ws.woken.Load() {
		return nil
	}
	ws.woken.Store(false) // NB: clear ws.woken before the loop, so that a request that arrives during the loop is not missed.
	ws.takeAllWantedRev()
	ws.maybeResume()
	for handled := 0; ; handled++ {
		if handled == maxWatchRequests {
			ws.wake() // Give events a chance to be sent before handling the remaining requests.
			break
		}
		r, err := ws.next(ctx)
		if err != nil {
			return err
		}
		if r == nil {
			break
		}
		isProgress := r.GetProgressRequest() != nil // NB: r may be long, and must not stay in memory while the answer waits.
		if err := ws.handle(r); err != nil {
			return err
		}
		if isProgress {
			// Exit the loop, so that the progress request is answered before the next request is handled. The next
			// request might cancel the stream's last watch, and the progress request would then be dropped. ws.wake
			// makes sure that the remaining requests are handled later.
			ws.wake()
			break
		}
	}
	select {
	case err := <-ws.recvErr:
		return err
	case <-ctx.Done():
		return ctx.Err()
	case <-ws.server.Stopping:
		ws.notifyBeforeStop()
		return rpctypes.ErrGRPCStopped
	default:
		return nil
	}
}

func (ws *watchStream) handle(r *pb.WatchRequest) error {
	switch u := r.RequestUnion.(type) {
	case *pb.WatchRequest_CreateRequest:
		if u.CreateRequest != nil {
			return ws.create(u.CreateRequest)
		}
	case *pb.WatchRequest_CancelRequest:
		if u.CancelRequest != nil {
			return ws.cancel(u.CancelRequest.WatchId)
		}
	case *pb.WatchRequest_ProgressRequest:
		ws.events.RequestProgress()
	default:
		// As in etcd, an unknown request does not end the stream.
		ws.server.Log.Info("ignored a watch request of an unknown kind")
	}
	return nil
}

// create starts a watch, and confirms it with a response. If r has no start revision, the watch begins right after the
// revision in that response's header.
func (ws *watchStream) create(r *pb.WatchCreateRequest) error {
	// kube-apiserver has a stream for each resource.
	if flowOf := ws.server.cfg.FlowOf; flowOf != nil {
		ws.claim.SetFlow(flowOf(r.Key))
	}
	key := r.Key
	end := r.RangeEnd
	if len(key) == 0 {
		key = []byte{0} // An empty key means the smallest possible key.
	}
	fromKey := len(end) == 1 && end[0] == 0
	if r.StartRevision < 0 {
		return ws.refuse(rpctypes.ErrorDesc(rpctypes.ErrGRPCCompacted))
	}
	by, refusal := ws.server.Users.CheckLocal(ws.rpc.Context(), func(by users.Caller) error { return by.CheckRange(key, end) })
	// If a change has ended the stream's token, end the stream instead of refusing the watch. The client then logs in again.
	if err := ws.recheck(); err != nil {
		return err
	}
	if refusal != nil {
		return ws.refuse(rpcerr.ToGRPC(refusal).Error())
	}
	// The next recheck must cover each change after the check of this watch.
	if len(ws.watches) == 0 || by.State.Version() < ws.caller.State.Version() {
		ws.setCaller(by)
	}
	switch {
	case len(end) > 0 && !fromKey && string(key) >= string(end):
		return ws.refuse(reasonEmptyRange)
	case r.WatchId != autoWatchID && ws.inUse(r.WatchId):
		return ws.refuse(reasonDuplicateID)
	}
	w := &watch{id: r.WatchId, prevKV: r.PrevKv, fragment: r.Fragment, quiet: true, key: key, end: end, since: by.ReadableSince(key, end)}
	options := watchcache.Watch{Key: key, End: end, Start: r.StartRevision, Previous: r.PrevKv, Owner: w}
	for _, f := range r.Filters {
		switch f {
		case pb.WatchCreateRequest_NOPUT:
			options.NoPut = true
		case pb.WatchCreateRequest_NODELETE:
			options.NoDelete = true
		}
	}
	revision, ok := ws.add(w, options)
	if !ok {
		ws.server.cfg.OnRefusal("too many watches", slog.String("client", clientOf(ws.ctx).name))
		if len(ws.watches) == 0 || ws.ctx.Err() != nil {
			// A client tries a stream again, but not a refused watch. No other watch suffers from the end of this stream.
			return errTooManyStreams
		}
		return ws.refuse(rpctypes.ErrorDesc(rpctypes.ErrGRPCRequestTooManyRequests))
	}
	if r.WatchId == autoWatchID {
		for ws.inUse(ws.nextID) {
			ws.nextID++
		}
		w.id = ws.nextID
		ws.nextID++
	}
	ws.watches[w.id] = w
	if r.ProgressNotify {
		w.progress.reportedRev.Store(max(r.StartRevision-1, 0))
		ws.progressWatches[w] = struct{}{}
		ws.server.progressStreams.add(ws)
		ws.startTicker()
		ws.server.cfg.Resources.maybeAdd(ws, w, r)
	}
	start := cmp.Or(r.StartRevision, revision+1)
	err := ws.send(&pb.WatchResponse{Header: ws.server.Header(revision), WatchId: w.id, Created: true})
	if err == nil && start < w.since {
		// To the caller, the revisions before its right are compacted.
		return ws.cancelBefore(w, w.since)
	}
	return err
}

// add gives w a watcher, and returns the current revision. It returns false if there is no room for the watch.
func (ws *watchStream) add(w *watch, options watchcache.Watch) (revision int64, ok bool) {
	w.bytes = watchBytes + len(options.Key) + len(options.End)
	if !ws.share.grow(w.bytes) {
		return 0, false
	}
	var err error
	if w.watcher, revision, err = ws.events.Add(options); err != nil {
		ws.share.shrink(w.bytes)
	}
	return revision, err == nil
}

func (ws *watchStream) inUse(id int64) bool {
	_, ended := ws.endedIDs[id]
	return ended || ws.watches[id] != nil
}

// refuse tells the client that the requested watch cannot be created.
func (ws *watchStream) refuse(reason string) error {
	return ws.send(&pb.WatchResponse{
		Header: ws.server.Header(0), WatchId: noWatchID, Created: true, Canceled: true, CancelReason: reason,
	})
}

// cancel ends a watch. As in etcd, an unknown ID gets no response.
func (ws *watchStream) cancel(id int64) error {
	if !ws.inUse(id) {
		return nil
	}
	delete(ws.endedIDs, id)
	if w := ws.watches[id]; w != nil {
		ws.events.Remove(w.watcher)
		ws.forget(w)
	}
	return ws.send(&pb.WatchResponse{Header: ws.server.Header(0), WatchId: id, Canceled: true})
}

func (ws *watchStream) forget(w *watch) {
	ws.share.shrink(w.bytes)
	delete(ws.watches, w.id)
	delete(ws.progressWatches, w)
	ws.server.cfg.Resources.remove(w)
}

// cancelCompacted ends w, because w needs a revision that has been compacted. It notifies the client.
func (ws *watchStream) cancelCompacted(w *watch, revision int64) error {
	ws.end(w)
	// As in etcd, the response has no CancelReason. The header has a revision, which etcd omits.
	return ws.send(&pb.WatchResponse{
		Header: ws.server.Header(0), WatchId: w.id, Canceled: true, CompactRevision: revision,
	})
}

// end terminates a watch from the server's side. The watch's ID stays reserved until the client sends a cancel request,
// or until the stream has too many reserved IDs (maxEndedIDs).
func (ws *watchStream) end(w *watch) {
	ws.forget(w)
	if len(ws.endedIDs) >= maxEndedIDs {
		clear(ws.endedIDs)
	}
	ws.endedIDs[w.id] = struct{}{}
}
