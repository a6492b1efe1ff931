package peer

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"

	"github.com/pebbledash/pebbledash/pkg/bufferpool"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/entrance"
	"github.com/pebbledash/pebbledash/pkg/openfiles"
)

// Handler receives the input from other members. Its methods are called concurrently, unless noted. They must not call
// [Transport.Close].
type Handler interface {
	// Raft is called for each incoming raft message. The method owns the payload, and must not block.
	Raft(from uint64, group uint16, payload []byte)
	// Notice receives a payload that another member sent with [Transport.Notify].
	// Notice owns the payload, and must not block.
	Notice(from uint64, payload []byte)
	// Call handles a request from another member, and returns the reply. The sender's ID is 0 if the sender is
	// anonymous (see [Ask]). ctx ends when the sender gives up or becomes unreachable. The handler owns the payload,
	// and must not modify the reply after returning it.
	//
	// If Call returns a *RemoteError or ErrBusy, the sender gets the same error. Any other error is converted to a
	// *RemoteError with code 0.
	Call(ctx context.Context, from uint64, method byte, payload []byte) ([]byte, error)
	// Snapshot receives a snapshot, one chunk per call of nextChunk. The handler owns the chunks. nextChunk returns
	// io.EOF only if the snapshot is complete. An error from the handler reaches the sender as described for Call.
	Snapshot(ctx context.Context, from uint64, header []byte, nextChunk func() ([]byte, error)) error
	// Admit returns an error to refuse a member's connection. It may run twice for one connection, and runs for each
	// message that takes a detour. It must not block.
	Admit(from uint64) error

	// Connected, Lost and Refused must not block. For any one member, a single goroutine calls all three methods.

	// Connected is called when a connection to a member is established, or a detour replaces it.
	Connected(member uint64)
	// Lost is called when a member's process is gone: the connection has broken, and nothing listens at the member's
	// URLs. It is called at most once for each broken connection.
	Lost(member uint64)
	// Refused is called each time another member rejects a connection from this member. If the two members belong to
	// different clusters, err is ErrClusterMismatch. Otherwise the other member's Handler.Admit has returned an error,
	// and err is a *RemoteError or ErrBusy.
	Refused(by uint64, err error)
}

// Config configures a Transport. Handler, ClusterID and MemberID are required. In the other fields, a zero value
// selects the default.
type Config struct {
	ClusterID, MemberID uint64
	Handler             Handler
	// FirstState briefly describes the data that the cluster started with, such as a restored backup.
	FirstState string
	// AdmitFirstState, if set, checks a connecting member's non-empty FirstState. An error refuses the connection with
	// ErrClusterMismatch.
	AdmitFirstState func(theirs string) error
	// ReleaseProbe, if not 0, is a method that v0.4.0 answers without a payload, and that older releases refuse.
	ReleaseProbe byte
	// HandleBatch, if set, receives the requests that have arrived together from one member. It must not block, and
	// never runs concurrently for one connection. Each request must be completed exactly once, with Answers.Add or
	// Incoming.Serve.
	HandleBatch func(from uint64, calls []*Incoming)
	// OnCallsDone is called with the outcomes of CallAsync. It must not block.
	OnCallsDone func(calls []*AsyncCall)
	// TLSOnly is set if all Listeners use TLS. When a peer asks this member to dial it back (see callback.go), TLSOnly
	// restricts the dial to the peer's TLS URLs.
	TLSOnly bool
	// Listeners are plain or TLS listeners; the Transport closes them.
	Listeners  []net.Listener
	Dial       DialConfig
	Logger     *slog.Logger
	Clock      clock.Clock
	Registerer prometheus.Registerer

	// RedialMin and RedialMax bound the pause between two attempts to connect. The pause doubles after each failed
	// attempt.
	RedialMin, RedialMax time.Duration
	// PingInterval is the time between two pings.
	PingInterval time.Duration
	// PulseInterval is the time between two pulses. Traffic takes a detour after two or three intervals without one.
	PulseInterval time.Duration
	// TicksPerPulse, if not 0, is the number of times that the caller calls [Transport.Tick] in a PulseInterval.
	// Otherwise the Transport ticks by itself.
	TicksPerPulse int
	// MaxSilence is how long a member may be silent without losing its connections. The minimum is twice PingInterval.
	MaxSilence time.Duration

	// MaxCalls limits the concurrent calls on each connection, at both of its ends. An incoming call
	// counts until its reply is sent. MaxCalls must not exceed 65536.
	MaxCalls int
	// MaxCallBytes limits the total size of the incoming calls in progress, per connection. Its queued
	// replies have a separate limit of the same size.
	MaxCallBytes int
	// MaxAsks limits the concurrent calls from senders that give no member ID, such as a joining member. See [Ask].
	MaxAsks int
	// MaxSnapshots limits the concurrent incoming snapshots. Each takes the memory of about four memtables.
	MaxSnapshots int
	// MaxConnections limits the accepted connections. At the limit, a connection with an unfinished handshake is closed
	// to make room (see pkg/entrance).
	MaxConnections int
	// MaxChunkBytes limits the snapshot data in one message.
	MaxChunkBytes int
}

