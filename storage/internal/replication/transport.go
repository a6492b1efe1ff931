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
	env      *node.Env
	dir      *datadir.Dir
	state    *statedb.State
	replicas *replica.Set
	records  *records.Cache
	network  *link.Network
	seq      *link.Sequencer
	// maxMessageBytes is the size above which a message is sent on a separate connection.
	maxMessageBytes int

	// lastAcks has an element for each replica.
	lastAcks      []ack
	receivedBytes atomic.Int64
	lacksSpace    atomic.Bool
	// longMessages holds each [longMessage] that is being sent.
	longMessages sync.Map
}

// ack holds the term and the index of a replica's last response to a raft append.
type ack struct{ term, index atomic.Uint64 }

// NewTransport returns a Transport for the replicas. A message of more than maxMessageBytes gets a separate connection.
func NewTransport(
	env *node.Env, dir *datadir.Dir, state *statedb.State, replicas *replica.Set, records *records.Cache,
	network *link.Network, seq *link.Sequencer, maxMessageBytes int,
) *Transport {
	return &Transport{
		env: env, dir: dir, state: state, replicas: replicas, records: records, network: network, seq: seq,
		maxMessageBytes: maxMessageBytes,
		lastAcks:        make([]ack, len(replicas.All)),
	}
}

// ReceivedBytes returns the size of all snapshots that have arrived so far.
func (rt *Transport) ReceivedBytes() int64 { return rt.receivedBytes.Load() }

// LacksSpace reports whether the last snapshot was refused because the disk is too full.
func (rt *Transport) LacksSpace() bool { return rt.lacksSpace.Load() }

// Send implements group.Transport.
func (rt *Transport) Send(g mvcc.GroupID, messages []*raftpb.Message) {
	if rt.network.Peers() == nil {
		return
	}
	for _, msg := range messages {
		if prefix, data := encodeInParts(msg); data != nil && len(prefix)+len(data) <= rt.maxMessageBytes {
			rt.network.Peers().SendParts(msg.GetTo(), uint16(g), prefix, data)
			continue
		}
		payload, err := proto.Marshal(msg)
		if err != nil {
			panic(err)
		}
		if len(payload) > rt.maxMessageBytes {
			rt.sendLong(g, msg, payload)
			continue
		}
		send := rt.network.Peers().Send
		if isControl(msg) {
			send = rt.network.Peers().SendControl
		}
		r := rt.replicas.All[g-mvcc.CoreGroup]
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
		return len(msg.GetEntries()) == 0 && msg.GetCommit() > r.AppliedIndex() && rt.seq.IsLocal()
	case raftpb.MsgAppResp:
		// A duplicate acknowledgment can wait, because it tells the leader nothing new.
		last := &rt.lastAcks[r.GroupID-mvcc.CoreGroup]
		isSameTerm := last.term.Swap(msg.GetTerm()) == msg.GetTerm()
		return last.index.Swap(msg.GetIndex()) == msg.GetIndex() && isSameTerm && !msg.GetReject()
	}
	return false
}

// AnnounceCommits is called when a group has applied entries. It sends the commit indexes that no promise has carried.
func (rt *Transport) AnnounceCommits() {
	if rt.network.Peers() != nil {
		rt.network.Peers().Flush()
	}
}
