package peer

import (
	"context"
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
)

// Handler receives the input from other members. Its methods are called concurrently, unless noted.
// They must not call Close.
type Handler interface {
	// Raft receives a raft message for a group, and takes ownership of the payload. It is not called concurrently for
	// one member. It must not block.
	Raft(from uint64, group uint16, payload []byte)
	// Notice receives the newest notice of a member, in order with its raft messages, and takes ownership of the
	// payload. It must not block.
	Notice(from uint64, payload []byte)
	// Call answers a call. from is 0 if the call was made with Ask. ctx ends when the caller gives up or becomes
	// unreachable. A *RemoteError or ErrBusy reaches the caller unchanged. Any other error arrives as a *RemoteError
	// with code 0. The handler owns the payload, and must not modify the reply afterwards.
	Call(ctx context.Context, from uint64, method byte, payload []byte) ([]byte, error)
	// Snapshot receives a snapshot. Each call of next returns one chunk, which the handler owns. After the last chunk,
	// next returns io.EOF if the snapshot is complete, and another error otherwise. The sender's SendSnapshot returns
	// the result of Snapshot.
	Snapshot(ctx context.Context, from uint64, header []byte, next func() ([]byte, error)) error
	// Admit decides whether a member may connect. If it returns an error, the member is refused and
	// receives the error, encoded like an error of Call. Admit must not block.
	Admit(from uint64) error

	// Connected is called when a connection to a member is established.
	// Lost is called once when a connection has broken and nothing listens at the member's URLs, which means that its
	// process is gone.
	// Refused is called each time a member refuses a connection. err is ErrClusterMismatch, or the error of that
	// member's Admit as a *RemoteError or ErrBusy.
	// For each member, one goroutine calls all three methods. They must not block.
	Connected(member uint64)
	Lost(member uint64)
	Refused(by uint64, err error)
}

// Config configures a Transport. Handler, ClusterID and MemberID are required. Other zero values
// select the defaults.
type Config struct {
	ClusterID, MemberID uint64
	Handler             Handler
	// FirstState is a short text that each greeting carries. AdmitFirstState, if set, checks a connecting member's
	// non-empty FirstState. If it returns an error, the member is refused with ErrClusterMismatch.
	FirstState      string
	AdmitFirstState func(theirs string) error
	// HandleBatch, if set, receives all calls of a frame together. Each call must be either answered once through
	// Answers, or passed to Incoming.Serve, which hands it to Handler.Call. HandleBatch is not called concurrently for
	// one member.
	// Answered receives the outcomes of CallAsync. Neither function may block.
	HandleBatch func(from uint64, calls []*Incoming)
	Answered    func(calls []*AsyncCall)
	// TLSOnly is set if all Listeners use TLS. Callbacks are then served only over TLS.
	TLSOnly bool
	// Listeners are plain or TLS listeners; the Transport closes them.
	Listeners  []net.Listener
	Origin     Origin
	Logger     *slog.Logger
	Clock      clock.Clock
	Registerer prometheus.Registerer

	// DialTimeout bounds connecting and greeting.
	DialTimeout time.Duration
	// RedialMin and RedialMax bound the pause between two attempts to connect. The pause doubles after each failed
	// attempt.
	RedialMin, RedialMax time.Duration
	// PingInterval is the time between two pings.
	PingInterval time.Duration
	// MaxSilence is how long a member may be silent without losing its connections. The minimum is
	// two ping intervals. The dialing side cuts a silent connection one to two ping intervals after MaxSilence has
	// passed.
	MaxSilence time.Duration
	// LazyDelay is how long a lazy message waits for others to share its frame.
	LazyDelay time.Duration

	// MaxQueuedMessages and MaxQueuedBytes limit the send queue to one member.
	MaxQueuedMessages, MaxQueuedBytes int
	// MaxCalls limits the concurrent calls to each member, and separately the calls from each member. It must not
	// exceed 65536. An incoming call counts until its reply is sent.
	// MaxCallBytes limits the total payload of a member's incoming calls, and separately the total payload of the
	// queued replies.
	MaxCalls, MaxCallBytes int
	// MaxIdleWorkers limits the number of idle goroutines that are kept for handling calls.
	MaxIdleWorkers int
	// MaxAsks limits the concurrent incoming Asks, and MaxSnapshots limits the concurrent incoming snapshots.
	// MaxConnections limits the accepted connections. At that limit, a new connection evicts the oldest silent one
	// (pkg/entrance).
	MaxAsks, MaxSnapshots, MaxConnections int
	// MaxChunkBytes limits the snapshot data in one message.
	MaxChunkBytes int
}

