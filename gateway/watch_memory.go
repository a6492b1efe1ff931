package gateway

import (
	"context"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/pebbledash/pebbledash/gateway/internal/memory"
	"github.com/pebbledash/pebbledash/gateway/internal/transport"
)

// Watches share the events that the hub has in memory. A stream needs memory of its own only for the events that it reads
// from the store, and for large revisions. It keeps that memory until the client has read them.

// reserveStep waits for the memory of one read from the store.
func (ws *watchStream) reserveStep(ctx context.Context) error {
	return ws.reserve(ctx, ws.server.cfg.Hub.MaxRevisionBytes())
}

// reserve makes sure that ws.claim has the given size. A watch has no time limit, so neither has this wait.
func (ws *watchStream) reserve(ctx context.Context, bytes int) error {
	if ws.claim == nil {
		ws.claim = new(memory.Claim)
		copies, maxSmallBytes := copiesOf(ctx, (*pb.WatchRequest)(nil)), ws.server.cfg.Hub.MaxRevisionBytes()
		if copies == jsonCopies {
			maxSmallBytes = 0
		}
		ws.claim.Open(ws.server.memory, copies, maxSmallBytes)
	}
	if ws.claim.Expect(bytes) == nil {
		return nil
	}
	if ws.corker != nil {
		ws.corker.Uncork()
	}
	untilStop, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(ws.server.stopped, cancel)()
	err := ws.claim.Wait(untilStop, bytes)
	if err != nil && ctx.Err() == nil {
		return rpctypes.ErrGRPCStopped
	}
	return err
}

// release gives back the stream's memory.
func (ws *watchStream) release() {
	if ws.claim != nil {
		ws.claim.Close()
		ws.claim = nil
	}
}

// sendClaimed sends a message while the stream holds memory. The client may pause for as long as no request waits for
// memory.
func (ws *watchStream) sendClaimed(m any) error {
	if events, ok := m.(*eventsMessage); ok {
		buffers := events.WireBuffers() // The stream reuses m, and an abandoned send might still read it.
		ws.claim.Force(buffers.Len())
		m = encodedAnswer(buffers)
	}
	if ws.corker != nil {
		ws.corker.Uncork()
	}
	guard := ws.stallGuard()
	guard.budget = 0
	return guard.wait(func() error {
		defer transport.WaitSent(ws.rpc.Context())
		return ws.sendNow(m)
	})
}
