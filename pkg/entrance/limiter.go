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

// gracePeriod is how long a pending connection is safe from eviction, provided that it has sent data.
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
	log              throttle.Throttle

	// mu guards the fields below, and also Slot.place and Slot.released. No other lock is taken while it is held.
	mu   sync.Mutex
	open int
	// pending holds the pending *Slots, oldest first.
	pending list.List
	hosts   map[netip.Addr]*host
	closed  bool
}

// host counts the connections of one address.
type host struct{ open, pending int }

// Slot represents an admitted connection. It counts against the limits until it is released.
type Slot struct {
	limiter *Limiter
	conn    net.Conn
	since   time.Time
	from    netip.Addr
	// place is the slot's element in the list Limiter.pending, or nil once the slot has left that list.
	// Limiter.mu guards this field.
	place *list.Element
	// released is set once the slot no longer counts against the limits. Limiter.mu guards it.
	released bool
}

// New returns a Limiter without connections.
func New(cfg Config) *Limiter { return &Limiter{cfg: cfg, hosts: map[netip.Addr]*host{}} }

// Admit gives c a slot, and may evict a pending connection for it. If there is no room, ok is false
// and the caller must close the connection.
func (e *Limiter) Admit(c net.Conn) (g *Slot, ok bool) {
	now := e.cfg.Clock.Now()
	g = &Slot{limiter: e, conn: c, since: now, from: hostOf(c.RemoteAddr())}
	e.mu.Lock()
	victim, ok := e.admitLocked(g)
	closed := e.closed
	e.mu.Unlock()
	switch {
	case closed:
	case victim != nil:
		_ = underlying(victim.conn).Close()
		e.dropped.Add(1)
		e.logClosed(now, "an older connection that had not finished its handshake", victim.conn)
	case !ok:
		e.refused.Add(1)
		e.logClosed(now, "the new connection", c)
	}
	return g, ok
}

// logClosed logs that c was closed because there are too many connections.
func (e *Limiter) logClosed(now time.Time, which string, c net.Conn) {
	if skipped, ok := e.log.Allow(now); ok {
		e.cfg.Logger.Warn("closed a connection because too many are open", slog.String("which", which), slog.String("address", c.RemoteAddr().String()),
			slog.Int("connections", e.NumOpen()), slog.Int("suppressed", skipped))
	}
}

func (e *Limiter) admitLocked(g *Slot) (victim *Slot, ok bool) {
	if e.closed {
		return nil, false
	}
	h := e.hosts[g.from]
	if h == nil {
		h = &host{}
	}
	switch {
	case h.open >= share(e.cfg.MaxOpen) || h.pending >= share(e.cfg.MaxPending):
		victim = e.victimLocked(g.since, h)
	case e.open >= e.cfg.MaxOpen || e.pending.Len() >= e.cfg.MaxPending:
		victim = e.victimLocked(g.since, nil)
	default:
		ok = true
	}
	if victim != nil {
		victim.releaseLocked()
		ok = true
	}
	if ok {
		e.open++
		h.open++
		h.pending++
		e.hosts[g.from] = h
		g.place = e.pending.PushBack(g)
	}
	return victim, ok
}

// share returns the part of n that one address may use.
func share(n int) int { return n - n/4 }

// victimLocked chooses a pending connection to evict. It returns nil if none may be evicted. If from is not nil, it
// considers only that host's connections.
func (e *Limiter) victimLocked(now time.Time, from *host) *Slot {
	var oldest *Slot
	for p := e.pending.Front(); p != nil; p = p.Next() {
		g := p.Value.(*Slot)
		if from != nil && e.hosts[g.from] != from {
			continue
		}
		// Prefer the oldest connection that has sent no data.
		if !hasSentData(g.conn) {
			return g
		}
		if oldest == nil {
			oldest = g
		}
	}
	// All candidates have sent data. Evict the oldest, unless it is still within its grace period.
	if oldest != nil && now.Sub(oldest.since) < gracePeriod {
		return nil
	}
	return oldest
}

// MarkEstablished marks the connection as no longer pending, because its protocol is known.
func (g *Slot) MarkEstablished() {
	g.limiter.mu.Lock()
	defer g.limiter.mu.Unlock()
	g.clearPendingLocked()
}

func (g *Slot) clearPendingLocked() {
	if g.place != nil {
		g.limiter.pending.Remove(g.place)
		g.limiter.hosts[g.from].pending--
		g.place = nil
	}
}

// Release frees the slot of a connection that has ended. It may be called more than once.
func (g *Slot) Release() {
	g.limiter.mu.Lock()
	defer g.limiter.mu.Unlock()
	g.releaseLocked()
}

func (g *Slot) releaseLocked() {
	if g.released {
		return
	}
	g.clearPendingLocked()
	g.released = true
	g.limiter.open--
	h := g.limiter.hosts[g.from]
	if h.open--; h.open == 0 {
		delete(g.limiter.hosts, g.from)
	}
}

// Close refuses all further connections, and closes the pending ones.
func (e *Limiter) Close() {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.closed = true
	for p := e.pending.Front(); p != nil; p = p.Next() {
		_ = underlying(p.Value.(*Slot).conn).Close()
	}
}

// NumOpen returns the number of connections.
func (e *Limiter) NumOpen() int {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.open
}

// NumPending returns the number of pending connections.
func (e *Limiter) NumPending() int {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.pending.Len()
}

// Refused returns the number of refused connections.
func (e *Limiter) Refused() int64 { return e.refused.Load() }

// Dropped returns the number of pending connections that were evicted.
func (e *Limiter) Dropped() int64 { return e.dropped.Load() }

// networkBits is the length of an IPv6 network prefix. One client may own a whole network, so all addresses in a
// network count as one address.
const networkBits = 64

// hostOf returns the address that a connection counts against, or the zero Addr if it is not TCP.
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