// The defaults.
const (
	defaultDialTimeout       = 2 * time.Second
	defaultRedialMin         = 20 * time.Millisecond
	defaultRedialMax         = 500 * time.Millisecond
	defaultPingInterval      = time.Second
	defaultLazyDelay         = time.Millisecond
	defaultMaxQueuedMessages = 16 << 10
	defaultMaxQueuedBytes    = 64 << 20
	defaultMaxCalls          = 4096
	defaultMaxCallBytes      = 256 << 20
	defaultMaxIdleWorkers    = 256
	defaultMaxAsks           = 64
	defaultMaxSnapshots      = 16
	defaultMaxConnections    = 256
)

func (c Config) withDefaults() Config {
	setDefault(&c.Clock, clock.Clock(clock.Real{}))
	setDefault(&c.Logger, slog.New(slog.DiscardHandler))
	setDefault(&c.DialTimeout, defaultDialTimeout)
	setDefault(&c.RedialMin, defaultRedialMin)
	setDefault(&c.RedialMax, max(c.RedialMin, defaultRedialMax))
	setDefault(&c.PingInterval, defaultPingInterval)
	setDefault(&c.LazyDelay, defaultLazyDelay)
	setDefault(&c.MaxQueuedMessages, defaultMaxQueuedMessages)
	setDefault(&c.MaxQueuedBytes, defaultMaxQueuedBytes)
	setDefault(&c.MaxCalls, defaultMaxCalls)
	setDefault(&c.MaxCallBytes, defaultMaxCallBytes)
	setDefault(&c.MaxIdleWorkers, defaultMaxIdleWorkers)
	setDefault(&c.MaxAsks, defaultMaxAsks)
	setDefault(&c.MaxSnapshots, defaultMaxSnapshots)
	setDefault(&c.MaxConnections, defaultMaxConnections)
	setDefault(&c.MaxChunkBytes, MaxPayloadBytes)
	c.MaxSilence = max(c.MaxSilence, 2*c.PingInterval)
	return c
}

// silentPings returns the number of consecutive ping intervals without input after which a connection is cut.
func (c Config) silentPings() int { return int((c.MaxSilence-1)/c.PingInterval) + 2 }

func setDefault[T comparable](field *T, value T) {
	var zero T
	if *field == zero {
		*field = value
	}
}

// Transport manages a member's connections to the other members. All methods are safe for concurrent use.
type Transport struct {
	cfg     Config
	log     *slog.Logger
	clock   clock.Clock
	metrics *metrics
	buffers bufferpool.Pool
	calls   callPool
	dialer  dialer
	grpc    *grpc.Server
	workers *workers
	asks    chan struct{}
	snaps   chan struct{}
	// entrance bounds the connections that are accepted.
	entrance *entrance.Entrance
	// snapshotErrors bounds the log lines about failed snapshots.
	snapshotErrors snapshotErrors
	// refusals bounds the log lines about refused connections.
	refusals refusals

	// ctx ends when the Transport is closed.
	ctx    context.Context
	cancel context.CancelFunc
	// background tracks the goroutines of peers.
	background sync.WaitGroup
	closed     sync.Once

	// peers holds the members to dial. The map is copy-on-write, under mu.
	peers atomic.Pointer[map[uint64]*peer]
	// mu guards changes to the fields peers and accepted. It also ensures that no goroutine is added to the WaitGroup
	// background after Close. No other lock is taken while it is held.
	mu sync.Mutex
	// accepted holds the newest connection from each member.
	accepted map[uint64]*inbound
}

