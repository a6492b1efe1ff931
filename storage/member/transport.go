package member

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/peer"
	"github.com/pebbledash/pebbledash/storage/revline"
)

// openPeers makes the transport to the other members. A member without
// listeners, as in tests of one, has none.
func (m *Member) openPeers() error {
	if len(m.cfg.PeerListeners) == 0 {
		return nil
	}
	m.peers = peer.New(peer.Config{
		ClusterID: m.id.ClusterID, MemberID: m.id.MemberID, Handler: handler{m}, HandleBatch: m.serveBatch, Answered: m.returned,
		Listeners: m.cfg.PeerListeners, TLSOnly: m.cfg.PeerTLSOnly, Origin: m.cfg.origin(),
		FirstState: string(m.origin.encode()), AdmitFirstState: m.origin.admit,
		Logger: m.cfg.Logger, Clock: m.cfg.Clock, Registerer: m.cfg.Registerer,
		// A follower waits for its leader for up to two election timeouts.
		MaxSilence: 2 * m.cfg.electionTimeout(),
	})
	return nil
}

func (c *Config) origin() peer.Origin { return peer.Origin{TLS: c.PeerTLS, Addr: c.PeerLocalAddr} }

func (m *Member) servePeers(ctx context.Context) {
	if err := m.peers.Serve(); err != nil && ctx.Err() == nil {
		m.fail(fmt.Errorf("member: serve other members: %w", err))
	}
}

// Send implements group.Transport.
func (m *Member) Send(g mvcc.GroupID, messages []*raftpb.Message) {
	if m.peers == nil {
		return
	}
	for _, msg := range messages {
		payload, err := proto.Marshal(msg)
		if err != nil {
			panic(err)
		}
		if len(payload) > m.cfg.MaxMessageBytes {
			m.sendLong(g, msg, payload)
			continue
		}
		m.peers.Send(msg.GetTo(), uint16(g), payload, m.canWait(m.replicas[g-mvcc.CoreGroup], msg))
	}
}

// canWait says whether a message may wait a little for others that go to the same member.
func (m *Member) canWait(r *replica, msg *raftpb.Message) bool {
	switch msg.GetType() { //nolint:exhaustive // The others may not wait.
	case raftpb.MsgHeartbeat, raftpb.MsgHeartbeatResp:
		return len(msg.GetContext()) == 0 // One that confirms an epoch is waited for.
	case raftpb.MsgApp:
		// It says what is committed. From the sequencer soon follows what the next entry or promise
		// says, without which nothing more could be shown. From others it is what the sequencer
		// waits for to answer requests.
		return len(msg.GetEntries()) == 0 && m.isSequencer.Load()
	case raftpb.MsgAppResp:
		// The answer to such a message says nothing new.
		return r.acknowledged.Swap(msg.GetIndex()) == msg.GetIndex() && !msg.GetReject()
	}
	return false
}

// snapshotChunk is about how many bytes of rows are sent at once.
const snapshotChunk = 512 << 10

// sendSnapshot sends the rows of p as they are now.
func (m *Member) sendSnapshot(ctx context.Context, r *replica, msg *raftpb.Message, l *laggard) error {
	export, err := r.store.Export(snapshotChunk)
	if err != nil {
		return err
	}
	defer func() { _ = export.Close() }()
	conf := &raftpb.ConfState{}
	if err := proto.Unmarshal(export.ConfState(), conf); err != nil {
		return err
	}
	applied := export.Applied()
	// What is sent may be newer than what raft has asked for.
	msg.Snapshot = &raftpb.Snapshot{Data: r.roomFor(), Metadata: &raftpb.SnapshotMetadata{
		ConfState: conf, Index: &applied.Index, Term: &applied.Term,
	}}
	payload, err := proto.Marshal(msg)
	if err != nil {
		return err
	}
	header := append(binary.BigEndian.AppendUint16(nil, uint16(r.id)), payload...)
	if l.failures == 0 { // written before l was shared
		m.cfg.Logger.Info("sending a snapshot", "group", r.name, "to", FormatID(msg.GetTo()), "index", applied.Index)
	}
	return m.peers.SendSnapshot(ctx, msg.GetTo(), header, func() ([]byte, error) {
		if err := m.isOfUse(r, l); err != nil {
			return nil, err
		}
		return export.Next()
	})
}

