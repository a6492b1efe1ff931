package member

import (
	"context"
	"encoding/binary"
	"errors"
	"sync"
	"time"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/lease"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/peer"
	"github.com/pebbledash/pebbledash/storage/revline"
)

// What members ask of each other; part of the protocol between them.
const (
	methodDo byte = iota + 1
	methodPoint
	methodRenew
	methodTimeToLive
	methodMembers
	// methodJoin is asked of any member, by one that does not know the cluster.
	methodJoin
	methodRecords
	methodMembersNow
	// methodHash is asked of any member.
	methodHash
	// methodDoChecked is methodDo with a TableVersion before the request.
	methodDoChecked
	// methodCaughtUp is asked of who leads a group.
	methodCaughtUp
	// methodFormats is asked of any member.
	methodFormats
	// methodTime is asked of any member.
	methodTime
	// methodReach is asked of any member.
	methodReach
	// methodTokenKeys is asked of any member.
	methodTokenKeys
	methodWorked
	// methodLeaving is asked of any member, by one that stops.
	methodLeaving
	// methodReport is asked of any member.
	methodReport
)

// isForSequencer reports whether only the sequencer answers a method: serve has these.
func isForSequencer(method byte) bool {
	switch method {
	case methodDo, methodDoChecked, methodWorked, methodPoint, methodRenew, methodTimeToLive,
		methodMembers, methodRecords, methodMembersNow:
		return true
	}
	return false
}

// The errors that the sequencer answers with, by code; part of the protocol
// between members. Code 0 is an error that is only text.
var remoteErrors = map[byte]error{
	1: group.ErrNotSequencer, 2: group.ErrLeaderChanged, 3: group.ErrNoLeader, 4: group.ErrTimeout,
	5: group.ErrTooManyRequests, 6: group.ErrStopped, 7: group.ErrTooLarge, 8: group.ErrTooLargeYet,
	9:  evaluate.ErrAnswerTooLong,
	10: mvcc.ErrCompacted, 11: mvcc.ErrFutureRevision,
	20: evaluate.ErrKeyNotFound, 21: evaluate.ErrInternal, 22: evaluate.ErrRecordsChanged,
	23: evaluate.ErrMirroring, 24: evaluate.ErrNotMirroring, 25: evaluate.ErrMirrorGap,
	30: lease.ErrNotFound, 31: lease.ErrExists, 32: lease.ErrTTLTooLarge, 33: lease.ErrNotPrimary,
	40: ErrMemberNotFound, 41: ErrMemberExists, 42: ErrPeerURLExists, 43: ErrNotLearner,
	44: ErrLearnerNotReady, 45: ErrTooManyLearners, 46: ErrNotEnoughStarted, 47: ErrUnhealthy,
	48: ErrRemoved,
}

// toRemote makes an error one that another member understands.
func toRemote(err error) error {
	for code, e := range remoteErrors {
		if errors.Is(err, e) {
			return &peer.RemoteError{Code: code, Message: e.Error()}
		}
	}
	return &peer.RemoteError{Message: err.Error()}
}

// fromRemote is what a call of another member has failed of.
func fromRemote(err error) error {
	var remote *peer.RemoteError
	switch {
	case errors.As(err, &remote):
		switch e := remoteErrors[remote.Code]; {
		case errors.Is(e, group.ErrStopped):
			return group.ErrLeaderChanged // This member goes on, and the other one's lead ends.
		case e != nil:
			return asSequencer(e) // as older members do not say it of a lease's time
		}
		return errors.New(remote.Message)
	case errors.Is(err, peer.ErrNotSent), errors.Is(err, peer.ErrBusy):
		return group.ErrNotSequencer // nothing was done: somebody else may
	case errors.Is(err, peer.ErrUnknown):
		return group.ErrLeaderChanged
	}
	return err
}

// bounded gives ctx the time that a request may take: etcd's, five seconds, and
// twice the election timeout so that it survives a change of the leader.
func (m *Member) bounded(ctx context.Context) (context.Context, context.CancelFunc) {
	if isPatient(ctx) {
		return context.WithCancel(ctx)
	}
	return context.WithTimeoutCause(ctx, m.requestTime(), group.ErrTimeout)
}

// requestTime is how long a request may take.
func (m *Member) requestTime() time.Duration { return 5*time.Second + 2*m.cfg.electionTimeout() }

// cause is what has ended a context of bounded.
func (m *Member) cause(ctx context.Context) error {
	if m.stopCtx.Err() != nil {
		return group.ErrStopped
	}
	return context.Cause(ctx)
}

// retryInterval is how long to wait for news of a sequencer before it is looked
// for again.
const retryInterval = 20 * time.Millisecond