const (
	defaultDialTimeout = 2 * time.Second
	// maxQueuedMessages and maxQueuedBytes limit the size of each send queue. There is one queue per peer.
	maxQueuedMessages = 16 << 10
	maxQueuedBytes    = 64 << 20
)

func (c Config) withDefaults() Config {
	c.Clock = cmp.Or(c.Clock, clock.Clock(clock.Real{}))
	c.Logger = cmp.Or(c.Logger, slog.New(slog.DiscardHandler))
	c.Dial = c.Dial.withDefaults()
	c.RedialMin = cmp.Or(c.RedialMin, 20*time.Millisecond)
	c.RedialMax = cmp.Or(c.RedialMax, max(c.RedialMin, 500*time.Millisecond))
	c.PingInterval = cmp.Or(c.PingInterval, time.Second)
	c.PulseInterval = cmp.Or(c.PulseInterval, 200*time.Millisecond)
	c.MaxCalls = cmp.Or(c.MaxCalls, 4096)
	c.MaxCallBytes = cmp.Or(c.MaxCallBytes, 256<<20)
	c.MaxAsks = cmp.Or(c.MaxAsks, 64)
	c.MaxSnapshots = cmp.Or(c.MaxSnapshots, 16)
	c.MaxConnections = cmp.Or(c.MaxConnections, openfiles.Shares().Peers)
	c.MaxChunkBytes = cmp.Or(c.MaxChunkBytes, MaxPayloadBytes)
	c.MaxSilence = max(c.MaxSilence, 2*c.PingInterval)
	return c
}

// silentPings returns how many consecutive ping intervals a connection can go without input before it is closed.
func (c Config) silentPings() int { return int((c.MaxSilence-1)/c.PingInterval) + 2 }

// Transport manages a member's connections to the other members. All methods are safe for concurrent use.
type Transport struct {
	cfg     Config
	log     *slog.Logger
	clock   clock.Clock
	metrics *metrics
	buffers bufferpool.Pool
	calls   callPool
	dialer  dialer
	router  router
	grpc    *grpc.Server
	workers *workers
	askSem  chan struct{}
	// entrance limits the incoming connections.
	entrance *entrance.Limiter
	// snapshotErrors throttles log messages about failed snapshots.
	snapshotErrors snapshotErrors
	// refusals is the rate limiter for log lines about refused connections.
	refusals refusals

	// ctx ends when the Transport is closed.
	ctx    context.Context
	cancel context.CancelFunc
	// background tracks the goroutines that dial other members and run the resulting connections.
	background sync.WaitGroup
	closeOnce  sync.Once
	// tickerOnce starts the Transport's own ticks when the first peer is added.
	tickerOnce sync.Once
	// numTicks counts the calls of Tick.
	numTicks atomic.Int64

	// peers holds the members to dial. The map is copy-on-write, under mu.
	peers atomic.Pointer[map[uint64]*peer]
	// mu guards the fields below, and must be held to change Transport.peers. It also keeps background goroutines from
	// starting after Close. Two locks may be taken while mu is held: peer.mu, and the entrance.Limiter's lock (when
	// closing a connection).
	mu sync.Mutex
	// accepted holds the newest connection from each member.
	accepted map[uint64]*inbound
	// snapshots holds the greeting and the connection of each incoming snapshot. The limit is Config.MaxSnapshots.
	snapshots map[*hello]net.Conn
}

// New returns a Transport that neither serves nor dials yet. It must be closed even if Serve is
// never called.
func New(cfg Config) *Transport {
	cfg = cfg.withDefaults()
	if cfg.MaxCalls > 1<<slotBits {
		panic(fmt.Sprintf("peer: MaxCalls %d exceeds the limit of %d", cfg.MaxCalls, 1<<slotBits))
	}
	t := &Transport{
		cfg:       cfg,
		log:       cfg.Logger,
		buffers:   bufferpool.Pool{MaxBytes: 2 << 20},
		clock:     cfg.Clock,
		askSem:    make(chan struct{}, cfg.MaxAsks),
		snapshots: map[*hello]net.Conn{},
		workers:   &workers{work: make(chan *Incoming)},
		accepted:  map[uint64]*inbound{},
		entrance: entrance.New(entrance.Config{
			MaxOpen: cfg.MaxConnections, MaxPending: cfg.MaxConnections, Clock: cfg.Clock, Logger: cfg.Logger,
		}),
	}
	t.ctx, t.cancel = context.WithCancel(context.Background())
	t.peers.Store(&map[uint64]*peer{})
	t.dialer = dialer{cfg: cfg.Dial, clock: t.clock, buffers: &t.buffers}
	t.router = router{t: t, process: rand.Text(), neighbors: map[uint64]neighbor{}, distant: map[uint64]distantMember{}}
	t.router.pulsedAt = map[uint64]time.Time{}
	t.router.detours.Store(&map[uint64]path{})
	t.metrics = newMetrics(cfg.Registerer, t)
	t.grpc = t.newServer()
	return t
}