// promise tells the other members what is closed.
func (m *Member) promise() {
	r := m.core.Replicas()
	if m.peers == nil || r.Alone() {
		return
	}
	p, ok := m.line.Promise()
	if !ok {
		return
	}
	payload := p.Append(nil)
	for _, ids := range [...][]uint64{r.Voters, r.Learners} {
		for _, id := range ids {
			if id != m.id.MemberID {
				m.peers.Notify(id, payload)
			}
		}
	}
}

// handler is the member as the other members see it.
type handler struct{ m *Member }

// Raft implements peer.Handler.
func (h handler) Raft(from uint64, g uint16, payload []byte) {
	h.m.heardFrom(from)
	if g == progressGroup {
		h.m.takeProgressWanted(payload)
		return
	}
	i := int(g) - int(mvcc.CoreGroup)
	if i < 0 || i >= len(h.m.replicas) {
		return
	}
	msg := &raftpb.Message{}
	if err := proto.Unmarshal(payload, msg); err != nil || msg.GetTo() != h.m.id.MemberID {
		return
	}
	h.m.replicas[i].Step(msg)
}

// Notice implements peer.Handler.
func (h handler) Notice(_ uint64, payload []byte) {
	p, err := revline.DecodePromise(payload, len(h.m.replicas))
	if err != nil {
		return
	}
	h.m.promised.Store(&p)
	h.m.line.Promised(p)
	// The first one says how far this member has to get before it can serve.
	h.m.firstPromise.CompareAndSwap(0, p.Closed)
	h.m.maybeReady()
}

// Call implements peer.Handler.
func (h handler) Call(ctx context.Context, from uint64, method byte, payload []byte) ([]byte, error) {
	m := h.m
	if method == methodJoin {
		return m.serveJoin(ctx, payload)
	}
	if from == 0 {
		return nil, toRemote(errors.New("member: asked by nobody who is a member"))
	}
	var reply []byte
	var err error
	switch {
	case method == methodHash:
		reply, err = m.serveHash(ctx, payload)
	case method == methodReach:
		reply = m.reach()
	case method == methodCaughtUp:
		reply, err = m.serveCaughtUp(ctx, payload)
	case method == methodFormats:
		reply, err = m.serveFormats(payload)
	case method == methodTime:
		reply = m.serveTime()
	case method == methodTokenKeys:
		reply = m.serveTokenKeys()
	case method == methodReport:
		reply = m.serveReport(ctx)
	case method == methodLeaving:
		err = m.serveLeaving(ctx, from)
	case !m.isSequencer.Load():
		err = group.ErrNotSequencer
	default:
		reply, err = m.serve(ctx, method, payload)
	}
	if err != nil {
		return nil, toRemote(err)
	}
	return reply, nil
}

// joinAnswer tells a member that joins who the cluster is.
type joinAnswer struct {
	ClusterID uint64 `json:"cluster_id"`
	Routes    string `json:"routes"`
	Members   []Info `json:"members"`
	// Formats is the level that is written in the cluster; 0 is for the first.
	Formats group.Formats `json:"formats,omitempty"`
	Origin  origin        `json:"origin,omitzero"`
}

// joinQuestion says which members a joinAnswer is to have. The level of formats that the
// one who asks reads stands behind it, as a uvarint; if it does not, that is the first. Part of
// the protocol between members.
type joinQuestion byte

const (
	// knownMembers are those that the asked member knows of.
	knownMembers joinQuestion = iota
	// currentMembers are those that the sequencer knows of: a member that lags may not have
	// heard of the one that asks.
	currentMembers
)

