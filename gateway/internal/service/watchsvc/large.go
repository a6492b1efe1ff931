package watchsvc

import (
	"context"
	"errors"
	"log/slog"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/internal/grpccodec"
	"github.com/pebbledash/pebbledash/gateway/internal/pbencode"
	"github.com/pebbledash/pebbledash/gateway/internal/rpcerr"
	"github.com/pebbledash/pebbledash/gateway/internal/stall"
	"github.com/pebbledash/pebbledash/gateway/internal/transport"
	"github.com/pebbledash/pebbledash/gateway/watchcache"
)

// This file sends very large watch responses with bounded memory. One revision may have any number of events, and
// etcd's protocol requires them in a single response unless the client accepts fragments. The server handles such a
// response in one of these ways:
//
//   - One stream at a time may simply build its response in memory, if the memory for requests has room.
//   - Meanwhile, other streams read their events twice. The first pass computes the length, which gRPC sends first.
//     The second pass sends the message in parts.
//   - If the stream cannot send in parts (over the loopback, or with compression), the second pass builds the response in
//     memory instead. It first waits for that memory.
//   - If a response is too large for gRPC clients or for the memory, the server cancels the watch with a "compacted" error.
//     This error makes the client list the keys again, instead of retrying the same watch forever.
//
// The server ends the call if the client stops reading (gateway/internal/stall).

const (
	// Large responses are assembled in buffers of at least responseBufferBytes each.
	responseBufferBytes = 1 << 20
	// partBytes is the size of the parts in which a long response is sent. It equals that of a list.
	partBytes = 256 << 10

	reasonLargeRevision = "pebbledash: the events of one revision do not fit in a watch response: list the keys again, " +
		"or enable the watch's fragment option"
)

var (
	errLargeResponse = errors.New("watchsvc: a watch response is too long")
	errNoRoom        = errors.New("watchsvc: a watch response cannot be built in memory now")
	// errResponseChanged means that a response changed size between being measured and being sent. A compaction can
	// cause this by removing the events' previous values. The code Unavailable makes the client retry.
	errResponseChanged = status.Error(codes.Unavailable, "pebbledash: the size of a watch response changed while it was being sent")
)

// A shortError means that a response needs more memory than is free, and that its events are in memory. The stream must
// put them back before it waits.
type shortError struct{ bytes int }

func (shortError) Error() string { return "watchsvc: no memory for a watch response" }

// deliverLarge sends the events of a very large revision. If d has the events, it may return a [shortError].
func (ws *watchStream) deliverLarge(ctx context.Context, w *watch, d *watchcache.Delivery) error {
	if ws.corker != nil {
		// The connection may be holding back the messages of all its streams, to send them in one write. Release them
		// now, because sending a large revision takes a long time.
		ws.corker.Uncork()
	}
	if err := ws.reserve(ctx, ws.server.cfg.Hub.MaxRevisionBytes()); err != nil {
		return err
	}
	ws.claimedBytes = max(ws.claimedBytes, 1) // The claim may grow below, and must be released.
	send := ws.sendWhole
	if w.fragment {
		send = ws.sendInFragments
	}
	w.quiet = false
	compacted, err := send(ctx, w, d)
	switch {
	case compacted != 0:
		return ws.cancelCompacted(w, compacted)
	case errors.Is(err, errEarlierDeletion):
		return ws.cancelBefore(w, w.since+1)
	case errors.Is(err, errLargeResponse):
		ws.server.cfg.OnRefusal("a revision has more events than fit in a watch response", slog.Int64("revision", d.Revision))
		ws.events.Remove(d.Watcher)
		ws.end(w)
		// Set CompactRevision, because without it etcd's client does not report the cancellation to its caller.
		return ws.send(&pb.WatchResponse{
			Header: ws.server.Header(0), WatchId: w.id, Canceled: true, CancelReason: reasonLargeRevision,
			CompactRevision: d.Revision + 1,
		})
	case err == nil || ctx.Err() != nil || errors.As(err, new(shortError)):
		return err
	}
	if _, ok := status.FromError(err); !ok {
		ws.server.Log.Warn("ended a watch stream: cannot read the events of a large revision", slog.Any("error", err))
	}
	return rpcerr.ToGRPC(err)
}

