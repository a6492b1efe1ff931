package replication

import (
	"sync"
	"sync/atomic"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/storage/internal/datadir"
	"github.com/pebbledash/pebbledash/storage/internal/link"
	"github.com/pebbledash/pebbledash/storage/internal/node"
	"github.com/pebbledash/pebbledash/storage/internal/records"
	"github.com/pebbledash/pebbledash/storage/internal/replica"
	"github.com/pebbledash/pebbledash/storage/internal/statedb"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// Transport carries the groups' raft messages and snapshots. It implements group.Transport.
type Transport struct {
	*node.Env
	Replicas *replica.Set
	Network  *link.Network
	Seq      *link.Sequencer
	Records  *records.Cache
	State    *statedb.State
	// Dir is set before the first use.
	Dir *datadir.Dir
	// MaxMessageBytes is the size above which a message is sent on a separate connection.
	MaxMessageBytes int

	// LacksSpace is set if the last raft snapshot was refused because the disk is too full.
	LacksSpace atomic.Bool

	// longMessages holds each [longMessage] that is being sent.
	longMessages sync.Map
}

// Send implements group.Transport.
func (rt *Transport) Send(g mvcc.GroupID, messages []*raftpb.Message) {
	if rt.Network.Peers == nil {
		return
	}
	for _, msg := range messages {
		payload, err := proto.Marshal(msg)
		if err != nil {
			panic(err)
		}
		if len(payload) > rt.MaxMessageBytes {
			rt.sendLong(g, msg, payload)
			continue
		}
		send := rt.Network.Peers.Send
		if isControl(msg) {
			send = rt.Network.Peers.SendControl
		}
		r := rt.Replicas.All[g-mvcc.CoreGroup]
		canWait := rt.canWait(r, msg)
		send(msg.GetTo(), uint16(g), payload, canWait)
		if canWait && msg.GetType() == raftpb.MsgApp && msg.GetCommit() <= r.AppliedIndex() {
			rt.AnnounceCommits() // The applier's call may have come just before the message was queued.
		}
	}
}

// isControl reports whether a message must not wait behind entries and forwarded requests. Such a message is small, and
// does not depend on the appends that were sent before it.
func isControl(msg *raftpb.Message) bool {
	switch msg.GetType() { //nolint:exhaustive // All other types keep their order.
	case raftpb.MsgHeartbeat, raftpb.MsgHeartbeatResp, raftpb.MsgAppResp,
		raftpb.MsgPreVote, raftpb.MsgPreVoteResp, raftpb.MsgVote, raftpb.MsgVoteResp:
		return true
	}
	return false
}

// canWait reports whether a message may wait for the next one to the same member, or at most for a tick.
func (rt *Transport) canWait(r *replica.Replica, msg *raftpb.Message) bool {
	switch msg.GetType() { //nolint:exhaustive // All other types are sent at once.
	case raftpb.MsgApp:
		// An append without entries only announces the commit index. Only the sequencer needs that index urgently,
		// because it answers the writes. Other members show nothing before the sequencer has applied it, so the message
		// travels with the promise, or with AnnounceCommits.
		return len(msg.GetEntries()) == 0 && msg.GetCommit() > r.AppliedIndex() && rt.Seq.IsLocal.Load()
	case raftpb.MsgAppResp:
		// A duplicate acknowledgment can wait, because it tells the leader nothing new.
		isSameTerm := r.LastAckedTerm.Swap(msg.GetTerm()) == msg.GetTerm()
		return r.LastAckedIndex.Swap(msg.GetIndex()) == msg.GetIndex() && isSameTerm && !msg.GetReject()
	}
	return false
}

// AnnounceCommits is called when a group has applied entries. It sends the commit indexes that no promise has carried.
func (rt *Transport) AnnounceCommits() {
	if rt.Network.Peers != nil {
		rt.Network.Peers.Flush()
	}
}