// Serve accepts connections until a listener fails or Close is called. After Close it returns nil.
func (t *Transport) Serve() error {
	errs := make(chan error, len(t.cfg.Listeners))
	for _, l := range t.cfg.Listeners {
		go func() { errs <- t.grpc.Serve(&limitedListener{l, t.entrance}) }()
	}
	for range t.cfg.Listeners {
		if err := <-errs; err != nil && t.ctx.Err() == nil {
			return fmt.Errorf("peer: %w", err)
		}
	}
	<-t.ctx.Done()
	return nil
}

// Close closes all connections, and waits for running Handler methods to return.
func (t *Transport) Close() {
	t.closeOnce.Do(func() {
		t.mu.Lock()
		t.cancel()
		t.mu.Unlock()
		t.background.Wait()
		t.entrance.Close() // Otherwise grpc.Stop waits for unfinished handshakes.
		t.grpc.Stop()
		for _, l := range t.cfg.Listeners {
			_ = l.Close()
		}
		t.workers.close()
	})
}

// SetPeer adds a member or changes its URLs. The Transport connects to it in the background, and
// reconnects whenever the connection breaks. An open connection survives a change of the URLs.
func (t *Transport) SetPeer(id uint64, urls []string) {
	urls = slices.Clone(urls)
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.ctx.Err() != nil || id == t.cfg.MemberID {
		return
	}
	if p := t.peer(id); p != nil {
		p.setURLs(urls)
		return
	}
	t.addPeerLocked(id, urls)
}

// KeepPeer adds a member whose URLs are unknown, unless it is a peer already. Once that member has connected, the
// Transport asks it to call back.
func (t *Transport) KeepPeer(id uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.ctx.Err() == nil && id != t.cfg.MemberID && t.peer(id) == nil {
		t.addPeerLocked(id, nil)
	}
}

// maxPeers is the number of peers at which addUnknownPeer stops adding new ones.
const maxPeers = 256

// addUnknownPeer adds a peer that has connected to this member, but whose URLs are unknown. This member can then send
// to the peer by asking it to dial back (see callback.go).
//
// This is needed if, for example, the peer joined and became the leader while this member was down. The peer's URLs are
// in the raft log, but this member cannot receive that log until it has answered the peer.
func (t *Transport) addUnknownPeer(in *inbound) {
	t.mu.Lock()
	defer t.mu.Unlock()
	id := in.member
	if in.ctx.Err() != nil || t.accepted[id] != in {
		return // The connection was closed or replaced. RemovePeer may have closed it, so do not add the peer back.
	}
	// Do nothing if this member has no peers yet (n == 0). Such a member is joining the cluster, and will soon learn
	// the URLs of all members.
	n := len(*t.peers.Load())
	if t.ctx.Err() == nil && id != t.cfg.MemberID && t.peer(id) == nil && n > 0 && n < maxPeers {
		t.addPeerLocked(id, nil)
	}
}

func (t *Transport) addPeerLocked(id uint64, urls []string) {
	p := newPeer(t, id, urls)
	peers := maps.Clone(*t.peers.Load())
	peers[id] = p
	t.peers.Store(&peers)
	t.background.Go(p.run)
	if t.cfg.TicksPerPulse == 0 {
		t.tickerOnce.Do(func() { t.background.Go(t.runTicker) })
	}
}

// RemovePeer closes the connections to and from a member, and drops its queued messages.
func (t *Transport) RemovePeer(id uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	old := *t.peers.Load()
	if p, ok := old[id]; ok {
		peers := maps.Clone(old)
		delete(peers, id)
		t.peers.Store(&peers)
		p.cancel()
	}
	if in := t.accepted[id]; in != nil {
		in.cut()
	}
	for h, raw := range t.snapshots {
		if h.from == id {
			_ = raw.Close()
		}
	}
}

func (t *Transport) peer(id uint64) *peer { return (*t.peers.Load())[id] }