func (ws *watchStream) sendInFragments(ctx context.Context, w *watch, d *watchcache.Delivery) (compacted int64, err error) {
	m := eventsMessage{id: w.id, fragment: true}
	ws.server.FillHeader(&m.header, d.Revision)
	limit := ws.server.cfg.FragmentBytes
	baseSize := m.sizeWithoutEvents()
	size := baseSize
	client := stall.Stream{ServerStream: ws.rpc, Guard: ws.server.cfg.Stalls.NewGuard(ws.stallLimits())}
	compacted, err = ws.events.ReadLarge(ctx, d, ws.eachEvent(w, func(ev pbencode.Event) error {
		n := pbencode.SizeField(ev.Size())
		if len(m.events) > 0 && size+n >= limit {
			if err := client.SendMsg(&m); err != nil {
				return err
			}
			ws.claim.Sent(size)
			m.events = m.events[:0]
			size = baseSize
		}
		m.events = append(m.events, ev)
		size += n
		return nil
	}))
	if err != nil || len(m.events) == 0 {
		return compacted, err
	}
	m.fragment = false
	return 0, ws.send(&m)
}

// stallLimits returns the limits for a client that keeps the stream's memory in use.
func (ws *watchStream) stallLimits() stall.Limits {
	return stall.Limits{
		Method: pb.Watch_Watch_FullMethodName, Budget: stall.DefaultBudget, Stopping: ws.server.Stopping,
		IsMemoryWanted: ws.server.cfg.Memory.HasWaiters, Claim: &ws.claim, Context: ws.ctx,
	}
}

// eachEvent returns a callback that prepares a watch's events and calls emit() with each result.
func (ws *watchStream) eachEvent(w *watch, emit func(ev pbencode.Event) error) func([]*watchcache.Event) error {
	return func(events []*watchcache.Event) error {
		if ws.server.IsStopping() {
			return rpctypes.ErrGRPCStopped
		}
		for _, e := range events {
			ev, err := ws.prepareEvent(w, e)
			if err == nil {
				err = emit(ev)
			}
			if err != nil {
				return err
			}
		}
		return nil
	}
}

func (ws *watchStream) sendWhole(ctx context.Context, w *watch, d *watchcache.Delivery) (compacted int64, err error) {
	s := ws.server
	head := &eventsMessage{id: w.id}
	s.FillHeader(&head.header, d.Revision)
	if compacted, err = ws.sendUnmeasured(ctx, w, d, head); !errors.Is(err, errNoRoom) {
		return compacted, err
	}
	ws.claimedBytes = min(ws.claimedBytes, ws.claim.MaxBytes())
	ws.claim.Resize(ws.claimedBytes)
	maxBytes := s.cfg.MaxResponseBytes
	if !transport.CanSendLong(ctx) {
		maxBytes = min(maxBytes, ws.claim.MaxBytes())
	}
	size := head.sizeWithoutEvents()
	compacted, err = ws.events.PeekLarge(ctx, d, ws.eachEvent(w, func(ev pbencode.Event) error {
		if size += pbencode.SizeField(ev.Size()); size > maxBytes {
			return errLargeResponse
		}
		return nil
	}))
	if err != nil || size == head.sizeWithoutEvents() {
		return compacted, err
	}
	switch {
	case len(d.Events) > 0 && ws.claim.Need(size) == nil:
		// Build this response in memory, because its size can change: a compaction may remove its previous values
		// (PrevKv) at any time. Sending in parts would then fail, because the size is sent first.
	case transport.CanSendLong(ctx):
		return ws.sendInParts(ctx, w, d, head, size)
	case len(d.Events) > 0:
		return 0, shortError{size}
	default:
		if err := ws.reserve(ctx, size); err != nil {
			return 0, err
		}
	}
	return ws.sendAssembled(ctx, w, d, head)
}

// sendUnmeasured builds a response of unknown size in memory. If it returns errNoRoom, it has sent nothing.
func (ws *watchStream) sendUnmeasured(
	ctx context.Context, w *watch, d *watchcache.Delivery, head *eventsMessage,
) (compacted int64, err error) {
	select {
	case ws.server.unmeasuredSlot <- struct{}{}:
		defer func() { <-ws.server.unmeasuredSlot }()
		return ws.sendAssembled(ctx, w, d, head)
	default:
		return 0, errNoRoom
	}
}

