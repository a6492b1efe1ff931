package member

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pebbledash/pebbledash/storage/peer"
)

// network holds the transport to the other members, and tracks which of them are reachable.
type network struct {
	*env
	backend *backend

	// peers is nil if the member has no peer listeners.
	peers *peer.Transport
	// ticks is a coarse clock that advances once per Config.TickInterval.
	ticks atomic.Uint64
	// lastHeard maps each peer to the tick at which its last raft message arrived.
	lastHeard sync.Map
	// leaving holds the IDs of the members that have announced a shutdown. An ID is removed when its member
	// reconnects.
	leaving sync.Map

	mu sync.Mutex // guards connectedAt; no other lock is taken while it is held
	// connectedAt maps each connected member to the time at which it connected.
	connectedAt map[uint64]time.Time
}

func (nw *network) serve(ctx context.Context) {
	if err := nw.peers.Serve(); err != nil && ctx.Err() == nil {
		nw.fail(fmt.Errorf("member: cannot accept connections from other members: %w", err))
	}
}

// closeAfterDamage ends all connections as soon as the member fails because of damage. The other members then elect a
// leader at once, without waiting for this member's clients to drain.
func (nw *network) closeAfterDamage(ctx context.Context) {
	if <-ctx.Done(); errors.As(nw.err(), new(*DamageError)) {
		nw.peers.Close()
	}
}

// callMember calls a method on another member.
// REQUIRES: nw.peers is not nil.
func (nw *network) callMember(ctx context.Context, id uint64, method byte, payload []byte) ([]byte, error) {
	reply, err := nw.peers.Call(ctx, id, method, payload)
	if err != nil && (ctx.Err() != nil || nw.stopCtx.Err() != nil) {
		return nil, nw.cause(ctx)
	}
	if err != nil {
		return nil, fromRemote(err)
	}
	return reply, nil
}

// retryWhileConnected retries a call until it succeeds or the member with the given ID disconnects.
func (nw *network) retryWhileConnected(ctx context.Context, id uint64, ask func(ctx context.Context, id uint64) error) {
	for nw.isConnected(id) && ask(ctx, id) != nil {
		if nw.sleep(ctx, nw.cfg.electionTimeout()); ctx.Err() != nil {
			return
		}
	}
}

// noteConnected records that the given member has just connected or reconnected.
func (nw *network) noteConnected(id uint64) {
	nw.mu.Lock()
	nw.connectedAt[id] = nw.cfg.Clock.Now()
	nw.mu.Unlock()
	nw.leaving.Delete(id)
}

// noteLost records that the connection to the given member has ended.
func (nw *network) noteLost(id uint64) {
	nw.mu.Lock()
	defer nw.mu.Unlock()
	delete(nw.connectedAt, id)
}

// IsConnected reports whether this member is connected to the member with the given ID.
func (m *Member) IsConnected(id uint64) bool { return m.network.isConnected(id) }

func (nw *network) isConnected(id uint64) bool {
	nw.mu.Lock()
	defer nw.mu.Unlock()
	_, ok := nw.connectedAt[id]
	return ok || id == nw.id.MemberID
}

// isUnreachable reports whether a member is disconnected or silent.
func (nw *network) isUnreachable(id uint64) bool { return !nw.isConnected(id) || nw.isSilent(id) }

// heardFrom is called when a raft message arrives from a member. It records the current tick.
func (nw *network) heardFrom(id uint64) { nw.lastHeard.Store(id, nw.ticks.Load()) }

// startSilenceTimers starts measuring the silence of connected peers that have never sent us a raft message. A new
// sequencer calls it, because such a peer would otherwise never count as silent.
func (nw *network) startSilenceTimers() {
	for _, id := range nw.connectedMembers() {
		nw.lastHeard.LoadOrStore(id, nw.ticks.Load())
	}
}

// isSilent reports whether a member has sent no raft message for about an election timeout. A silent member might
// still be connected.
func (nw *network) isSilent(id uint64) bool {
	return nw.silentTicks(id) > max(nw.cfg.ElectionTicks-2, 0)
}

// silentTicks returns the number of ticks since a member's last raft message, or 0 if it has never sent one.
func (nw *network) silentTicks(id uint64) int {
	at, ok := nw.lastHeard.Load(id)
	if !ok {
		return 0
	}
	return int(nw.ticks.Load() - at.(uint64))
}

// isLongSilent reports whether a member has been silent for so long that leaders no longer keep log entries for it. It
// also returns true if the member has never sent a message.
func (nw *network) isLongSilent(id uint64) bool {
	at, ok := nw.lastHeard.Load(id)
	return !ok || nw.ticks.Load()-at.(uint64) > uint64(laggardSilenceTimeouts*nw.cfg.ElectionTicks)
}

// isLeaving reports whether a member has announced that it is stopping.
func (nw *network) isLeaving(id uint64) bool {
	_, ok := nw.leaving.Load(id)
	return ok
}

// connectedSince returns the time at which a member connected, or zero if it is not connected.
func (nw *network) connectedSince(id uint64) time.Time {
	nw.mu.Lock()
	defer nw.mu.Unlock()
	return nw.connectedAt[id]
}

func (nw *network) connectedMembers() []uint64 {
	nw.mu.Lock()
	defer nw.mu.Unlock()
	return slices.Collect(maps.Keys(nw.connectedAt))
}

// countHealthy returns how many of the given members are healthy. A peer is healthy if it is responsive and has been
// connected for the interval or longer. This member always counts as healthy.
func (nw *network) countHealthy(members []Info, interval time.Duration) int {
	now := nw.cfg.Clock.Now()
	nw.mu.Lock()
	defer nw.mu.Unlock()
	n := 0
	for _, i := range members {
		since, ok := nw.connectedAt[i.ID]
		if i.ID == nw.id.MemberID || ok && now.Sub(since) >= interval && !nw.isSilent(i.ID) {
			n++
		}
	}
	return n
}

// canElect reports whether enough voters are connected to elect a leader.
func (nw *network) canElect() bool {
	n, all := 0, nw.backend.core.Replicas().Voters
	for _, id := range all {
		if nw.isConnected(id) {
			n++
		}
	}
	return n > len(all)/2
}
