package watchsvc

import (
	"context"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/pebbledash/pebbledash/gateway/internal/grpccodec"
	"github.com/pebbledash/pebbledash/gateway/internal/memory"
	"github.com/pebbledash/pebbledash/gateway/internal/service"
	"github.com/pebbledash/pebbledash/gateway/internal/stall"
	"github.com/pebbledash/pebbledash/gateway/internal/transport"
)

// A stream claims the memory of its events until they are written to the socket, wherever they come from. Even an event
// that the hub shares counts, because a slow client pins it after the hub has dropped it.
//
//   - A short delivery is free, so a stream of ordinary events never waits.
//   - A longer delivery borrows spare memory. Without that, the deliveries stay short.
//   - A revision that is not free needs a claim. Without one, the stream puts the events back, and waits.
//
// The hub has a delivery counted before the stream gets it, and so before any previous value is read. In a crowd, the
// streams get less for free, above all those of the largest clients. shares.go bounds the number of streams.

const (
	// minChunkBytes is the size beyond which a delivery asks for memory.
	minChunkBytes = 2 << 10
	// maxUnconfirmedBytes is how much a stream sends before it checks that its messages have left.
	maxUnconfirmedBytes = 16 << 10
	// crowdedUnconfirmedBytes replaces maxUnconfirmedBytes in a crowd.
	crowdedUnconfirmedBytes = 4 << 10
	// overheadBytes is the memory of an event or a message, beside its encoding.
	overheadBytes = 200
	// The streams are a crowd if there is less than crowdedStreamBytes of the memory for requests for each.
	crowdedStreamBytes = 64 << 10
)

func (s *Server) isCrowded() bool {
	return s.streamCopies.Load() > int64(s.cfg.Memory.TotalBytes()/crowdedStreamBytes)
}

// openClaim counts the stream, and prepares its claim. The caller must call closeClaim.
func (ws *watchStream) openClaim(ctx context.Context) {
	s := ws.server
	ws.copies = service.CopiesOf(ctx, (*pb.WatchRequest)(nil))
	s.streamCopies.Add(int64(ws.copies))
	maxSmallBytes := 2 * s.cfg.Hub.MaxRevisionBytes()
	if ws.copies == service.JSONCopies {
		maxSmallBytes = 0
	}
	ws.claim.OpenWatch(s.cfg.Memory, transport.ClientOf(ctx), ws.copies, maxSmallBytes)
	ws.mayBorrow = ws.copies == service.RangeCopies
	ws.events.LimitChunks(minChunkBytes, ws.borrow)
	ws.events.CountChunks(ws.hold)
}

func (ws *watchStream) closeClaim() {
	ws.claim.Close()
	ws.server.streamCopies.Add(-int64(ws.copies))
}

// borrow asks for the memory of a longer delivery, and of its copy in a message. A message that is compressed or turned
// into JSON leaves our sight before the client has it, so those deliveries stay short.
func (ws *watchStream) borrow(bytes int) bool {
	bytes *= 2
	if ws.claim.IsFree(bytes) && !ws.server.isCrowded() {
		return true
	}
	bytes = ws.price(bytes)
	if !ws.mayBorrow || !ws.claim.Borrow(bytes) {
		return false
	}
	ws.claimedBytes = max(ws.claimedBytes, bytes)
	return true
}

// hold makes sure that ws.claim has the given size, without waiting, and reports whether it could.
func (ws *watchStream) hold(bytes int) bool {
	if bytes <= ws.claimedBytes || ws.isFree(bytes) {
		return true
	}
	bytes = ws.price(bytes)
	if ws.claim.Expect(bytes) != nil {
		return false
	}
	ws.claimedBytes = bytes
	return true
}

// isFree reports whether a revision of the given size needs no claim. Those who make a crowd get less for free.
func (ws *watchStream) isFree(bytes int) bool {
	return bytes <= crowdedUnconfirmedBytes || (ws.claim.IsFree(bytes) && (!ws.server.isCrowded() || ws.share.isModest()))
}

// price returns the size of a claim that covers the given bytes, and that the budget counts.
func (ws *watchStream) price(bytes int) int {
	if ws.claim.IsFree(bytes) {
		return memory.FreeBytes
	}
	return bytes
}

// reserve is like hold, but waits. A watch has no time limit, so neither has this wait.
func (ws *watchStream) reserve(ctx context.Context, bytes int) error {
	if ws.hold(bytes) {
		return nil
	}
	if ws.corker != nil {
		ws.corker.Uncork()
	}
	untilStop, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(ws.server.stopped, cancel)()
	ws.claimedBytes = 0
	bytes = ws.price(bytes)
	err := ws.claim.Wait(untilStop, bytes)
	if err == nil {
		ws.claimedBytes = bytes
	} else if ctx.Err() == nil {
		return rpctypes.ErrGRPCStopped
	}
	return err
}

// reserveForNext waits for memory, and keeps it until the next delivery.
//
// REQUIRES: the stream holds no events.
func (ws *watchStream) reserveForNext(ctx context.Context, bytes int) error {
	ws.isClaimKept = true
	return ws.reserve(ctx, bytes)
}

// release gives back the stream's memory.
func (ws *watchStream) release() {
	if ws.claimedBytes > 0 {
		ws.claim.Resize(0)
		ws.claimedBytes = 0
	}
}

// send sends a message. It returns when the stream has at most maxUnconfirmedBytes on their way to the socket.
func (ws *watchStream) send(m any) error {
	bytes := overheadBytes
	if events, ok := m.(*eventsMessage); ok {
		for _, ev := range events.events {
			bytes += ev.Size()
		}
	}
	ws.unconfirmedBytes += bytes
	if ws.unconfirmedBytes <= crowdedUnconfirmedBytes || (ws.unconfirmedBytes <= maxUnconfirmedBytes && !ws.server.isCrowded()) {
		return ws.sendNow(m)
	}
	return ws.sendConfirmed(m)
}

// sendConfirmed sends a message, and waits until it is written to the socket. The client may pause for as long as nobody
// needs the stream's memory.
func (ws *watchStream) sendConfirmed(m any) error {
	ctx := ws.ctx
	buffers, err := ws.server.cfg.Codec.Encode(m) // The stream reuses m, and an abandoned send might still read it.
	if err != nil {
		return err
	}
	limits := stall.Limits{Stopping: ws.server.Stopping, Claim: &ws.claim, HoldsNothing: true}
	if ws.claimedBytes > 0 {
		limits = ws.stallLimits()
		limits.Budget = 0
		limits.MessageParts = buffers.Len() / partBytes
	}
	limits.Context = ctx
	guard := ws.server.cfg.Stalls.NewGuard(limits)
	if ws.corker != nil {
		ws.corker.Uncork()
	}
	written := make(chan error, 1)
	message := grpccodec.Encoded(append(buffers, grpccodec.NewSentinel(&ws.server.cfg.Codec.Buffers, func() { written <- nil })))
	defer func() {
		ws.claim.Sent(ws.unconfirmedBytes)
		ws.unconfirmedBytes = 0
	}()
	if ws.readier != nil && ws.readier.Ready() {
		// The send does not block, and often writes the whole message.
		if err := ws.sendNow(message); err != nil || len(written) > 0 {
			return err
		}
		return guard.Await(written)
	}
	err = guard.Wait(func() error {
		defer transport.WaitSent(ctx) // A compressor frees the sentinel early.
		return ws.sendNow(message)
	})
	if err != nil {
		return err
	}
	return guard.Await(written)
}