// HasConnection reports whether a connection to the member is open, or a detour replaces it.
func (t *Transport) HasConnection(id uint64) bool {
	s, _ := t.routeCall(id)
	return s != nil
}

// session returns the outbound connection to a member, or nil.
func (t *Transport) session(id uint64) *outbound {
	if p := t.peer(id); p != nil {
		return p.session.Load()
	}
	return nil
}

// inbound returns the connection from a member, or nil.
func (t *Transport) inbound(id uint64) *inbound {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.accepted[id]
}

// Send queues a raft message without blocking, or drops the message if it cannot be queued. A lazy message waits
// for the next message on its connection, [Transport.Flush] or [Transport.Tick]. The payload must not be modified afterwards.
func (t *Transport) Send(to uint64, group uint16, payload []byte, lazy bool) {
	t.send(to, record{kind: recordRaft, id: uint64(group), payload: payload}, mainLane, lazy)
}

// SendParts is like Send, for a message in two parts that is not lazy. It copies only the first.
func (t *Transport) SendParts(to uint64, group uint16, prefix, rest []byte) {
	t.send(to, record{kind: recordRaft, id: uint64(group), prefix: prefix, payload: rest}, mainLane, false)
}

// SendControl is like Send, for a small message. The message may overtake all traffic except for other such messages.
func (t *Transport) SendControl(to uint64, group uint16, payload []byte, lazy bool) {
	t.send(to, record{kind: recordRaft, id: uint64(group), payload: payload}, controlLane, lazy)
}

func (t *Transport) send(to uint64, r record, l lane, lazy bool) {
	if len(r.prefix)+len(r.payload) > MaxPayloadBytes {
		if p := t.peer(to); p != nil {
			p.drop(dropLong, 1)
		}
		return
	}
	if detour := t.router.detour(to); detour != nil {
		to = detour[1]
		r = relayed(detour, r)
	}
	t.enqueue(to, r, l, lazy)
}

// enqueue queues a one-way record on the direct link to a member, or drops it.
func (t *Transport) enqueue(to uint64, r record, l lane, lazy bool) {
	p := t.peer(to)
	if p == nil {
		return
	}
	err := errClosed
	if s := p.session.Load(); s != nil {
		err = s.outboxOf(l).push(r, lazy)
	}
	if errors.Is(err, errFull) {
		p.drop(dropFull, 1)
	} else if err != nil {
		p.drop(dropUnconnected, 1)
	}
}

// Notify sends a notice, a one-way message that is queued after all earlier messages. A newer notice can replace an
// unsent one. If there is no connection, the newest notice is kept until the member is connected. On a detour, a
// notice may be lost.
//
// The payload must not be modified afterwards. REQUIRES: len(payload) <= MaxNoticeBytes.
func (t *Transport) Notify(to uint64, payload []byte) {
	if len(payload) > MaxNoticeBytes {
		panic(fmt.Sprintf("peer: a notice of %d bytes exceeds MaxNoticeBytes", len(payload)))
	}
	if detour := t.router.detour(to); detour != nil {
		t.enqueue(detour[1], relayed(detour, record{kind: recordNotice, payload: payload}), mainLane, false)
	} else if p := t.peer(to); p != nil {
		p.notify(payload)
	}
}

// Call calls a member and returns the reply, which the caller owns. Call fails at once if there is no connection. The
// payload must not be modified, even after Call returns.
//
// An error is a *RemoteError, or matches ErrNotSent, ErrUnknown or ErrBusy. If the call fails because ctx is done, the
// error also matches ctx.Err().
func (t *Transport) Call(ctx context.Context, to uint64, method byte, payload []byte) ([]byte, error) {
	if len(payload) > MaxPayloadBytes {
		return nil, fmt.Errorf("%w: the payload of %d bytes is too large", ErrNotSent, len(payload))
	}
	s, detour := t.routeCall(to)
	if s == nil {
		return nil, fmt.Errorf("%w: no connection to member %s", ErrNotSent, formatID(to))
	}
	return s.call(ctx, to, callRecord(detour, method, payload))
}

// HasPendingCall reports whether any call to the member is still unanswered. A call counts only if the given function
// returns true for the call's method.
func (t *Transport) HasPendingCall(to uint64, matches func(method byte) bool) bool {
	for s := range t.outbounds { // A call may have taken a detour.
		if len(s.calls.find(to, matches)) > 0 {
			return true
		}
	}
	return false
}

// Abandon gives up on the matching calls to a member. Queued calls fail with ErrNotSent, and sent calls fail with
// ErrUnknown. The connection stays open.
func (t *Transport) Abandon(to uint64, matches func(method byte) bool) {
	for s := range t.outbounds {
		s.abandon(to, matches)
	}
}