// sendInParts streams one response to the client, without holding the whole response in memory. size is the response's
// total length in bytes.
func (ws *watchStream) sendInParts(
	ctx context.Context, w *watch, d *watchcache.Delivery, head *eventsMessage, size int,
) (compacted int64, err error) {
	var out *transport.LongMessage
	client := ws.server.cfg.Stalls.NewGuard(ws.stallLimits())
	part := head.appendWithoutEvents(nil)
	left := size
	send := func() (err error) {
		// Start the gRPC message only when its first part is ready. If reading the events fails before then, the watch
		// can be cancelled without leaving a half-sent message.
		if out == nil {
			if out, err = transport.SendLong(ctx, size); err != nil {
				return err
			}
		}
		if err := client.WaitReady(out); err != nil {
			return err
		}
		left -= len(part)
		ws.claim.Sent(len(part))
		ws.server.cfg.Codec.Sent.Add(int64(len(part)))
		return out.Send(mem.SliceBuffer(part))
	}
	compacted, err = ws.events.ReadLarge(ctx, d, ws.eachEvent(w, func(ev pbencode.Event) error {
		n := pbencode.SizeField(ev.Size())
		if len(part)+n > left {
			return errResponseChanged
		}
		if len(part)+n > partBytes {
			if err := send(); err != nil {
				return err
			}
			part = make([]byte, 0, partBytes)
		}
		part = appendEvent(part, ev)
		return nil
	}))
	if err != nil || compacted != 0 {
		return compacted, err
	}
	if len(part) != left {
		return 0, errResponseChanged
	}
	ws.intercepted.CountSent()
	if err := send(); err != nil {
		return 0, err
	}
	return 0, client.WaitReady(out) // The claim covers the last part too.
}

// sendAssembled assembles a response in memory and sends it. It returns when the client has read the response.
func (ws *watchStream) sendAssembled(
	ctx context.Context, w *watch, d *watchcache.Delivery, head *eventsMessage,
) (compacted int64, err error) {
	r := &wholeResponse{}
	r.add(head.sizeWithoutEvents(), head.appendWithoutEvents)
	baseSize := r.size
	heldGauge := ws.server.cfg.LargeBytes
	defer func() { heldGauge.Sub(float64(r.size - baseSize)) }()
	compacted, err = ws.events.ReadLarge(ctx, d, ws.eachEvent(w, func(ev pbencode.Event) error {
		n := pbencode.SizeField(ev.Size())
		if r.size+n > ws.server.cfg.MaxResponseBytes {
			return errLargeResponse
		}
		if ws.claim.Need(r.size+n) != nil {
			return errNoRoom
		}
		r.add(n, func(b []byte) []byte { return appendEvent(b, ev) })
		heldGauge.Add(float64(n))
		return nil
	}))
	if err != nil || r.size == baseSize {
		return compacted, err
	}
	return 0, ws.sendAndWait(r)
}

// sendAndWait sends r, and waits until gRPC has freed all of r's buffers. The wait can be long if the client stops
// reading.
func (ws *watchStream) sendAndWait(r *wholeResponse) error {
	parts := len(r.parts)
	r.freed = make(chan struct{}, parts)
	sent := make(chan error, 1)
	go func() { sent <- ws.sendNow(r) }()
	guard := ws.server.cfg.Stalls.NewGuard(ws.stallLimits())
	return guard.AwaitParts(sent, r.freed, parts, responseBufferBytes)
}

// wholeResponse is an encoded WatchResponse that is assembled in memory. It can be sent only once, because sending
// frees its buffers.
type wholeResponse struct {
	parts [][]byte
	size  int
	// freed receives a value each time gRPC frees one of the buffers in wholeResponse.parts.
	freed chan struct{}
}

var _ grpccodec.WireMessage = (*wholeResponse)(nil)

// add appends data to the response by calling the function encode. That function must append exactly n bytes to the
// buffer that it is given.
func (r *wholeResponse) add(n int, encode func([]byte) []byte) {
	r.size += n
	last := len(r.parts) - 1
	if last < 0 || cap(r.parts[last])-len(r.parts[last]) < n {
		r.parts = append(r.parts, make([]byte, 0, max(n, responseBufferBytes)))
		last++
	}
	r.parts[last] = encode(r.parts[last])
}

// WireBuffers implements grpccodec.WireMessage.
func (r *wholeResponse) WireBuffers() mem.BufferSlice {
	buffers := make(mem.BufferSlice, len(r.parts))
	for i := range r.parts {
		buffers[i] = mem.NewBuffer(&r.parts[i], r)
	}
	r.parts = nil // Drop the references, so that each part can be garbage collected once it is sent.
	return buffers
}

// Get implements mem.BufferPool. It is never called.
func (*wholeResponse) Get(length int) *[]byte {
	b := make([]byte, length)
	return &b
}

// Put implements mem.BufferPool. It signals that gRPC has finished with one buffer of the response.
func (r *wholeResponse) Put(b *[]byte) {
	*b = nil
	r.freed <- struct{}{}
}
