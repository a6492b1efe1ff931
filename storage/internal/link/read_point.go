package link

import (
	"context"
	"encoding/binary"
	"errors"
	"sync"

	"github.com/pebbledash/pebbledash/pkg/wire"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/peerapi"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/revline"
	"github.com/pebbledash/pebbledash/storage/sequencer"
)

// pointQueue batches linearizable reads. Reads that arrive during one call to the sequencer share the next call.
type pointQueue struct {
	mu      sync.Mutex // guards the fields below; no other lock is taken while it is held
	waiting []*pointWait
	asking  bool
}

type pointWait struct {
	groups mvcc.GroupSet
	done   chan pointAnswer
}

type pointAnswer struct {
	point revline.Point
	err   error
}

// Point asks the sequencer which revision and log indexes a linearizable read of the given groups must wait for.
func (sl *Sequencer) Point(ctx context.Context, groups mvcc.GroupSet) (revline.Point, error) {
	if sl.isLocal.Load() {
		return sl.LocalPoint(ctx, groups)
	}
	if sl.network.peers == nil {
		return revline.Point{}, group.ErrNotSequencer
	}
	w := &pointWait{groups, make(chan pointAnswer, 1)}
	p := &sl.points
	p.mu.Lock()
	p.waiting = append(p.waiting, w)
	if !p.asking {
		p.asking = true
		go sl.askPoints()
	}
	p.mu.Unlock()
	select {
	case a := <-w.done:
		return a.point, a.err
	case <-ctx.Done():
		return revline.Point{}, ctx.Err()
	}
}

// AwaitPoint is like Point, but retries if the sequencer changes.
func (sl *Sequencer) AwaitPoint(ctx context.Context, groups mvcc.GroupSet) (p revline.Point, err error) {
	err = sl.Retry(ctx, func(ctx context.Context) (err error) {
		p, err = sl.Point(ctx, groups)
		return err
	})
	return p, err
}

// askPoints asks the sequencer which revision the waiting reads must use. It sends one request per batch of reads,
// until no read is waiting.
func (sl *Sequencer) askPoints() {
	p := &sl.points
	for {
		p.mu.Lock()
		waiting := p.waiting
		p.waiting = nil
		p.asking = len(waiting) > 0
		p.mu.Unlock()
		if len(waiting) == 0 {
			return
		}
		var groups mvcc.GroupSet
		for _, w := range waiting {
			groups |= w.groups
		}
		all, err := sl.remotePoint(groups)
		for _, w := range waiting {
			w.done <- pointAnswer{all, err}
		}
	}
}

// askMinCoreIndex is a constant byte in the request that a member sends to the sequencer before a linearizable read.
// Without it v0.4.0 would omit MinCoreIndex, up to which the member must apply core's log before it reads.
//
// The encoding below is part of the protocol between members. All fields are uvarints.
//
//	request:  groups (a bit set, with core at bit 0) askMinCoreIndex [term]
//	reply:    Revision Compacted Indexes... MinCoreIndex
//
// The term is the sender's term in core, after its reads began. It is omitted if the sender knows no leader.
const askMinCoreIndex = 1

// remotePoint asks a remote sequencer for the revision and log indexes that a linearizable read must wait for.
func (sl *Sequencer) remotePoint(groups mvcc.GroupSet) (revline.Point, error) {
	request := append(binary.AppendUvarint(nil, uint64(groups>>mvcc.CoreGroup)), askMinCoreIndex)
	if s := sl.replicas.Core.Status(); s.Leader != 0 {
		request = binary.AppendUvarint(request, s.Term)
	}
	reply, err := sl.CallRemote(sl.env.StopCtx(), peerapi.MethodPoint, request)
	if err != nil {
		return revline.Point{}, asRetryable(err)
	}
	return decodePoint(reply, len(sl.replicas.All))
}

var errBadPoint = errors.New("member: another member sent a malformed request or response for a linearizable read")

func decodePoint(data []byte, groups int) (revline.Point, error) {
	r := wire.NewReader(data)
	p := revline.Point{Revision: r.Int(), Compacted: r.Int(), Indexes: make([]uint64, groups)}
	for i := range p.Indexes {
		p.Indexes[i] = r.Uint()
	}
	p.MinCoreIndex = r.Uint()
	if r.Finish() != nil || p.Revision == 0 {
		return revline.Point{}, errBadPoint
	}
	return p, nil
}

// ServePoint answers another member's [Sequencer.Point].
func (sl *Sequencer) ServePoint(ctx context.Context, payload []byte) ([]byte, error) {
	type answer struct {
		reply []byte
		err   error
	}
	done := make(chan answer, 1)
	sl.ServePointAsync(0, payload, func(reply []byte, err error) { done <- answer{reply, err} })
	select {
	case a := <-done:
		return a.reply, a.err
	case <-ctx.Done():
		return nil, ctx.Err()
	case <-sl.env.StopCtx().Done():
		return nil, group.ErrStopped
	}
}

// ServePointAsync is like ServePoint, but does not block. from is the sender's ID, or 0 if it is unknown. answer must not
// block.
func (sl *Sequencer) ServePointAsync(from uint64, payload []byte, answer func(reply []byte, err error)) {
	r := wire.NewReader(payload)
	groups := r.Uint()
	flag := r.Byte()
	follower := sequencer.Follower{ID: from}
	if r.Len() > 0 {
		follower.Term = r.Uint()
	}
	if r.Err() != nil || flag != askMinCoreIndex || groups>>len(sl.replicas.All) != 0 {
		answer(nil, errBadPoint)
		return
	}
	sl.readPoint(follower, mvcc.GroupSet(groups)<<mvcc.CoreGroup, func(p revline.Point, err error) {
		if err != nil {
			answer(nil, err)
			return
		}
		answer(sl.encodePoint(p), nil)
	})
}

// encodePoint encodes a read point for another member.
func (sl *Sequencer) encodePoint(p revline.Point) []byte {
	b := binary.AppendUvarint(nil, uint64(p.Revision))
	b = binary.AppendUvarint(b, uint64(p.Compacted))
	for _, index := range p.Indexes {
		b = binary.AppendUvarint(b, index)
	}
	// Make the read wait for the latest change to users and roles, so that the read is checked against current
	// permissions.
	return binary.AppendUvarint(b, sl.records.Index())
}

func (sl *Sequencer) readPoint(f sequencer.Follower, groups mvcc.GroupSet, fn func(revline.Point, error)) {
	// Read the compacted revision now, so that it includes every compaction that was acknowledged before the call.
	compacted := sl.replicas.Space.Compacted()
	sl.local.ReadPointFor(f, groups, func(p revline.Point, err error) {
		p.Compacted = compacted
		fn(p, err)
	})
}

// LocalPoint returns the revision and log indexes that a linearizable read must wait for. It runs on the sequencer, and
// confirms with a quorum that this member still has that role.
func (sl *Sequencer) LocalPoint(ctx context.Context, groups mvcc.GroupSet) (revline.Point, error) {
	return sl.localPointFor(ctx, sequencer.Follower{}, groups)
}

func (sl *Sequencer) localPointFor(ctx context.Context, f sequencer.Follower, groups mvcc.GroupSet) (revline.Point, error) {
	done := make(chan pointAnswer, 1)
	sl.readPoint(f, groups, func(p revline.Point, err error) { done <- pointAnswer{p, err} })
	select {
	case a := <-done:
		return a.point, a.err
	case <-ctx.Done():
		return revline.Point{}, ctx.Err()
	case <-sl.env.StopCtx().Done():
		return revline.Point{}, group.ErrStopped
	}
}
