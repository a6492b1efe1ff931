package group_test

import (
	"context"
	"io"
	"slices"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/revline"
	"github.com/pebbledash/pebbledash/storage/sequencer"
)

// network has one link in each direction between any two members. A link's packets arrive in order unless a fault
// interferes. Links are independent of each other.
type network struct {
	c     *cluster
	links [maxMembers + 1][maxMembers + 1]link
	// cuts counts the links that are cut.
	cuts int
}

type link struct {
	queue []*packet
	// promise is the newest undelivered revline.Promise, which announces a closed revision. A new promise replaces an
	// undelivered one.
	promise *packet
	// cut makes the link drop all packets.
	cut bool
	// heldUntil delays all packets until this simulation step.
	heldUntil int
}

// packet is a message in flight.
type packet struct {
	kind  packetKind
	group int
	// raft is the message as it was sent. payload is its encoding.
	raft    *raftpb.Message
	payload []byte
	promise revline.Promise
	call    *remoteCall
	rows    *snapshotTransfer
}

type packetKind int

const (
	carriesRaft packetKind = iota
	carriesPromise
	carriesCall
	carriesReply
	carriesRows
)

func (n *network) send(from *member, to uint64, p *packet) {
	if to == 0 || to > maxMembers || from.removed[to] {
		n.lose(p)
		return
	}
	l := &n.links[from.id][to]
	switch p.kind {
	case carriesRaft:
		payload, err := proto.Marshal(p.raft)
		must(err)
		p.raft = nil
		p.payload = payload
	case carriesPromise:
		// An older promise may arrive late, over another connection.
		if l.promise != nil && n.c.faults.duplicate > 0 && n.c.rng.IntN(8) == 0 {
			l.queue = append(l.queue, l.promise)
		}
		l.promise = p
		return
	case carriesCall, carriesReply, carriesRows:
	}
	l.queue = append(l.queue, p)
}

// lose drops a packet.
func (n *network) lose(p *packet) {
	n.c.tally.Dropped++
	switch p.kind {
	case carriesCall, carriesReply:
		p.call.end(nil, group.ErrLeaderChanged)
	case carriesRows:
		p.rows.reportOutcome(false)
	case carriesRaft, carriesPromise:
	}
}

// deliver delivers the next packet of a link, subject to the schedule's faults.
func (n *network) deliver(from, to uint64) {
	f := &n.c.faults
	l := &n.links[from][to]
	i := 0
	stays := false
	if f.reorder > 0 && n.c.rng.IntN(f.reorder) == 0 {
		i = n.c.rng.IntN(min(len(l.queue), 10))
	}
	p := l.queue[i]
	if p.kind == carriesRaft && f.duplicate > 0 && n.c.rng.IntN(f.duplicate) == 0 {
		stays = true
	}
	if !stays {
		l.queue = slices.Delete(l.queue, i, i+1)
	}
	if f.lose > 0 && n.c.rng.IntN(f.lose) == 0 {
		n.lose(p)
		return
	}
	n.arrive(from, to, p)
}

func (n *network) deliverPromise(from, to uint64) {
	l := &n.links[from][to]
	p := l.promise
	l.promise = nil
	n.arrive(from, to, p)
}

func (n *network) arrive(from, to uint64, p *packet) {
	m := n.c.members[to-1]
	if n.links[from][to].cut || !m.up || m.removed[from] {
		n.lose(p)
		return
	}
	if !m.connected[from] {
		m.connected[from] = true
		m.sendPromise()
		m.changeCount++
	}
	switch p.kind {
	case carriesRaft:
		msg := &raftpb.Message{}
		must(proto.Unmarshal(p.payload, msg))
		if msg.GetTo() == m.id {
			m.groups[p.group].Step(msg)
		}
	case carriesPromise:
		m.receivePromise(p.promise)
	case carriesCall:
		m.serve(p.call)
	case carriesReply:
		p.call.end(p.call.reply, nil)
	case carriesRows:
		m.receiveSnapshot(p.rows)
	}
}

// drop discards all messages that are queued on the link from one member to another.
func (n *network) drop(from, to uint64) {
	l := &n.links[from][to]
	queue := l.queue
	l.queue = nil
	l.promise = nil
	for _, p := range queue {
		n.lose(p)
	}
}

// setCut cuts or restores a link.
func (n *network) setCut(from, to uint64, cut bool) {
	l := &n.links[from][to]
	if l.cut != cut {
		l.cut = cut
		if cut {
			n.cuts++
		} else {
			n.cuts--
		}
	}
}

// sendPromise sends the closed revision to the other members.
func (m *member) sendPromise() {
	p, ok := m.line.Promise()
	if !ok || !m.up {
		return
	}
	m.uncheckedExposed = append(m.uncheckedExposed, p.Closed)
	r := m.core().Replicas()
	for _, id := range append(slices.Clone(r.Voters), r.Learners...) {
		if id != m.id {
			// Encode and decode the promise, as on a real connection.
			q, err := revline.DecodePromise(p.Append(nil), len(m.groups))
			must(err)
			m.c.net.send(m, id, &packet{kind: carriesPromise, promise: q})
		}
	}
}

func (m *member) receivePromise(p revline.Promise) {
	m.line.AddPromise(p)
	if m.firstPromise == 0 {
		m.firstPromise = p.Closed
	}
	m.maybeReady()
}

