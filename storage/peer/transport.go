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

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/entrance"
)

// Handler takes what comes from other members. Its methods are called concurrently,
// but those that say so. None of them may call Close.
type Handler interface {
	// Raft takes a raft message of a group. It must not block. Messages of one
	// member come one after another. The payload is the handler's.
	Raft(from uint64, group uint16, payload []byte)
	// Notice takes the newest notice of a member, in order with its raft messages.
	// It must not block. The payload is the handler's.
	Notice(from uint64, payload []byte)
	// Call answers a call; from is 0 if it came by Ask. ctx ends when the caller
	// gives up or is lost. A *RemoteError arrives as it is, ErrBusy as ErrBusy, any
	// other error as a *RemoteError with code 0. The payload is the handler's, and
	// the reply must not be changed any more.
	Call(ctx context.Context, from uint64, method byte, payload []byte) ([]byte, error)
	// Snapshot takes a snapshot. next returns its chunks, which are the handler's,
	// and then io.EOF if the sender has finished properly, or any other error if not.
	// What Snapshot returns is what SendSnapshot returns at the other side.
	Snapshot(ctx context.Context, from uint64, header []byte, next func() ([]byte, error)) error
	// Admit is asked whether a member may connect. An error refuses it, and is told
	// to it as by Call. It must not block.
	Admit(from uint64) error

	// Connected is told that there is a connection to a member, Lost that there was
	// one, it broke, and then nobody listened at any of the member's URLs: its
	// process is gone. Lost is told once for each loss. Refused is told that a
	// member did not take our connection, each time, with what its Admit said (a
	// *RemoteError or ErrBusy) or an ErrClusterMismatch. All three are told by one
	// goroutine for each member, and must not block.
	Connected(member uint64)
	Lost(member uint64)
	Refused(by uint64, err error)
}

