package peer

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pebbledash/pebbledash/pkg/throttle"
)

// peer is a member that we dial.
type peer struct {
	t       *Transport
	id      uint64
	log     *slog.Logger
	dropped prometheus.Counter
	// dropLogThrottle limits the rate of log lines about dropped messages.
	dropLogThrottle throttle.Throttle
	ctx             context.Context
	cancel          context.CancelFunc
	// A send on this channel shortens the pause before the next attempt to connect. The channel has a buffer of one.
	kicks chan struct{}
	// If this member cannot dial the peer, askForCallback asks the peer to dial instead. The resulting stream arrives
	// on this channel.
	callbacks chan *callback
	// callbackSem limits the connections that this member opens at the peer's request.
	callbackSem chan struct{}

	// isTooOld is set while the peer is refused for its release (see release.go).
	isTooOld atomic.Bool
	// session is the current connection, or nil if there is none. It is written under mu.
	session atomic.Pointer[outbound]

	// mu guards the fields below. The send queue's lock (outbox.mu) may be taken while mu is held.
	mu   sync.Mutex
	urls []string
	// notice holds the newest [Transport.Notify] payload that could not be sent yet. The next connection sends it.
	notice notice

	// failures holds each URL's last error, to avoid logging it again. Only peer.run's goroutine uses this map.
	failures map[string]string
}

func newPeer(t *Transport, id uint64, urls []string) *peer {
	p := &peer{
		t:           t,
		id:          id,
		log:         t.log.With(slog.String("peer", formatID(id))),
		dropped:     t.metrics.sentFailures.WithLabelValues(formatID(id)),
		kicks:       make(chan struct{}, 1),
		callbacks:   make(chan *callback),
		callbackSem: make(chan struct{}, t.cfg.MaxSnapshots+2),
		urls:        urls,
		failures:    map[string]string{},
	}
	for _, reason := range [...]string{dropUnconnected, dropFull, dropLong} {
		t.metrics.dropped.WithLabelValues(formatID(id), reason) // Create the series now, so that it is exported as 0.
	}
	p.ctx, p.cancel = context.WithCancel(t.ctx)
	return p
}

// The reasons for dropping raft messages. They are values of a metric label, so they must not change.
const (
	dropUnconnected = "not connected"
	dropFull        = "too much waits"
	dropLong        = "too long"
)

// drop is called when n raft messages are dropped. It updates the metrics, and logs a warning.
func (p *peer) drop(reason string, n int) {
	p.dropped.Add(float64(n))
	p.t.metrics.dropped.WithLabelValues(formatID(p.id), reason).Add(float64(n))
	if reason == dropUnconnected {
		return // The missing connection is logged elsewhere.
	}
	if skipped, ok := p.dropLogThrottle.Allow(p.t.clock.Now()); ok {
		p.log.Warn("dropped messages that were addressed to another member; raft will resend them", slog.String("why", reason), slog.Int("suppressed", skipped))
	}
}

// setURLs sets the URLs for future connections to the peer. The current connection stays open, so that pending calls
// get their replies. One of these calls may be the MemberUpdate that changed the URLs.
func (p *peer) setURLs(urls []string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if slices.Equal(p.urls, urls) {
		return
	}
	p.urls = urls
	p.kick()
}

// kick shortens the current pause between connection attempts. The pause still lasts at least Config.RedialMin.
func (p *peer) kick() {
	select {
	case p.kicks <- struct{}{}:
	default:
	}
}

func (p *peer) notify(payload []byte) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if s := p.session.Load(); s != nil && s.out.notify(payload) == nil {
		return
	}
	p.notice = notice{payload: payload, valid: true}
}