// remoteCall is a call from one member to another.
type remoteCall struct {
	caller      *member
	incarnation int
	server      uint64
	ctx         context.Context
	// op is the request. If it is nil, the call asks for a read point: the revision at which to serve a read.
	op evaluate.Op
	// groups are the groups that the read point must cover.
	groups mvcc.GroupSet
	// term is the caller's term in core.
	term uint64
	// reply is set once the server has sent its reply.
	reply *reply
	// done is set once the caller has the outcome.
	done bool
	err  error
}

type reply struct {
	res   evaluate.Result
	point revline.Point
	err   error
}

func (k *remoteCall) end(r *reply, err error) {
	if k.done {
		return
	}
	k.done = true
	k.reply = r
	k.err = err
	if r != nil && r.err != nil {
		k.err = r.err
	}
}

// call sends a call to the sequencer on another member.
func (m *member) call(t *task, k *remoteCall, then func(*remoteCall)) {
	k.caller = m
	k.incarnation = m.incarnation
	leader := m.core().Status().Leader
	if leader == 0 || leader == m.id {
		k.end(nil, group.ErrNotSequencer)
		then(k)
		return
	}
	k.server = leader
	k.term = m.core().Status().Term
	m.c.calls = append(m.c.calls, k)
	m.c.net.send(m, leader, &packet{kind: carriesCall, call: k})
	t.wait(func() bool { return k.done }, func() { then(k) })
}

// serve answers another member's call.
func (m *member) serve(k *remoteCall) {
	if k.done || k.caller.incarnation != k.incarnation || !k.caller.up {
		return // the caller is gone
	}
	answer := func(r *reply) {
		k.reply = r
		m.c.net.send(m, k.caller.id, &packet{kind: carriesReply, call: k})
	}
	if !m.isSequencer {
		answer(&reply{err: group.ErrNotSequencer})
		return
	}
	t := m.newTask()
	if k.op != nil {
		m.doAtSequencer(k.ctx, t, k.op, func(res evaluate.Result, err error) { answer(&reply{res: res, err: err}) })
		return
	}
	follower := sequencer.Follower{ID: k.caller.id, Term: k.term}
	m.readPointAtSequencer(t, follower, k.groups, func(p revline.Point, err error) { answer(&reply{point: p, err: err}) })
}

// pendingSnapshot is a snapshot that raft has asked to send.
type pendingSnapshot struct {
	group int
	raft  *raftpb.Message
}

// snapshotTransfer is a snapshot in flight between two members.
type snapshotTransfer struct {
	from        *member
	incarnation int
	to          uint64
	group       int
	raft        []byte
	chunks      [][]byte
	done        bool
}

// reportOutcome reports to the sender whether the snapshot has arrived.
func (t *snapshotTransfer) reportOutcome(ok bool) {
	if !t.done && t.from.up && t.from.incarnation == t.incarnation {
		t.from.groups[t.group].SnapshotSent(t.to, ok)
	}
	t.done = true
}

// sendSnapshot sends the next pending snapshot. The snapshot contains the group's current state.
func (m *member) sendSnapshot() {
	pending := m.exports[0]
	m.exports = slices.Delete(m.exports, 0, 1)
	t := &snapshotTransfer{from: m, incarnation: m.incarnation, to: pending.raft.GetTo(), group: pending.group}
	out, err := m.stores[pending.group].Export(1 + m.c.rng.IntN(4000))
	must(err)
	for {
		chunk, err := out.Next()
		if err == io.EOF { //nolint:errorlint // Next returns it unwrapped.
			break
		}
		must(err)
		t.chunks = append(t.chunks, slices.Clone(chunk))
	}
	conf := &raftpb.ConfState{}
	must(proto.Unmarshal(out.ConfState(), conf))
	applied := out.Applied()
	must(out.Close())
	pending.raft.Snapshot = &raftpb.Snapshot{Metadata: &raftpb.SnapshotMetadata{
		ConfState: conf, Index: &applied.Index, Term: &applied.Term,
	}}
	t.raft, err = proto.Marshal(pending.raft)
	must(err)
	m.c.trace("member %d sends group %d to %d, as of entry %d", m.id, pending.group, t.to, applied.Index)
	m.c.net.send(m, t.to, &packet{kind: carriesRows, rows: t})
}

// rows holds a snapshot's rows at the receiving member.
type rows struct {
	*mvcc.Ingest
	store *mvcc.Store
}

// Commit implements group.Rows.
func (r rows) Commit() error { return r.Ingest.Commit(context.Background(), r.store) }

// Floor implements group.Rows.
func (r rows) Floor() int64 { return r.Scrubbed() }

func (m *member) receiveSnapshot(t *snapshotTransfer) {
	in, err := mvcc.NewIngest(m.state, m.stateFS, "ingest", m.c.groups[t.group])
	must(err)
	chunks := t.chunks
	broken := m.c.faults.lose > 0 && m.c.rng.IntN(8) == 0
	if broken {
		chunks = chunks[:m.c.rng.IntN(len(chunks))]
	}
	for _, chunk := range chunks {
		must(in.Add(chunk))
	}
	if broken {
		in.Drop()
		t.reportOutcome(false)
		return
	}
	must(in.Finish())
	msg := &raftpb.Message{}
	must(proto.Unmarshal(t.raft, msg))
	m.groups[t.group].StepSnapshot(&group.Incoming{Message: msg, Rows: rows{in, m.stores[t.group]}})
	t.reportOutcome(true)
}
