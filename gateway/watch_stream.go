package gateway

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"

	"github.com/pebbledash/pebbledash/gateway/transport"
	"github.com/pebbledash/pebbledash/gateway/watchcache"
	"github.com/pebbledash/pebbledash/pkg/clock"
)

// watchStream is the state of one Watch call. It belongs to the goroutine that runs serve, except for the channels and
// atomics.
type watchStream struct {
	server *watchServer
	rpc    watchRPC
	// underlying is the call's gRPC stream, used when polling for requests. It is nil if the transport cannot poll, or
	// if the client has finished sending.
	underlying *serverStream
	// arrivals is used to receive requests without blocking. It is nil if the transport does not support this.
	arrivals transport.AsyncReceiver
	// requests and recvErr are fed by the receive goroutine, which runs only if arrivals is nil.
	requests chan *pb.WatchRequest
	recvErr  chan error
	// corker lets the streams of one connection share a socket write. It is nil with grpc-go.
	corker transport.Corker

	// woken is set by ws.wake to tell ws.handlePending that there may be work.
	woken atomic.Bool
	// progressWanted is set while kube-apiserver may be waiting for a progress notification; see pushProgress.
	progressWanted atomic.Bool
	// turn counts the calls of handlePending.
	turn    uint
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

	// These two fields are scratch space for sending events.
	delivery watchcache.Delivery
	message  eventsMessage
}

// wake wakes the stream's goroutine, which then calls ws.handlePending. Any goroutine may call wake.
func (ws *watchStream) wake() {
	ws.woken.Store(true)
	ws.events.Poke()
}

// connect arranges for ws.wake to be called when a request arrives. If possible, it also lets the stream share socket
// writes with other streams.
func (ws *watchStream) connect() {
	if rpc, ok := ws.rpc.(*grpc.GenericServerStream[pb.WatchRequest, pb.WatchResponse]); ok {
		if below, ok := rpc.ServerStream.(*serverStream); ok {
			if ws.corker, _ = below.ServerStream.(transport.Corker); ws.corker != nil {
				ws.corker.UseCorks()
				ws.events.OnFanOut(ws.corker.Cork)
			}
			if arrivals, ok := below.ServerStream.(transport.AsyncReceiver); ok {
				ws.underlying, ws.arrivals = below, arrivals
				arrivals.OnArrival(ws.wake)
				return
			}
		}
	}
	ws.requests, ws.recvErr = make(chan *pb.WatchRequest, maxWatchRequests), make(chan error, 1)
	go ws.receive()
}

// next returns the next received request, or nil if there is none.
func (ws *watchStream) next(ctx context.Context) (*pb.WatchRequest, error) {
	if ws.underlying == nil {
		select {
		case r := <-ws.requests:
			return r, nil
		default:
			return nil, nil
		}
	}
	r := new(pb.WatchRequest)
	ok, err := ws.arrivals.TryRecvMsg(r)
	switch {
	case ok:
		ws.underlying.received(r)
		return r, nil
	case errors.Is(err, io.EOF):
		ws.underlying = nil // The client has no more requests, but still receives events.
		return nil, nil
	case err != nil:
		ws.server.streamFailed(ctx, err, ws.server.metrics.watchFailures.receive)
	}
	return nil, err
}