// retryAtSequencer runs fn, again and again, until it fails with another error than
// group.ErrNotSequencer: there is no sequencer, or another one than was thought.
func (m *Member) retryAtSequencer(ctx context.Context, fn func(context.Context) error) error {
	err := fn(ctx)
	if !errors.Is(err, group.ErrNotSequencer) {
		return err
	}
	ctx, cancel := m.bounded(ctx)
	defer cancel()
	for {
		news := m.news.wait()
		if err := fn(ctx); !errors.Is(err, group.ErrNotSequencer) {
			if ctx.Err() != nil && errors.Is(err, context.DeadlineExceeded) {
				err = m.cause(ctx)
			}
			return err
		}
		timer := m.cfg.Clock.NewTimer(retryInterval)
		select {
		case <-news:
		case <-timer.C():
		case <-m.stopCtx.Done():
			timer.Stop()
			return group.ErrStopped
		case <-ctx.Done():
			timer.Stop()
			return m.cause(ctx)
		}
		timer.Stop()
	}
}

// callSequencer runs a method at the sequencer, wherever it is. If that is lost meanwhile, the outcome
// is not known, and the error is group.ErrLeaderChanged. See ask.
func (m *Member) callSequencer(ctx context.Context, method byte, payload []byte) (reply []byte, err error) {
	err = m.retryAtSequencer(ctx, func(ctx context.Context) error {
		reply, err = m.atSequencer(ctx, method, payload)
		return err
	})
	return reply, err
}

// atSequencer is one try of callSequencer.
func (m *Member) atSequencer(ctx context.Context, method byte, payload []byte) ([]byte, error) {
	if m.isSequencer.Load() {
		return m.serve(ctx, method, payload)
	}
	return m.call(ctx, method, payload)
}

// ask is callSequencer for a request that may be repeated: it has no effect, or the same one however often it
// is sent. If the sequencer is lost, ask sends it to the next.
func (m *Member) ask(ctx context.Context, method byte, payload []byte) (reply []byte, err error) {
	ctx, cancel := m.bounded(ctx)
	defer cancel()
	err = m.retryAtSequencer(ctx, func(ctx context.Context) error {
		reply, err = m.atSequencer(ctx, method, payload)
		return asQuestion(err)
	})
	if ctx.Err() != nil && errors.Is(err, context.DeadlineExceeded) {
		err = m.cause(ctx)
	}
	return reply, err
}

// asQuestion translates the error of a question. An unknown outcome does no harm there: the next sequencer
// can answer.
func asQuestion(err error) error {
	if errors.Is(err, group.ErrLeaderChanged) {
		return group.ErrNotSequencer
	}
	return err
}

// remoteSequencer returns the member to send requests to, or 0 if they should wait here. They also
// wait while the leader's heartbeats are overdue: a write that was sent to a vanished leader fails,
// but one that was kept goes to the next leader.
func (m *Member) remoteSequencer() uint64 {
	leader := m.core.Status().Leader
	if leader == m.id.MemberID || m.silentTicks(leader) > m.cfg.ElectionTicks/2 {
		return 0
	}
	return leader
}

// abandonDeposed ends the calls that wait for a silent former sequencer, once core has another
// leader. Questions are then asked again, and writes that were sent fail. A former sequencer that was
// heard until the election answers by itself, and knows which writes had no effect. Its later silence
// means nothing, because followers send each other no raft messages.
func (g *guide) abandonDeposed() {
	m := g.m
	leader, now := m.core.Status().Leader, m.ticks.Load()
	if leader != g.leader[0] {
		g.leader[0], g.elected = leader, now
	}
	for _, id := range m.core.Replicas().Voters {
		wasOverdue := m.silentTicks(id)-int(now-g.elected) > m.cfg.ElectionTicks/2
		if leader != 0 && leader != id && wasOverdue && m.isSilent(id) {
			m.peers.Abandon(id, isForSequencer)
		}
	}
}

// call asks the sequencer, which is another member.
func (m *Member) call(ctx context.Context, method byte, payload []byte) ([]byte, error) {
	leader := m.remoteSequencer()
	if leader == 0 || m.peers == nil {
		return nil, group.ErrNotSequencer
	}
	ctx, cancel := m.bounded(ctx)
	defer cancel()
	return m.callMember(ctx, leader, method, payload)
}

// callMember asks another member.
// REQUIRES: m.peers.
func (m *Member) callMember(ctx context.Context, id uint64, method byte, payload []byte) ([]byte, error) {
	reply, err := m.peers.Call(ctx, id, method, payload)
	if err != nil && (ctx.Err() != nil || m.stopCtx.Err() != nil) {
		return nil, m.cause(ctx)
	}
	if err != nil {
		return nil, fromRemote(err)
	}
	return reply, nil
}

