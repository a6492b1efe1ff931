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

// Config configures an Entrance.
type Config struct {
	// MaxOpen limits the number of connections. MaxPending limits the number of pending connections. One address may
	// use three quarters of each limit.
	MaxOpen, MaxPending int
	Clock               clock.Clock
	Logger              *slog.Logger
}

// Entrance tracks the connections of a server.
type Entrance struct {
	cfg              Config
	refused, dropped atomic.Int64
	log              throttle.Throttle

	// mu guards the fields below, and also Guest.place and Guest.released. No other lock is taken while it is held.
	mu   sync.Mutex
	open int
	// pending holds the pending *Guests, oldest first.
	pending list.List
	hosts   map[netip.Addr]*host
	closed  bool
}

// host counts the connections of one address.
type host struct{ open, pending int }

// Guest is an admitted connection.
type Guest struct {
	entrance *Entrance
	conn     net.Conn
	since    time.Time
	from     netip.Addr
	// place is the guest's element in the list Entrance.pending, or nil once the guest has left that list.
	// Entrance.mu guards this field.
	place *list.Element
	// released is set once the guest no longer counts against the limits. Entrance.mu guards it.
	released bool
}

// New returns an Entrance without connections.
func New(cfg Config) *Entrance { return &Entrance{cfg: cfg, hosts: map[netip.Addr]*host{}} }

// Enter admits a connection, and may evict a pending one for it. If there is no room, ok is false
// and the caller must close the connection.
func (e *Entrance) Enter(c net.Conn) (g *Guest, ok bool) {
	now := e.cfg.Clock.Now()
	g = &Guest{entrance: e, conn: c, since: now, from: hostOf(c.RemoteAddr())}
	e.mu.Lock()
	victim, ok := e.enterLocked(g)
	closed := e.closed
	e.mu.Unlock()
	switch {
	case closed:
	case victim != nil:
		_ = underlying(victim.conn).Close()
		e.dropped.Add(1)
		e.logClosed(now, "the oldest pending connection", victim.conn)
	case !ok:
		e.refused.Add(1)
		e.logClosed(now, "the new connection", c)
	}
	return g, ok
}

// logClosed logs that c was closed because there are too many connections.
func (e *Entrance) logClosed(now time.Time, which string, c net.Conn) {
	if skipped, ok := e.log.Allow(now); ok {
		e.cfg.Logger.Warn("closed a connection because too many are open", slog.String("which", which), slog.String("address", c.RemoteAddr().String()),
			slog.Int("connections", e.Open()), slog.Int("suppressed", skipped))
	}
}

func (e *Entrance) enterLocked(g *Guest) (victim *Guest, ok bool) {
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
		victim.leaveLocked()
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

// victimLocked chooses a pending connection to evict. It returns nil if none may be evicted. If a host is given, it
// considers only that host's connections.
func (e *Entrance) victimLocked(now time.Time, from *host) *Guest {
	var oldest *Guest
	for p := e.pending.Front(); p != nil; p = p.Next() {
		g := p.Value.(*Guest)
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

// Settle marks the connection as no longer pending, because its protocol is known.
func (g *Guest) Settle() {
	g.entrance.mu.Lock()
	defer g.entrance.mu.Unlock()
	g.settleLocked()
}

func (g *Guest) settleLocked() {
	if g.place != nil {
		g.entrance.pending.Remove(g.place)
		g.entrance.hosts[g.from].pending--
		g.place = nil
	}
}

// Leave records that the connection has ended. It may be called more than once.
func (g *Guest) Leave() {
	g.entrance.mu.Lock()
	defer g.entrance.mu.Unlock()
	g.leaveLocked()
}

func (g *Guest) leaveLocked() {
	if g.released {
		return
	}
	g.settleLocked()
	g.released = true
	g.entrance.open--
	h := g.entrance.hosts[g.from]
	if h.open--; h.open == 0 {
		delete(g.entrance.hosts, g.from)
	}
}

// Close refuses all further connections, and closes the pending ones.
func (e *Entrance) Close() {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.closed = true
	for p := e.pending.Front(); p != nil; p = p.Next() {
		_ = underlying(p.Value.(*Guest).conn).Close()
	}
}

// Open returns the number of connections.
func (e *Entrance) Open() int {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.open
}

// Pending returns the number of pending connections.
func (e *Entrance) Pending() int {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.pending.Len()
}

// Refused returns the number of refused connections.
func (e *Entrance) Refused() int64 { return e.refused.Load() }

// Dropped returns the number of pending connections that were evicted.
func (e *Entrance) Dropped() int64 { return e.dropped.Load() }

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