func (m *Member) serveJoin(ctx context.Context, payload []byte) ([]byte, error) {
	answer := joinAnswer{ClusterID: m.id.ClusterID, Routes: m.id.Routes, Members: m.Members(), Origin: m.origin}
	theirs := group.FirstFormats
	if len(payload) > 1 {
		level, _ := binary.Uvarint(payload[1:])
		theirs = group.Formats(level)
	}
	if len(payload) > 0 && joinQuestion(payload[0]) == currentMembers {
		// Without a quorum there is no sequencer, and the one that asks may be what the
		// quorum waits for, as the second member does.
		ctx, cancel := context.WithTimeout(ctx, m.cfg.electionTimeout())
		defer cancel()
		if members, err := m.MembersNow(ctx); err == nil {
			answer.Members = members
		}
		if err := m.checkFormats(ctx, theirs); err != nil {
			return nil, toRemote(err)
		}
	}
	answer.Formats = m.Formats()
	return json.Marshal(answer)
}

// Snapshot implements peer.Handler.
func (h handler) Snapshot(ctx context.Context, from uint64, header []byte, next func() ([]byte, error)) error {
	m := h.m
	if len(header) < 2 {
		return errors.New("member: bad snapshot")
	}
	i := int(binary.BigEndian.Uint16(header)) - int(mvcc.CoreGroup)
	msg := &raftpb.Message{}
	if err := proto.Unmarshal(header[2:], msg); err != nil || i < 0 || i >= len(m.replicas) || msg.GetTo() != m.id.MemberID {
		return errors.New("member: bad snapshot")
	}
	switch msg.GetType() {
	case raftpb.MsgSnap:
	case raftpb.MsgApp, raftpb.MsgProp:
		m.heardFrom(from)
		return m.takeLong(i, next)
	default:
		return errors.New("member: bad snapshot")
	}
	r := m.replicas[i]
	if err := m.checkRoom(msg.GetSnapshot()); err != nil {
		return err
	}
	r.taking.Add(1)
	defer r.taking.Add(-1)
	m.cfg.Logger.Info("taking a snapshot", "group", r.name, "from", FormatID(from),
		"index", msg.GetSnapshot().GetMetadata().GetIndex())
	in, err := m.takeRows(r, next)
	if err != nil {
		return err
	}
	if meta := msg.GetSnapshot().GetMetadata(); in.Applied().Index != meta.GetIndex() || in.Applied().Term != meta.GetTerm() {
		in.Drop()
		return errors.New("member: the rows of a snapshot are not those that its message names")
	}
	r.StepSnapshot(&group.Incoming{Message: msg, Rows: in})
	// The answer has the leader go on behind the snapshot. If raft here did not know of it by
	// then it would refuse what comes, and be sent another.
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(m.stopCtx, cancel)()
	_, _ = r.progress(ctx)
	return nil
}

// Admit implements peer.Handler.
func (h handler) Admit(from uint64) error {
	c := &h.m.cluster
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.refused[from] {
		return toRemote(ErrRemoved)
	}
	return nil
}

// Connected implements peer.Handler.
func (h handler) Connected(id uint64) {
	c := &h.m.cluster
	c.mu.Lock()
	if c.since == nil {
		c.since = map[uint64]time.Time{}
	}
	// Also if nobody has said that the connection before was lost: a host that vanishes does not.
	c.since[id] = h.m.cfg.Clock.Now()
	c.mu.Unlock()
	c.leaving.Delete(id)
	h.m.run(func(ctx context.Context) { h.m.untilAnswered(ctx, id, h.m.learnTime) })
	h.m.run(func(ctx context.Context) { h.m.untilAnswered(ctx, id, h.m.learnTokenKeys) })
	h.m.promise()
	h.m.news.tell()
}

// Lost implements peer.Handler.
func (h handler) Lost(id uint64) {
	c := &h.m.cluster
	c.mu.Lock()
	delete(c.since, id)
	c.mu.Unlock()
	h.m.lost(id)
}

// Refused implements peer.Handler. The transport logs the reason.
func (h handler) Refused(_ uint64, err error) {
	if errors.Is(fromRemote(err), ErrRemoved) {
		h.m.fail(ErrRemoved)
	}
}