// receive reads requests from the stream and passes them to ws.serve, until the call ends.
func (ws *watchStream) receive() {
	defer ws.wake()
	defer func() {
		if p := recover(); p != nil {
			ws.recvErr <- ws.server.panicError(pb.Watch_Watch_FullMethodName, p)
		}
	}()
	ctx := ws.rpc.Context()
	for {
		r, err := ws.rpc.Recv()
		if errors.Is(err, io.EOF) {
			return // The client has no more requests, but still receives events.
		}
		if err != nil {
			ws.server.streamFailed(ctx, err, ws.server.metrics.watchFailures.receive)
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

// serve answers requests and sends events until the call ends.
func (ws *watchStream) serve(ctx context.Context) error {
	d := &ws.delivery
	for {
		if err := ws.handlePending(ctx); err != nil {
			return err
		}
		status, err := ws.events.Next(ctx, d)
		switch {
		case errors.Is(err, watchcache.ErrClosed):
			return rpctypes.ErrGRPCStopped
		case err != nil && ctx.Err() != nil:
			return ctx.Err()
		case err != nil:
			ws.server.log.Warn("ended a watch stream: cannot read its events", slog.Any("error", err))
			return toGRPC(err)
		case status == watchcache.Ready:
			if ws.corker != nil && ws.events.InCycle() {
				ws.corker.Cork()
			}
			err = ws.deliver(ctx, d)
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
	if ws.turn++; ws.ticks != nil && ws.turn%deliveriesPerTick == 0 {
		select {
		case <-ws.ticks:
			if err := ws.tick(); err != nil {
				return err
			}
		default:
		}
	}
	// Skip the checks below if nothing has happened. ws.woken is set whenever a request arrives, the RPC ends or the
	// server stops.
	if !ws.woken.Load() {
		return nil
	}
	ws.woken.Store(false) // NB: clear ws.woken before the loop, so that a request that arrives during the loop is not missed.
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
		if err := ws.handle(r); err != nil {
			return err
		}
		if r.GetProgressRequest() != nil {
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
	case <-ws.server.stopping:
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
		ws.server.log.Info("ignored a watch request of an unknown kind")
	}
	return nil
}

// create starts a watch. If r has no start revision, the watch begins right after the revision in the response's
// header.
func (ws *watchStream) create(r *pb.WatchCreateRequest) error {
	key, end := r.Key, r.RangeEnd
	if len(key) == 0 {
		key = []byte{0} // An empty key means the smallest possible key.
	}
	fromKey := len(end) == 1 && end[0] == 0
	if r.StartRevision < 0 {
		return ws.refuse(rpctypes.ErrorDesc(rpctypes.ErrGRPCCompacted))
	}
	// The stream's credentials are checked for each new watch. As in etcd, a running watch is not checked again.
	if err := ws.server.checkPermission(ws.rpc.Context(), func(by Caller) error { return by.CheckRange(key, end) }); err != nil {
		return ws.refuse(err.Error())
	}
	switch {
	case len(end) > 0 && !fromKey && string(key) >= string(end):
		return ws.refuse(reasonEmptyRange)
	case r.WatchId != autoWatchID && ws.inUse(r.WatchId):
		return ws.refuse(reasonDuplicateID)
	}
	w := &watch{id: r.WatchId, prevKV: r.PrevKv, fragment: r.Fragment, notify: r.ProgressNotify, quiet: true}
	options := watchcache.Watch{Key: key, End: end, Start: r.StartRevision, Previous: r.PrevKv, Owner: w}
	for _, f := range r.Filters {
		switch f {
		case pb.WatchCreateRequest_NOPUT:
			options.NoPut = true
		case pb.WatchCreateRequest_NODELETE:
			options.NoDelete = true
		}
	}
	watcher, revision, err := ws.events.Add(options)
	if err != nil {
		ws.server.refusals.add("too many watches", slog.Any("error", err))
		return ws.refuse(rpctypes.ErrorDesc(rpctypes.ErrGRPCRequestTooManyRequests))
	}
	w.watcher = watcher
	if r.WatchId == autoWatchID {
		for ws.inUse(ws.nextID) {
			ws.nextID++
		}
		w.id = ws.nextID
		ws.nextID++
	}
	ws.watches[w.id] = w
	if w.notify {
		ws.progressWatches[w] = struct{}{}
		ws.startTicker()
		ws.maybeAddResourceWatch(w, r)
	}
	return ws.send(&pb.WatchResponse{Header: ws.server.header(revision), WatchId: w.id, Created: true})
}

func (ws *watchStream) inUse(id int64) bool {
	_, ended := ws.endedIDs[id]
	return ended || ws.watches[id] != nil
}

// refuse tells the client that the requested watch cannot be created.
func (ws *watchStream) refuse(reason string) error {
	return ws.send(&pb.WatchResponse{
		Header: ws.server.header(0), WatchId: noWatchID, Created: true, Canceled: true, CancelReason: reason,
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
	return ws.send(&pb.WatchResponse{Header: ws.server.header(0), WatchId: id, Canceled: true})
}

func (ws *watchStream) forget(w *watch) {
	delete(ws.watches, w.id)
	delete(ws.progressWatches, w)
	ws.server.resourceWatches.remove(w)
}

// deliver sends d to the client: a watch's events, a watch's cancellation after a compaction, or a progress
// notification.
func (ws *watchStream) deliver(ctx context.Context, d *watchcache.Delivery) error {
	if d.Watcher == nil {
		for w := range ws.progressWatches {
			w.progress.reportedRev.Store(d.Revision)
		}
		return ws.send(&pb.WatchResponse{Header: ws.server.header(d.Revision), WatchId: noWatchID})
	}
	w := d.Watcher.Owner().(*watch)
	if d.Compacted != 0 {
		return ws.cancelCompacted(w, d.Compacted)
	}
	if d.Large {
		return ws.deliverLarge(ctx, w, d)
	}
	w.quiet = false
	w.progress.reportedRev.Store(d.Events[len(d.Events)-1].Revision())
	return ws.sendEvents(ctx, w, d)
}

// cancelCompacted ends w, because w needs a revision that has been compacted. It notifies the client.
func (ws *watchStream) cancelCompacted(w *watch, revision int64) error {
	ws.end(w)
	// As in etcd, the response has no CancelReason. Unlike in etcd, its header has a revision.
	return ws.send(&pb.WatchResponse{
		Header: ws.server.header(0), WatchId: w.id, Canceled: true, CompactRevision: revision,
	})
}

// end terminates a watch from the server's side. The watch's ID stays reserved until the client sends a cancel request.
func (ws *watchStream) end(w *watch) {
	ws.forget(w)
	if len(ws.endedIDs) >= maxEndedIDs {
		clear(ws.endedIDs)
	}
	ws.endedIDs[w.id] = struct{}{}
}

// maxMergedBytes limits the size of a response that combines several revisions. It is below the 4 MiB that gRPC clients
// accept by default.
const maxMergedBytes = 3 << 20

// sendEvents sends d's events in one or more responses, keeping the events of each revision together.
func (ws *watchStream) sendEvents(ctx context.Context, w *watch, d *watchcache.Delivery) error {
	m := &ws.message
	size := 0
	// m.events[revStart:] holds the events of the current revision. sizeBefore is the size of the earlier events, in
	// bytes.
	revStart, sizeBefore := 0, 0
	for i := 0; i < len(d.Events); i++ {
		e := d.Events[i]
		if i > 0 && e.Revision() != d.Events[i-1].Revision() {
			revStart, sizeBefore = len(m.events), size
		}
		ev, err := ws.encodeEvent(w, e)
		if err != nil {
			return err
		}
		m.events = append(m.events, ev)
		if size += len(ev); size > maxMergedBytes && revStart > 0 {
			current := slices.Clone(m.events[revStart:])
			m.events = slices.Delete(m.events, revStart, len(m.events))
			if err := ws.flushEvents(w, e.Revision()-1); err != nil {
				return err
			}
			m.events, size, revStart = append(m.events, current...), size-sizeBefore, 0
			sizeBefore = 0
		}
		if w.prevKV && size-sizeBefore > ws.server.cfg.Hub.MaxRevisionBytes() {
			first := i + 1 - len(m.events[revStart:])
			large := d.AsLarge(first)
			m.events = slices.Delete(m.events, revStart, len(m.events))
			if err := ws.flushAndDeliverLarge(ctx, w, large); err != nil {
				return err
			}
			i, size = first+len(large.Events)-1, 0
			if ended := ws.watches[w.id] != w; ended || i == len(d.Events)-1 {
				return nil
			}
		}
	}
	return ws.flushEvents(w, d.Revision)
}

// flushAndDeliverLarge sends the earlier revisions in ws.message, if there are any, and then the large revision d.
func (ws *watchStream) flushAndDeliverLarge(ctx context.Context, w *watch, d *watchcache.Delivery) error {
	if len(ws.message.events) > 0 {
		if err := ws.flushEvents(w, d.Revision-1); err != nil {
			return err
		}
	}
	ws.trim(&ws.message)
	return ws.deliverLarge(ctx, w, d)
}

// flushEvents sends the events in ws.message, with the given revision in the header.
func (ws *watchStream) flushEvents(w *watch, revision int64) (err error) {
	m := &ws.message
	m.id, m.fragment = w.id, false
	ws.server.headers.fill(&m.header, revision)
	if w.fragment {
		err = m.sendFragments(ws.server.cfg.MaxRequestBytes+recvOverhead, ws.sendMsg)
	} else {
		err = ws.sendMsg(m)
	}
	ws.trim(m)
	return err
}

// encodeEvent returns the encoding of an event, with the previous value if w asks for it.
func (ws *watchStream) encodeEvent(w *watch, e *watchcache.Event) ([]byte, error) {
	if !w.prevKV {
		return e.Wire(), nil
	}
	ev, err := ws.server.cfg.Hub.WithPrevious(e)
	if err != nil {
		ws.server.log.Warn("ended a watch stream: cannot read a previous value", slog.Any("error", err))
		return nil, toGRPC(err)
	}
	return ev, nil
}

// trim empties m.events, and drops the slice if it has grown very large.
func (ws *watchStream) trim(m *eventsMessage) {
	const keep = 1024
	clear(m.events)
	m.events = m.events[:0]
	if cap(m.events) > 2*keep {
		m.events = nil
	}
}

func (ws *watchStream) send(r *pb.WatchResponse) error { return ws.sendMsg(r) }

func (ws *watchStream) sendMsg(m any) error {
	err := ws.rpc.SendMsg(m)
	if err != nil {
		ws.server.streamFailed(ws.rpc.Context(), err, ws.server.metrics.watchFailures.send)
	}
	return err
}

// startTicker starts the periodic progress notifications. As in etcd, it adds jitter so that streams do not all send at
// once.
func (ws *watchStream) startTicker() {
	if ws.ticker != nil {
		return
	}
	interval := ws.server.interval
	interval += time.Duration(rand.Int64N(int64(interval) / 10)) //nolint:gosec // Jitter.
	ws.ticker = ws.server.clock.NewTicker(interval)
	ws.ticks = ws.ticker.C()
}

// tick sends a progress notification to each watch that is up to date and has had no events since the last tick.
func (ws *watchStream) tick() error {
	for w := range ws.progressWatches {
		if w.quiet {
			if revision, ok := ws.events.Synced(w.watcher); ok {
				if err := ws.notify(w, revision); err != nil {
					return err
				}
			}
		}
		w.quiet = true
	}
	return nil
}