// Config is what a Transport is made of. Handler, ClusterID and MemberID must be
// given; what else is zero gets a default.
type Config struct {
	ClusterID, MemberID uint64
	Handler             Handler
	// FirstState is a short text that each greeting carries. AdmitFirstState, if not nil, is given that
	// of a member that connects and has one. An error refuses the member with ErrClusterMismatch.
	FirstState      string
	AdmitFirstState func(theirs string) error
	// HandleBatch, if not nil, takes the calls that have come in one frame, in place of Handler.Call.
	// Each has to be answered once, by Answers, or given to Handler.Call by Serve. It is called as
	// Handler.Raft is. Answered is told of answers to CallAsync. Neither may block.
	HandleBatch func(from uint64, calls []*Incoming)
	Answered    func(calls []*AsyncCall)
	// TLSOnly reports whether all Listeners use TLS. Callbacks are then served only over TLS.
	TLSOnly bool
	// Listeners are plain or TLS listeners; the Transport closes them.
	Listeners  []net.Listener
	Origin     Origin
	Logger     *slog.Logger
	Clock      clock.Clock
	Registerer prometheus.Registerer

	// DialTimeout bounds connecting and greeting.
	DialTimeout time.Duration
	// RedialMin and RedialMax bound the pause between two attempts to connect; it
	// doubles with each.
	RedialMin, RedialMax time.Duration
	// PingInterval is the time between two pings.
	PingInterval time.Duration
	// MaxSilence is how long a member may be silent and keep its connections, two ping intervals
	// at least. The dialing side cuts a connection one to two intervals after that.
	MaxSilence time.Duration
	// LazyDelay is how long a lazy message waits for company.
	LazyDelay time.Duration

	// MaxQueuedMessages and MaxQueuedBytes bound what waits to be sent to one
	// member.
	MaxQueuedMessages, MaxQueuedBytes int
	// MaxCalls bounds the calls to one member at once, and those from one member
	// that are handled at once or whose replies wait; it may not exceed 65536.
	// MaxCallBytes bounds the payloads of the latter, and those of the replies.
	MaxCalls, MaxCallBytes int
	// MaxIdleWorkers bounds the goroutines that wait for calls.
	MaxIdleWorkers int
	// MaxAsks and MaxSnapshots bound what is handled at once, MaxConnections the
	// connections that are accepted: past it the oldest that has said nothing is closed
	// for the one that comes (pkg/entrance).
	MaxAsks, MaxSnapshots, MaxConnections int
	// MaxChunkBytes is what one message has of a snapshot at most.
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

// silentPings returns the number of pings in a row without a sign of life that ends a connection.
func (c Config) silentPings() int { return int((c.MaxSilence-1)/c.PingInterval) + 2 }

func setDefault[T comparable](field *T, value T) {
	var zero T
	if *field == zero {
		*field = value
	}
}

// Transport is a member's connections to the others. All methods are safe for
// concurrent use.
type Transport struct {
	cfg     Config
	log     *slog.Logger
	clock   clock.Clock
	metrics *metrics
	buffers bufferPool
	calls   callPool
	dialer  dialer
	grpc    *grpc.Server
	workers *workers
	asks    chan struct{}
	snaps   chan struct{}
	// entrance bounds the connections that are accepted.
	entrance *entrance.Entrance
	// notTaken has, for each member, why its last snapshot was not taken.
	notTaken sync.Map
	// refusals bounds the log lines about refused connections.
	refusals refusals

	// ctx ends when the Transport is closed.
	ctx    context.Context
	cancel context.CancelFunc
	// background is for the goroutines of peers.
	background sync.WaitGroup
	closed     sync.Once

	// peers are those that are dialed. The map is replaced under mu and never
	// changed.
	peers atomic.Pointer[map[uint64]*peer]
	// mu guards changes of peers, the field below, and background against a Close.
	// Nothing is taken after it.
	mu sync.Mutex
	// accepted has the newest connection from each member.
	accepted map[uint64]*inbound
}

// New returns a Transport that neither serves nor dials. Close it also if Serve was
// never called.
func New(cfg Config) *Transport {
	cfg = cfg.withDefaults()
	if cfg.MaxCalls > 1<<slotBits {
		panic(fmt.Sprintf("peer: MaxCalls is %d, and may be %d at most", cfg.MaxCalls, 1<<slotBits))
	}
	t := &Transport{
		cfg:      cfg,
		log:      cfg.Logger,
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

// Serve takes connections until Close, and then returns nil, or until a listener
// fails.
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

// Close ends everything and returns when it has ended. The methods of the Handler
// that are under way have returned by then.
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

// SetPeer adds a member, or changes its URLs, at any of which it may be. It is
// connected to in the background, and again whenever the connection breaks. A
// connection that is there stays when the URLs change.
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

// RemovePeer ends the connections to and from a member. What waits for it is dropped.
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

// Send sends a raft message, which must not be changed any more, or drops it. It does
// not block. A lazy message may wait a little for others.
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

// Notify sends a notice, which must not be changed any more, after what was sent
// before it. A newer one takes its place if it has not been sent. Without a connection
// it is kept for the next. REQUIRES: it is not longer than MaxNoticeBytes.
func (t *Transport) Notify(to uint64, payload []byte) {
	if len(payload) > MaxNoticeBytes {
		panic(fmt.Sprintf("peer: a notice of %d bytes", len(payload)))
	}
	if p := t.peer(to); p != nil {
		p.notify(payload)
	}
}

// Call asks a member, and returns its reply, which is the caller's. It does not wait
// for a connection. The payload must not be changed any more, even when Call has
// returned. The error is an ErrNotSent, ErrUnknown, ErrBusy or a *RemoteError; if ctx
// ended it is also ctx's.
func (t *Transport) Call(ctx context.Context, to uint64, method byte, payload []byte) ([]byte, error) {
	if len(payload) > MaxPayloadBytes {
		return nil, fmt.Errorf("%w: a payload of %d bytes", ErrNotSent, len(payload))
	}
	s := t.session(to)
	if s == nil {
		return nil, fmt.Errorf("%w: no connection to member %s", ErrNotSent, formatID(to))
	}
	return s.call(ctx, method, payload)
}

// Calling reports whether a call with a matching method waits for the answer of a member.
func (t *Transport) Calling(to uint64, matches func(method byte) bool) bool {
	s := t.session(to)
	return s != nil && len(s.calls.find(matches)) > 0
}

// Abandon fails the calls to a member that have a matching method, with ErrNotSent or ErrUnknown.
// The connection stays.
func (t *Transport) Abandon(to uint64, matches func(method byte) bool) {
	if s := t.session(to); s != nil {
		s.abandon(matches)
	}
}