// run keeps this member connected to the peer until the peer is removed.
func (p *peer) run() {
	defer p.cancel()
	var (
		pause time.Duration
		// broken is set when a connection breaks, and cleared when Handler.Lost is called.
		broken bool
		// Until graceDeadline, the peer is not reported as down, even if it refuses our dials. A peer behind a firewall
		// may always refuse them. After the connection breaks, such a peer needs time to dial us again.
		graceDeadline time.Time
		// announced names the process for which Handler.Connected was called because of a detour.
		announced string
	)
	for {
		hadURLs := len(p.dialURLs()) > 0
		s, refused := p.connect()
		switch distant := p.t.router.distantProcess(p.id); {
		case p.ctx.Err() != nil:
			if s != nil {
				s.link.close()
			}
			return
		case s != nil:
			p.runSession(s)
			if p.ctx.Err() != nil {
				return
			}
			broken = true
			announced = ""
			if s.url == callbackURL && hadURLs {
				graceDeadline = p.t.clock.Now().Add(p.t.cfg.RedialMax)
			}
			if p.t.clock.Since(s.since) >= p.t.cfg.RedialMax {
				// The connection lasted for a while, so redial at once to check whether the peer is still up.
				pause = 0
				continue
			}
		case distant != "":
			if distant != announced {
				broken = true
				announced = distant
				p.log.Warn("the link to a member is cut; other members relay its messages")
				p.t.cfg.Handler.Connected(p.id)
			}
		case refused && broken && !p.t.clock.Now().Before(graceDeadline):
			broken = false
			announced = ""
			p.log.Warn("a member is down: its address refuses connections")
			p.t.cfg.Handler.Lost(p.id)
		}
		pause = min(max(2*pause, p.t.cfg.RedialMin), p.t.cfg.RedialMax)
		if !p.sleep(pause) {
			return
		}
	}
}

// sleep pauses for the duration d between connection attempts. It returns false if the peer is removed. A signal on
// p.kicks shortens the pause.
func (p *peer) sleep(d time.Duration) bool {
	select {
	case <-p.kicks:
	default:
	}
	// Ignore wake-up signals until RedialMin has passed, so that frequent signals cannot cause a tight redial loop.
	minDelay := min(d, p.t.cfg.RedialMin)
	timer := p.t.clock.NewTimer(minDelay)
	defer timer.Stop()
	select {
	case <-timer.C():
	case <-p.ctx.Done():
		return false
	}
	timer.Reset(d - minDelay)
	select {
	case <-timer.C():
	case <-p.kicks:
	case <-p.ctx.Done():
		return false
	}
	return true
}

func (p *peer) hello() hello {
	return hello{version, oldestVersion, p.t.cfg.ClusterID, p.t.cfg.MemberID, p.id, p.t.cfg.FirstState}
}

// connect dials the peer's URLs in turn. If none works, it asks the peer to dial this member instead. On failure, s is
// nil, and allRefused reports whether every URL refused the connection.
func (p *peer) connect() (s *outbound, allRefused bool) {
	urls := p.dialURLs()
	allRefused = len(urls) > 0
	for _, url := range urls {
		l, stream, err := p.t.dialer.greet(p.ctx, url, talkMethod, p.hello())
		if err == nil {
			clear(p.failures)
			s = p.newSession(url, l, stream, maxQueuedBytes)
			s.version = l.version
			return s, false
		}
		if p.ctx.Err() != nil {
			return nil, false
		}
		unreachable := errors.As(err, new(*unreachableError))
		allRefused = allRefused && unreachable
		p.reportConnectFailure(url, err, unreachable)
	}
	c, err := p.askForCallback(p.ctx, talkMethod)
	if err == nil {
		s = p.newSession(callbackURL, c, c, maxQueuedBytes)
		s.version = c.version
		return s, false
	}
	if errors.As(err, new(*refusedError)) {
		p.reportConnectFailure(callbackURL, err, false)
	}
	return nil, allRefused
}

// dialURLs returns the other member's peer URLs. If this member dialed the current connection, the URL that it dialed
// comes first.
func (p *peer) dialURLs() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	s := p.session.Load()
	if s == nil || s.url == callbackURL {
		return p.urls
	}
	return append([]string{s.url}, slices.DeleteFunc(slices.Clone(p.urls), func(u string) bool { return u == s.url })...)
}

// dial tries the URLs in order, and returns the first connection that succeeds. The connection is separate from
// p.session.
func (p *peer) dial(ctx context.Context, urls []string, method string) (l *link, st stream, err error) {
	err = errors.New("peer: the member has no usable URL")
	for _, url := range urls {
		if l, st, err = p.t.dialer.greet(ctx, url, method, p.hello()); err == nil {
			break
		}
	}
	return l, st, err
}

// dialExtra opens a connection besides the main one. It dials the peer, or asks the peer to dial this member.
func (p *peer) dialExtra(ctx context.Context, method string) (carrier, stream, error) {
	s := p.session.Load()
	// If the peer had to open the current session's connection, ask it to open this connection too. Dial the
	// peer only if that fails.
	viaCallback := s != nil && s.url == callbackURL
	if viaCallback {
		if c, err := p.askForCallback(ctx, method); err == nil {
			return c, c, nil
		}
	}
	l, st, err := p.dial(ctx, p.dialURLs(), method)
	if err != nil && !viaCallback {
		if c, err := p.askForCallback(ctx, method); err == nil {
			return c, c, nil
		}
	}
	return l, st, err
}

