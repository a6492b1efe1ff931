package peer

import (
	"context"
	"errors"
	"fmt"
	"slices"
)

// Messages, calls and snapshots that take a detour begin with their path. Each member on the way passes them on
// unchanged, and the receiver handles them as if their sender had delivered them.

// relayed converts a one-way record for a detour.
func relayed(p path, r record) record {
	return record{kind: recordRelayed, method: r.kind, id: r.id, prefix: p.wrap(r.prefix), payload: r.payload}
}

// hop is this member's step on a detour.
type hop struct {
	sender uint64
	// next is the following member on the path, or 0 if this member is the receiver.
	next uint64
	// payload is the part that follows the path.
	payload []byte
}

// unwrap decodes a relayed payload that a neighbor has delivered. It returns an error that matches ErrProtocol, or the
// result of admitSender for the sender.
func (t *Transport) unwrap(neighbor uint64, wrapped []byte) (hop, error) {
	p, payload, err := cutPath(wrapped)
	i := slices.Index(p, t.cfg.MemberID)
	if err != nil || i < 1 || p[i-1] != neighbor {
		return hop{}, errBadPath
	}
	h := hop{sender: p.sender(), payload: payload}
	if i+1 < len(p) {
		h.next = p[i+1]
	}
	return h, t.admitSender(h.sender)
}

// receiveRelayed delivers a one-way record, or passes it on.
func (t *Transport) receiveRelayed(neighbor uint64, r *record, l lane) error {
	h, err := t.unwrap(neighbor, r.payload)
	switch {
	case errors.Is(err, ErrProtocol):
		return err
	case err != nil:
		// The sender is refused, which is no fault of the neighbor.
	case h.next != 0:
		t.enqueue(h.next, *r, l, false)
	case r.method == recordRaft:
		t.cfg.Handler.Raft(h.sender, uint16(r.id), h.payload)
	case r.method == recordNotice:
		t.cfg.Handler.Notice(h.sender, h.payload)
	case r.method == recordPulse:
		t.router.heardOverDetour(h.sender, string(h.payload))
	}
	return nil
}

// routeCall returns the connection for a call, or nil. It also returns the call's detour, if any.
func (t *Transport) routeCall(to uint64) (*outbound, path) {
	if p := t.router.detour(to); p != nil {
		return t.session(p[1]), p
	}
	return t.session(to), nil
}

// callRecord returns the record of a call, without its ID. detour may be nil.
func callRecord(detour path, method byte, payload []byte) record {
	if detour != nil {
		return record{kind: recordRelayedCall, method: method, payload: detour.wrap(payload)}
	}
	return record{kind: recordCall, method: method, payload: payload}
}

// relayError is the failure of a call or a snapshot that this member has passed on.
type relayError struct{ failure }

func (e relayError) Error() string { return e.err().Error() }

// toRelayError converts an error of the next hop, so that the sender learns whether its request may have had an effect.
func toRelayError(err error) error {
	switch {
	case errors.Is(err, ErrNotSent):
		return relayError{failure{class: classNotSent, message: "the path through other members is broken"}}
	case errors.Is(err, ErrUnknown):
		return relayError{failure{class: classUnknown, message: "the path through other members broke"}}
	}
	return err
}

// serveRelayedCall answers a call, or passes it on and waits for the answer.
func (t *Transport) serveRelayedCall(ctx context.Context, neighbor uint64, method byte, wrapped []byte) ([]byte, error) {
	h, err := t.unwrap(neighbor, wrapped)
	if err != nil {
		return nil, toRelayError(ErrNotSent)
	}
	if h.next == 0 {
		return t.cfg.Handler.Call(ctx, h.sender, method, h.payload)
	}
	s := t.session(h.next)
	if s == nil {
		return nil, toRelayError(ErrNotSent)
	}
	reply, err := s.call(ctx, 0, record{kind: recordRelayedCall, method: method, payload: wrapped})
	return reply, toRelayError(err)
}

// receiveRelayedSnapshot receives a snapshot, or passes it on chunk by chunk.
func (t *Transport) receiveRelayedSnapshot(ctx context.Context, neighbor uint64, header []byte, nextChunk func() ([]byte, error)) error {
	h, err := t.unwrap(neighbor, header)
	if err != nil {
		return fmt.Errorf("peer: cannot accept a relayed snapshot: %w", err)
	}
	if h.next == 0 {
		return t.cfg.Handler.Snapshot(ctx, h.sender, h.payload, nextChunk)
	}
	p := t.peer(h.next)
	if p == nil {
		return toRelayError(ErrNotSent)
	}
	return toRelayError(p.sendSnapshot(ctx, snapshotRelayedHeader, header, nextChunk))
}
