package link

import (
	"context"
	"encoding/binary"
	"errors"

	"github.com/pebbledash/pebbledash/pkg/wire"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/peerapi"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/revline"
	"github.com/pebbledash/pebbledash/storage/sequencer"
)

// Some methods answer only after a quorum has confirmed the sequencer ([Sequencer.Confirm]). peerapi.MethodConfirmed wraps
// such a method, so that one round trip serves three purposes: the answer, the caller's part of the quorum, and a read point.
//
// The encoding below is part of the protocol between members. The method is a byte, and the numbers are uvarints.
//
//	request:  groups term method payload...
//	reply:    length point... reply...
//
// The point is empty if the method has needed no confirmation. See askMinCoreIndex for the groups, the term and the point.

// confirmedCall is in the context of a method that serves [Sequencer.CallConfirmed].
type confirmedCall struct {
	// follower is zero for a call of the sequencer itself.
	follower sequencer.Follower
	// groups are those that the caller wants to read afterwards.
	groups mvcc.GroupSet
	// point is set by Confirm.
	point revline.Point
}

type confirmedCallKey struct{}

// maxConfirming is the number of calls that wait for a confirmation at once. Further ones wait for a later round. So a crowd of
// lease renewals does not reach core's limit, at which the reads and writes of all clients would be refused.
const maxConfirming = group.MaxPendingReads / 4

// Confirm is like [Sequencer.LocalPoint], for a method that serves a call. It asks no other member if the caller and this
// member form a quorum.
func (sl *Sequencer) Confirm(ctx context.Context, groups mvcc.GroupSet) (err error) {
	select {
	case sl.confirming <- struct{}{}:
		defer func() { <-sl.confirming }()
	case <-ctx.Done():
		return ctx.Err()
	}
	call, ok := ctx.Value(confirmedCallKey{}).(*confirmedCall)
	if !ok {
		call = new(confirmedCall) // The caller runs the previous release.
	}
	call.point, err = sl.localPointFor(ctx, call.follower, groups|call.groups)
	return err
}

// CallConfirmed is like [Sequencer.CallIdempotent], for a method that calls [Sequencer.Confirm].
func (sl *Sequencer) CallConfirmed(ctx context.Context, method byte, payload []byte) ([]byte, error) {
	reply, _, err := sl.callForPoint(ctx, method, payload, 0)
	return reply, err
}

// CallLinearizable is like CallConfirmed, and then waits as [Sequencer.CatchUp] does.
func (sl *Sequencer) CallLinearizable(ctx context.Context, method byte, payload []byte, groups mvcc.GroupSet) ([]byte, error) {
	reply, p, err := sl.callForPoint(ctx, method, payload, groups)
	if err != nil {
		return nil, err
	}
	return reply, sl.catchUpWith(ctx, groups, p)
}

// CatchUp waits until this member has all records, and all changes of the given groups, that were acknowledged before the
// call. The member's current revision then includes every acknowledged write.
func (sl *Sequencer) CatchUp(ctx context.Context, groups mvcc.GroupSet) error {
	return sl.catchUpWith(ctx, groups, revline.Point{})
}

// catchUpWith waits for a read point. If p is zero, it asks for one.
func (sl *Sequencer) catchUpWith(ctx context.Context, groups mvcc.GroupSet, p revline.Point) (err error) {
	ctx, cancel := sl.env.WithRequestTimeout(ctx)
	defer cancel()
	if p.Revision == 0 {
		p, err = sl.AwaitPoint(ctx, groups)
	}
	if err == nil {
		sl.replicas.Line.ObserveRevision(p.Revision)
		err = sl.replicas.Line.WaitPoint(ctx, groups, p)
	}
	if err != nil && ctx.Err() != nil {
		return sl.env.Cause(ctx)
	}
	return err
}

// callForPoint implements CallConfirmed. It also returns the read point for the groups, or zero if the sequencer has sent none.
func (sl *Sequencer) callForPoint(
	ctx context.Context, method byte, payload []byte, groups mvcc.GroupSet,
) (reply []byte, p revline.Point, err error) {
	err = sl.retryIdempotent(ctx, func(ctx context.Context) (err error) {
		if sl.isLocal.Load() {
			reply, p, err = sl.serveForPoint(ctx, &confirmedCall{groups: groups}, method, payload)
		} else {
			reply, p, err = sl.callRemoteForPoint(ctx, method, payload, groups)
		}
		return err
	})
	return reply, p, err
}

func (sl *Sequencer) callRemoteForPoint(
	ctx context.Context, method byte, payload []byte, groups mvcc.GroupSet,
) (reply []byte, p revline.Point, err error) {
	term := sl.replicas.Core.Status().Term
	request := binary.AppendUvarint(binary.AppendUvarint(nil, uint64(groups>>mvcc.CoreGroup)), term)
	reply, err = sl.CallRemote(ctx, peerapi.MethodConfirmed, append(append(request, method), payload...))
	switch {
	case errors.Is(err, peerapi.ErrUnknownMethod):
		// The sequencer runs the previous release.
		reply, err = sl.CallRemote(ctx, method, payload)
		return reply, p, err
	case sl.replicas.Core.Status().Term != term:
		// The sequencer has counted on this member's term at some moment of the call, such as after a renewal. Meanwhile this
		// member may have elected another.
		return nil, p, group.ErrNotSequencer
	case err != nil:
		return nil, p, err
	}
	r := wire.NewReader(reply)
	if encoded := r.Bytes(); len(encoded) > 0 {
		p, err = decodePoint(encoded, len(sl.replicas.All))
	}
	if r.Err() != nil {
		return nil, p, errBadPoint
	}
	return r.Rest(), p, err
}

// ServeConfirmed answers peerapi.MethodConfirmed. from is the sender's ID, or 0 if the sender does not count for a quorum.
func (sl *Sequencer) ServeConfirmed(ctx context.Context, from uint64, payload []byte) ([]byte, error) {
	r := wire.NewReader(payload)
	groups := r.Uint()
	follower := sequencer.Follower{ID: from, Term: r.Uint()}
	method := r.Byte()
	if r.Err() != nil || groups>>len(sl.replicas.All) != 0 {
		return nil, errBadPoint
	}
	reply, p, err := sl.serveForPoint(ctx, &confirmedCall{follower: follower, groups: mvcc.GroupSet(groups) << mvcc.CoreGroup}, method, r.Rest())
	if err != nil {
		return nil, err
	}
	var encoded []byte
	if p.Revision != 0 {
		encoded = sl.encodePoint(p)
	}
	return append(append(binary.AppendUvarint(nil, uint64(len(encoded))), encoded...), reply...), nil
}

func (sl *Sequencer) serveForPoint(ctx context.Context, call *confirmedCall, method byte, payload []byte) ([]byte, revline.Point, error) {
	reply, err := sl.serve(context.WithValue(ctx, confirmedCallKey{}, call), method, payload)
	return reply, call.point, err
}
