package entrance

import (
	"container/list"
	"log/slog"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/throttle"
)

// gracePeriod is how long a new connection is protected from eviction, so that it can finish its handshake. A
// connection that has sent no data is not protected.
const gracePeriod = 10 * time.Second

// Config configures a Limiter.
type Config struct {
	// MaxOpen limits the number of connections. MaxPending limits the number of connections whose protocol is not known
	// yet. One address may use three quarters of each limit.
	MaxOpen, MaxPending int
	Clock               clock.Clock
	Logger              *slog.Logger
}

// Limiter tracks the connections of a server.
type Limiter struct {
	cfg              Config
	refused, dropped atomic.Int64
	logThrottle      throttle.Throttle

	// mu guards the fields below, and also Slot.elem and Slot.released. No other lock is taken while it is held.
	mu   sync.Mutex
	open int
	// pending is the list of connections that have not finished their handshake, oldest first. Its elements are *Slot.
	pending list.List
	hosts   map[netip.Addr]*host
	closed  bool
}

// host holds the connection counts of one client address.
type host struct{ open, pending int }

// Slot represents an admitted connection. It counts against the limits until it is released.
type Slot struct {
	limiter *Limiter
	conn    net.Conn
	since   time.Time
	from    netip.Addr
	// elem is the slot's element in Limiter.pending, or nil. Limiter.mu guards it.
	elem *list.Element
	// released is set once the slot no longer counts against the limits. Limiter.mu guards it.
	released bool
}

// New returns a Limiter that enforces the limits in cfg.
func New(cfg Config) *Limiter { return &Limiter{cfg: cfg, hosts: map[netip.Addr]*host{}} }

// Admit returns a Slot for c. To make room, it may close a connection that has not finished its handshake. If ok is
// false, the caller must close c.
func (l *Limiter) Admit(c net.Conn) (s *Slot, ok bool) {
	now := l.cfg.Clock.Now()
	s = &Slot{limiter: l, conn: c, since: now, from: hostOf(c.RemoteAddr())}
	l.mu.Lock()
	victim, ok := l.admitLocked(s)
	closed := l.closed
	l.mu.Unlock()
	switch {
	case closed:
	case victim != nil:
		_ = underlying(victim.conn).Close()
		l.dropped.Add(1)
		l.logClosed(now, "an older connection that had not finished its handshake", victim.conn)
	case !ok:
		l.refused.Add(1)
		l.logClosed(now, "the new connection", c)
	}
	return s, ok
}

// logClosed logs that c was closed because there are too many connections.
func (l *Limiter) logClosed(now time.Time, which string, c net.Conn) {
	if skipped, ok := l.logThrottle.Allow(now); ok {
		l.cfg.Logger.Warn("closed a connection because too many connections are open", slog.String("which", which), slog.String("address", c.RemoteAddr().String()),
			slog.Int("connections", l.NumOpen()), slog.Int("suppressed", skipped))
	}
}

func (l *Limiter) admitLocked(s *Slot) (victim *Slot, ok bool) {
	if l.closed {
		return nil, false
	}
	h := l.hosts[s.from]
	if h == nil {
		h = &host{}
	}
	switch {
	case h.open >= threeQuarters(l.cfg.MaxOpen) || h.pending >= threeQuarters(l.cfg.MaxPending):
		victim = l.victimLocked(s.since, h)
	case l.open >= l.cfg.MaxOpen || l.pending.Len() >= l.cfg.MaxPending:
		victim = l.victimLocked(s.since, nil)
	default:
		ok = true
	}
	if victim != nil {
		victim.releaseLocked()
		ok = true
	}
	if ok {
		l.open++
		h.open++
		h.pending++
		l.hosts[s.from] = h
		s.elem = l.pending.PushBack(s)
	}
	return victim, ok
}

// threeQuarters returns the part of the connection limit n that one client address may use. The same cap applies to
// the total number of busy HTTP connections.
func threeQuarters(n int) int { return n - n/4 }

// victimLocked picks a connection to evict among those that have not finished their handshake, or returns nil. If a
// host is given, only that host's connections are candidates.
func (l *Limiter) victimLocked(now time.Time, from *host) *Slot {
	var oldest *Slot
	for p := l.pending.Front(); p != nil; p = p.Next() {
		s := p.Value.(*Slot)
		if from != nil && l.hosts[s.from] != from {
			continue
		}
		// Prefer the oldest connection that has sent no data.
		if !hasSentData(s.conn) {
			return s
		}
		if oldest == nil {
			oldest = s
		}
	}
	// Every candidate for eviction has sent data. Evict the oldest, unless it is younger than gracePeriod.
	if oldest != nil && now.Sub(oldest.since) < gracePeriod {
		return nil
	}
	return oldest
}

// MarkEstablished protects the connection from eviction. Call it once the handshake has revealed the client's protocol.
func (s *Slot) MarkEstablished() {
	s.limiter.mu.Lock()
	defer s.limiter.mu.Unlock()
	s.clearPendingLocked()
}

func (s *Slot) clearPendingLocked() {
	if s.elem != nil {
		s.limiter.pending.Remove(s.elem)
		s.limiter.hosts[s.from].pending--
		s.elem = nil
	}
}

// Release frees the slot of a connection that has ended. It may be called more than once.
func (s *Slot) Release() {
	s.limiter.mu.Lock()
	defer s.limiter.mu.Unlock()
	s.releaseLocked()
}

func (s *Slot) releaseLocked() {
	if s.released {
		return
	}
	s.clearPendingLocked()
	s.released = true
	s.limiter.open--
	h := s.limiter.hosts[s.from]
	if h.open--; h.open == 0 {
		delete(s.limiter.hosts, s.from)
	}
}

// Close refuses all further connections, and closes the open ones whose protocol is not known yet.
func (l *Limiter) Close() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.closed = true
	for p := l.pending.Front(); p != nil; p = p.Next() {
		_ = underlying(p.Value.(*Slot).conn).Close()
	}
}

// NumOpen returns the number of connections.
func (l *Limiter) NumOpen() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.open
}

// NumPending returns the number of connections whose protocol is not known yet.
func (l *Limiter) NumPending() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.pending.Len()
}

// Refused returns the number of refused connections.
func (l *Limiter) Refused() int64 { return l.refused.Load() }

// Dropped returns the number of connections that were evicted before their protocol was known.
func (l *Limiter) Dropped() int64 { return l.dropped.Load() }

// networkBits is the length of the IPv6 prefix that counts as one address. A single client may own a whole network.
const networkBits = 64

// hostOf returns the address to which the per-host limits apply. It returns the zero Addr for a non-TCP address.
func hostOf(a net.Addr) netip.Addr {
	tcp, ok := a.(*net.TCPAddr)
	if !ok {
		return netip.Addr{}
	}
	ip := tcp.AddrPort().Addr().Unmap().WithZone("")
	if ip.Is6() {
		if p, err := ip.Prefix(networkBits); err == nil {
			return p.Addr()
		}
	}
	return ip
}