// serve answers what another member, or this one, asks of the sequencer.
func (m *Member) serve(ctx context.Context, method byte, payload []byte) ([]byte, error) {
	switch method {
	case methodDo, methodDoChecked:
		return m.serveWrite(ctx, method, payload)
	case methodWorked:
		return m.serveWorked(), nil
	case methodPoint:
		return m.servePoint(ctx, payload)
	case methodRenew:
		return m.serveRenew(ctx, payload)
	case methodTimeToLive:
		return m.serveTimeToLive(ctx, payload)
	case methodMembers:
		return m.serveMembers(ctx, payload)
	case methodRecords:
		return m.serveRecords(ctx, payload)
	case methodMembersNow:
		return m.serveMembersNow(ctx)
	}
	return nil, errors.New("member: unknown method: asked by a newer version?")
}

// needs returns the groups that a request touches.
func (m *Member) needs(op evaluate.Op) mvcc.GroupSet { return evaluate.Needs(op, m.space, &m.leases) }

// points asks the sequencer where to read: those who come while a question is
// under way share the next.
type points struct {
	mu      sync.Mutex // guards the fields below; nothing is taken after it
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

// point returns where a linearizable read of the groups has to read.
func (m *Member) point(ctx context.Context, groups mvcc.GroupSet) (revline.Point, error) {
	if m.isSequencer.Load() {
		return m.pointHere(ctx, groups)
	}
	if m.peers == nil {
		return revline.Point{}, group.ErrNotSequencer
	}
	w := &pointWait{groups, make(chan pointAnswer, 1)}
	p := &m.points
	p.mu.Lock()
	p.waiting = append(p.waiting, w)
	if !p.asking {
		p.asking = true
		go m.askPoints()
	}
	p.mu.Unlock()
	select {
	case a := <-w.done:
		return a.point, a.err
	case <-ctx.Done():
		return revline.Point{}, ctx.Err()
	}
}

// askPoints asks until nobody waits.
func (m *Member) askPoints() {
	p := &m.points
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
		all, err := m.remotePoint(groups)
		for _, w := range waiting {
			w.done <- pointAnswer{all, err}
		}
	}
}

// remotePoint asks the sequencer. The question is the set of groups, with core at bit 0; part of
// the protocol between members.
func (m *Member) remotePoint(groups mvcc.GroupSet) (revline.Point, error) {
	reply, err := m.call(m.stopCtx, methodPoint, binary.AppendUvarint(nil, uint64(groups>>mvcc.CoreGroup)))
	if err != nil {
		return revline.Point{}, asQuestion(err)
	}
	return decodePoint(reply, len(m.replicas))
}

var errBadPoint = errors.New("member: bad answer of the leader to where to read")

func decodePoint(data []byte, groups int) (revline.Point, error) {
	p := revline.Point{Indexes: make([]uint64, groups)}
	rev, n := binary.Uvarint(data)
	data = data[max(n, 0):]
	compacted, n := binary.Uvarint(data)
	for i := range p.Indexes {
		if n <= 0 {
			return p, errBadPoint
		}
		data = data[n:]
		p.Indexes[i], n = binary.Uvarint(data)
	}
	if n <= 0 || len(data) != n || rev == 0 {
		return p, errBadPoint
	}
	p.Revision, p.Compacted = int64(rev), int64(compacted)
	return p, nil
}

func (m *Member) servePoint(ctx context.Context, payload []byte) ([]byte, error) {
	groups, n := binary.Uvarint(payload)
	if n <= 0 || groups>>len(m.replicas) != 0 {
		return nil, errBadPoint
	}
	p, err := m.pointHere(ctx, mvcc.GroupSet(groups)<<mvcc.CoreGroup)
	if err != nil {
		return nil, err
	}
	reply := binary.AppendUvarint(nil, uint64(p.Revision))
	reply = binary.AppendUvarint(reply, uint64(p.Compacted))
	for _, index := range p.Indexes {
		reply = binary.AppendUvarint(reply, index)
	}
	return reply, nil
}

// pointHere is point at the sequencer.
func (m *Member) pointHere(ctx context.Context, groups mvcc.GroupSet) (revline.Point, error) {
	done := make(chan pointAnswer, 1)
	// As of now, as the revision is: both are at least what was acknowledged.
	compacted := m.space.Compacted()
	m.sequencer.ReadPoint(groups, func(p revline.Point, err error) {
		p.Compacted = compacted
		done <- pointAnswer{p, err}
	})
	select {
	case a := <-done:
		return a.point, a.err
	case <-ctx.Done():
		return revline.Point{}, ctx.Err()
	case <-m.stopCtx.Done():
		return revline.Point{}, group.ErrStopped
	}
}
