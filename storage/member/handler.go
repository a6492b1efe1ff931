package member

import (
	"context"
	"errors"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/peerapi"
	"github.com/pebbledash/pebbledash/storage/internal/replica"
	"github.com/pebbledash/pebbledash/storage/internal/replication"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/peer"
	"github.com/pebbledash/pebbledash/storage/raftlog"
	"github.com/pebbledash/pebbledash/storage/revline"
)

// handler dispatches messages and calls from other members to the components of this member.
type handler struct{ m *Member }

// Raft implements peer.Handler.
func (h handler) Raft(from uint64, g uint16, payload []byte) {
	h.m.network.HeardFrom(from)
	if g == progressGroup {
		h.serveProgress(payload)
		return
	}
	if g == debtGroup {
		h.m.debts.receive(from, payload)
		return
	}
	i := int(g) - int(mvcc.CoreGroup)
	if i < 0 || i >= len(h.m.replicas.All) || h.m.gate.IgnoresRaft(from) {
		return
	}
	msg, err := replication.Decode(payload)
	if err != nil || msg.GetTo() != h.m.env.ID.MemberID {
		return
	}
	if r := h.m.replicas.All[i]; h.allowsVote(r, msg) {
		r.Step(msg)
	}
}

// allowsVote returns false if msg would help to elect a leader that lacks committed entries.
func (h handler) allowsVote(r *replica.Replica, msg *raftpb.Message) bool {
	candidate := raftlog.Position{Index: msg.GetIndex(), Term: msg.GetLogTerm()}
	switch gate := h.m.gate; msg.GetType() {
	case raftpb.MsgPreVote:
		return gate.AllowsVote(r.GroupID, candidate, 0)
	case raftpb.MsgVote:
		return gate.AllowsVote(r.GroupID, candidate, msg.GetTerm())
	case raftpb.MsgPreVoteResp:
		return msg.GetReject() || gate.AllowsVote(r.GroupID, r.Log.End().Last, 0)
	case raftpb.MsgVoteResp:
		return msg.GetReject() || gate.AllowsVote(r.GroupID, r.Log.End().Last, msg.GetTerm())
	default:
		return true
	}
}

// Notice implements peer.Handler.
func (h handler) Notice(from uint64, payload []byte) {
	p, err := revline.DecodePromise(payload, len(h.m.replicas.All))
	if err != nil || h.m.gate.HasOtherStore(from) {
		return
	}
	h.m.promises.Note(&p)
	h.m.replicas.Line.AddPromise(p)
	h.m.readiness.update()
}

// Call implements peer.Handler.
func (h handler) Call(ctx context.Context, from uint64, method byte, payload []byte) ([]byte, error) {
	m := h.m
	switch {
	case method == peerapi.MethodJoin:
		return h.serveJoin(ctx, payload)
	case method == peerapi.MethodSummon:
		return m.gate.ServeSummons(payload)
	case method == peerapi.MethodReplace && from == 0:
		return h.serveReplace(ctx, payload)
	case method == peerapi.MethodReportPlace:
		return m.permits.ServeReport(payload)
	case from == 0:
		return nil, peerapi.ToRemote(errors.New("member: the caller is not a cluster member"))
	}
	var reply []byte
	var err error
	switch {
	case method == peerapi.MethodLogPosition:
		reply, err = m.gate.ServeLogPosition(ctx, from, payload)
	case method == peerapi.MethodIsSound:
		if err = m.fileCheck.CheckSound(); err == nil {
			_, err = m.ReadIndex(ctx)
		}
	case method == peerapi.MethodPlaceReports:
		reply = m.permits.ServeReports()
	case method == peerapi.MethodHash:
		reply, err = m.comparer.ServeHash(ctx, payload)
	case method == peerapi.MethodAppliedIndexes:
		reply = m.handover.ServeAppliedIndexes()
	case method == peerapi.MethodCaughtUp:
		reply, err = m.reconfig.ServeCaughtUp(ctx, payload)
	case method == peerapi.MethodFormats:
		reply, err = m.formats.Serve(payload)
	case method == peerapi.MethodTime:
		reply = m.clocks.Serve()
	case method == peerapi.MethodTokenKeys:
		reply = m.tokenKeys.Serve()
	case method == peerapi.MethodReport:
		reply = h.serveReport(ctx)
	case method == peerapi.MethodAudit:
		reply, err = m.history.ServeAudit(payload)
	case method == peerapi.MethodPurgeProgress:
		reply, err = m.purger.ServeProgress(ctx, payload)
	case method == peerapi.MethodCanRevert:
		reply = h.serveCanRevert(ctx)
	case method == peerapi.MethodLeaving:
		err = m.handover.ServeLeaving(ctx, from)
	case !m.seq.IsLocal():
		err = group.ErrNotSequencer
	case method == peerapi.MethodConfirmed:
		reply, err = m.seq.ServeConfirmed(ctx, h.asFollower(from), payload)
	default:
		reply, err = h.serveAsSequencer(ctx, method, payload)
	}
	if err != nil {
		return nil, peerapi.ToRemote(err)
	}
	return reply, nil
}