// New returns a Transport that neither serves nor dials yet. It must be closed even if Serve is
// never called.
func New(cfg Config) *Transport {
	cfg = cfg.withDefaults()
	if cfg.MaxCalls > 1<<slotBits {
		panic(fmt.Sprintf("peer: MaxCalls %d exceeds the limit of %d", cfg.MaxCalls, 1<<slotBits))
	}
	t := &Transport{
		cfg:      cfg,
		log:      cfg.Logger,
		buffers:  bufferpool.Pool{MaxBytes: 2 << 20},
		clock:    cfg.Clock,
		asks:     make(chan struct{}, cfg.MaxAsks),
		snaps:    make(chan struct{}, cfg.MaxSnapshots),
		workers:  newWorkers(cfg.MaxIdleWorkers),
		accepted: map[uint64]*inbound{},
		entrance: entrance.New(entrance.Config{
			MaxOpen: cfg.MaxConnections, MaxPending: cfg.MaxConnections, Clock: cfg.Clock, Logger: cfg.Logger,
		}),
	}
	t.ctx, t.cancel = context.WithCancel(context.Background())
	t.peers.Store(&map[uint64]*peer{})
	t.dialer = dialer{origin: cfg.Origin, timeout: cfg.DialTimeout, clock: t.clock, buffers: &t.buffers}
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
	t.closed.Do(func() {
		t.mu.Lock()
		t.cancel()
		t.mu.Unlock()
		t.background.Wait()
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
	old := *t.peers.Load()
	if p, ok := old[id]; ok {
		p.setURLs(urls)
		return
	}
	p := newPeer(t, id, urls)
	peers := maps.Clone(old)
	peers[id] = p
	t.peers.Store(&peers)
	t.background.Go(p.run)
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
}

func (t *Transport) peer(id uint64) *peer { return (*t.peers.Load())[id] }

// session returns the connection to a member, or nil.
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

// Send queues a raft message, or drops it if it cannot be queued. It does not block. The payload must not be modified
// afterwards. If lazy is set, the message may wait briefly, so that it can share a frame with other messages.
func (t *Transport) Send(to uint64, group uint16, payload []byte, lazy bool) {
	p := t.peer(to)
	if p == nil {
		return
	}
	s := p.session.Load()
	switch {
	case s == nil:
		p.drop(dropUnconnected, 1)
	case len(payload) > MaxPayloadBytes:
		p.drop(dropLong, 1)
	default:
		if err := s.out.push(record{kind: recordRaft, id: uint64(group), payload: payload}, lazy); errors.Is(err, errFull) {
			p.drop(dropFull, 1)
		} else if err != nil {
			p.drop(dropUnconnected, 1)
		}
	}
}

// Notify queues a notice after all earlier messages. A newer notice replaces one that is still unsent. If there is no
// connection, the notice is kept until there is one. The payload must not be modified afterwards. REQUIRES:
// len(payload) <= MaxNoticeBytes.
func (t *Transport) Notify(to uint64, payload []byte) {
	if len(payload) > MaxNoticeBytes {
		panic(fmt.Sprintf("peer: a notice of %d bytes exceeds MaxNoticeBytes", len(payload)))
	}
	if p := t.peer(to); p != nil {
		p.notify(payload)
	}
}

// Call calls a member and returns its reply, which the caller owns. It does not wait for a
// connection. The payload must not be modified, even after Call returns. The error matches
// ErrNotSent, ErrUnknown or ErrBusy, or is a *RemoteError. If ctx ended, it also matches ctx's
// error.
func (t *Transport) Call(ctx context.Context, to uint64, method byte, payload []byte) ([]byte, error) {
	if len(payload) > MaxPayloadBytes {
		return nil, fmt.Errorf("%w: the payload of %d bytes is too large", ErrNotSent, len(payload))
	}
	s := t.session(to)
	if s == nil {
		return nil, fmt.Errorf("%w: no connection to member %s", ErrNotSent, formatID(to))
	}
	return s.call(ctx, method, payload)
}

// Calling reports whether a call with a matching method is waiting for an answer from the member.
func (t *Transport) Calling(to uint64, matches func(method byte) bool) bool {
	s := t.session(to)
	return s != nil && len(s.calls.find(matches)) > 0
}

// Abandon fails each pending call to the given member for which matches(method) is true. The calls fail with ErrNotSent
// or ErrUnknown. The connection stays open.
func (t *Transport) Abandon(to uint64, matches func(method byte) bool) {
	if s := t.session(to); s != nil {
		s.abandon(matches)
	}
}