// reportConnectFailure is called when a connection attempt fails. It does not log repeated errors.
func (p *peer) reportConnectFailure(url string, err error, unreachable bool) {
	kind := "failed"
	switch {
	case unreachable:
		kind = "unreachable"
	case errors.Is(err, errSlowLookup):
		kind = "lookup"
	case errors.As(err, new(*refusedError)):
		kind = err.Error()
		if errors.As(err, new(*RemoteError)) || errors.Is(err, ErrBusy) || errors.Is(err, ErrClusterMismatch) {
			p.t.cfg.Handler.Refused(p.id, err)
		}
	}
	if kind != p.failures[url] {
		p.failures[url] = kind
		p.log.Warn("cannot connect to a member", slog.String("url", url), slog.Any("error", err))
	}
}

func (p *peer) newSession(url string, l carrier, st stream, queueBytes int) *outbound {
	id := formatID(p.id)
	m := p.t.metrics
	return &outbound{
		session: session{
			t:        p.t,
			member:   p.id,
			stream:   st,
			cut:      l.cut,
			out:      newOutbox(maxQueuedMessages, queueBytes),
			sent:     m.sentBytes.WithLabelValues(id),
			received: m.receivedBytes.WithLabelValues(id),
		},
		link:  l,
		url:   url,
		since: p.t.clock.Now(),
		calls: callTable{max: p.t.cfg.MaxCalls},
	}
}

// runSession sends and receives on the given connection until it breaks.
func (p *peer) runSession(s *outbound) {
	defer s.link.close()
	var ends sync.WaitGroup
	defer ends.Wait()
	defer s.cut()
	rtt := p.t.metrics.roundTrip.WithLabelValues(formatID(p.id))
	ends.Go(func() { s.write(nil) })
	ends.Go(func() {
		s.link.watch(s.stream.Context(), &p.t.cfg, func(d time.Duration) { rtt.Observe(d.Seconds()) })
	})

	broke := make(chan error, 1)
	ends.Go(func() {
		broke <- p.readReplies(s)
		s.cut()
	})
	if err := p.checkRelease(s); err != nil {
		p.log.Debug("a connection to a member has ended unused", slog.Any("error", err))
		s.out.close()
		return
	}

	p.begin(s)
	ends.Go(func() { p.keepControl(s) })
	active := p.t.metrics.active.WithLabelValues(p.t.metrics.local, formatID(p.id))
	active.Inc()
	p.log.Info("connected to a member", slog.String("url", s.url))
	p.t.cfg.Handler.Connected(p.id)

	err := <-broke

	p.end(s, err)
	active.Dec()
	p.t.metrics.disconnected.WithLabelValues(p.t.metrics.local, formatID(p.id)).Inc()
	if p.ctx.Err() == nil {
		p.log.Warn("the connection to a member broke", slog.String("url", s.url), slog.Any("error", err))
	}
}

// readReplies reads from a connection until it breaks.
func (p *peer) readReplies(s *outbound) error {
	return s.read(func() {}, func(r *record) error { return p.handleRecord(s, r) }, func() {
		p.t.notifyCallsDone(s.finishedCalls)
		s.finishedCalls = nil
	})
}

// begin sets the peer's current connection to s.
func (p *peer) begin(s *outbound) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.notice.valid {
		_ = s.out.notify(p.notice.payload)
		p.notice = notice{}
	}
	p.session.Store(s)
}

// end is called when a connection to the peer has ended. It clears p.session, and fails the connection's pending calls.
func (p *peer) end(s *outbound, cause error) {
	p.mu.Lock()
	p.session.Store(nil)
	lost, unsent := s.out.close()
	if unsent.valid {
		p.notice = unsent
	}
	if lost > 0 {
		p.drop(dropUnconnected, lost)
	}
	p.mu.Unlock()
	p.t.notifyCallsDone(s.calls.close(cause))
}

// handleRecord dispatches one message from the peer, such as the reply to a call.
func (p *peer) handleRecord(s *outbound, r *record) error {
	switch r.kind {
	case recordReply, recordFailure:
		s.handleAnswer(r)
		return nil
	case recordCallBack:
		p.callBack()
		return nil
	default:
		return unexpectedRecordError(r)
	}
}