// serveBatch serves calls that arrived together from another member. It must not block.
func (h handler) serveBatch(from uint64, calls []*peer.Incoming) {
	writes := calls[:0]
	for _, c := range calls {
		if c.Method() != peerapi.MethodPoint || !h.m.seq.IsLocal() {
			writes = append(writes, c)
			continue
		}
		h.m.seq.ServePointAsync(h.asFollower(from), c.Payload(), func(reply []byte, err error) {
			if err != nil {
				err = peerapi.ToRemote(err)
			}
			var answers peer.Answers
			answers.Add(c, reply, err)
			answers.Send()
		})
	}
	if len(writes) > 0 {
		h.m.writes.serveBatch(from, writes)
	}
}

// asFollower returns the caller's ID if its term may confirm this sequencer, and otherwise 0.
func (h handler) asFollower(from uint64) uint64 {
	if h.m.gate.IgnoresRaft(from) {
		return 0 // Its answer to a heartbeat would not count either.
	}
	return from
}

// onCallsDone receives the answers to forwarded writes.
func (h handler) onCallsDone(calls []*peer.AsyncCall) { h.m.writes.onAnswers(calls) }

// serveAsSequencer answers a call to the sequencer, from this member or another.
func (h handler) serveAsSequencer(ctx context.Context, method byte, payload []byte) ([]byte, error) {
	m := h.m
	switch method {
	case peerapi.MethodDo, peerapi.MethodDoChecked, peerapi.MethodDoLimited:
		return m.writes.serveWrite(ctx, method, payload)
	case peerapi.MethodWorkCounter:
		return m.replicas.ServeWorkCounter(), nil
	case peerapi.MethodPoint:
		return m.seq.ServePoint(ctx, payload)
	case peerapi.MethodRenew:
		return m.leaseKeeper.ServeRenew(ctx, payload)
	case peerapi.MethodTimeToLive:
		return m.leaseKeeper.ServeTimeToLive(ctx, payload)
	case peerapi.MethodMembers:
		return m.reconfig.ServeChange(ctx, payload)
	case peerapi.MethodReplace:
		return m.reconfig.ServeReplace(ctx, payload)
	case peerapi.MethodRecords:
		return m.seq.ServeTableVersion(ctx, payload)
	case peerapi.MethodLinearizableMembers:
		return m.reconfig.ServeLinearizableMembers(ctx)
	}
	return nil, peerapi.ErrUnknownMethod
}

// Snapshot implements peer.Handler.
func (h handler) Snapshot(ctx context.Context, from uint64, header []byte, next func() ([]byte, error)) error {
	if h.m.gate.IgnoresRaft(from) {
		// Refuse the snapshot, because this member may have lost its data. After installing a snapshot, the member
		// would no longer have an empty raft log, so the next start could not detect the loss.
		return errors.New("member: snapshot refused: the receiving member is still checking for data loss")
	}
	return h.m.transport.ReceiveSnapshot(ctx, from, header, next)
}

// Admit implements peer.Handler.
func (h handler) Admit(from uint64) error {
	if h.m.roster.IsRefused(from) {
		return peerapi.ToRemote(ErrRemoved)
	}
	if h.m.cfg.ForceNewCluster && h.mightBeInOldCluster(from) {
		return peerapi.ToRemote(errors.New("member: the two members are no longer in the same cluster: one was started with --force-new-cluster"))
	}
	return h.m.gate.Admit(from)
}

// Connected implements peer.Handler.
func (h handler) Connected(id uint64) {
	h.m.network.NoteConnected(id)
	h.m.gate.OnConnected()
	h.m.permits.Forget(id)
	h.m.env.Run(func(ctx context.Context) { h.m.network.RetryWhileConnected(ctx, id, h.m.gate.Confirm) })
	h.m.env.Run(func(ctx context.Context) { h.m.network.RetryWhileConnected(ctx, id, h.m.clocks.FetchOffset) })
	h.m.env.Run(func(ctx context.Context) { h.m.network.RetryWhileConnected(ctx, id, h.m.tokenKeys.Fetch) })
	h.m.promises.Send()
	h.m.seq.NotifyChanged()
}

// Lost implements peer.Handler.
func (h handler) Lost(id uint64) {
	h.m.network.NoteLost(id)
	h.m.placer.OnLost(id)
}

// Refused implements peer.Handler. It stops this member if a peer rejects our connection because we have been removed.
func (h handler) Refused(_ uint64, err error) {
	if errors.Is(peerapi.FromRemote(err), ErrRemoved) {
		h.m.gate.OnRemoved(ErrRemoved)
	}
}
