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

// patience is for how long a pending connection that has said something is not sent away
// for another one.
const patience = 10 * time.Second

// Config of an Entrance.
type Config struct {
	// MaxOpen bounds all connections, MaxPending those of them that are pending. An
	// address may have three quarters of each.
	MaxOpen, MaxPending int
	Clock               clock.Clock
	Logger              *slog.Logger
}

// Entrance knows the connections of a server.
type Entrance struct {
	cfg              Config
	refused, dropped atomic.Int64
	log              throttle.Throttle

	// mu guards the fields below, and those of guests that say so. Nothing is taken after
	// it.
	mu   sync.Mutex
	open int
	// pending has the *Guests that are pending, the oldest first.
	pending list.List
	hosts   map[netip.Addr]*host
	closed  bool
}

// host is an address with connections.
type host struct{ open, pending int }

// Guest is a connection that was let in.
type Guest struct {
	entrance *Entrance
	conn     net.Conn
	since    time.Time
	from     netip.Addr
	// place is that in Entrance.pending, nil once it has settled; left is set when it does
	// not count any more. Entrance.mu guards both.
	place *list.Element
	left  bool
}

// New returns an Entrance without connections.
func New(cfg Config) *Entrance { return &Entrance{cfg: cfg, hosts: map[netip.Addr]*host{}} }

// Enter lets a connection in, for which a pending one may have to go. ok is false if
// there is no room: then the caller closes it.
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
		_ = beneath(victim.conn).Close()
		e.dropped.Add(1)
		e.tell(now, "the oldest that had not said what it speaks", victim.conn)
	case !ok:
		e.refused.Add(1)
		e.tell(now, "the new one", c)
	}
	return g, ok
}

// tell logs which connection was closed.
func (e *Entrance) tell(now time.Time, which string, c net.Conn) {
	if skipped, ok := e.log.Allow(now); ok {
		e.cfg.Logger.Warn("too many connections: one was closed", slog.String("which", which), slog.String("address", c.RemoteAddr().String()),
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

// share is what one address may have of n.
func share(n int) int { return n - n/4 }

// victimLocked returns who has to go, of one host if it is not nil: the oldest that has
// said nothing, or else the oldest, if it has had its time.
func (e *Entrance) victimLocked(now time.Time, of *host) *Guest {
	var oldest *Guest
	for p := e.pending.Front(); p != nil; p = p.Next() {
		g := p.Value.(*Guest)
		if of != nil && e.hosts[g.from] != of {
			continue
		}
		if !heard(g.conn) {
			return g
		}
		if oldest == nil {
			oldest = g
		}
	}
	if oldest != nil && now.Sub(oldest.since) < patience {
		return nil
	}
	return oldest
}

// Settle says that it is known what the connection speaks.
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

// Leave says that the connection has ended. It may be called again.
func (g *Guest) Leave() {
	g.entrance.mu.Lock()
	defer g.entrance.mu.Unlock()
	g.leaveLocked()
}

func (g *Guest) leaveLocked() {
	if g.left {
		return
	}
	g.settleLocked()
	g.left = true
	g.entrance.open--
	h := g.entrance.hosts[g.from]
	if h.open--; h.open == 0 {
		delete(g.entrance.hosts, g.from)
	}
}

// Close lets nobody in any more, and closes the connections that are pending.
func (e *Entrance) Close() {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.closed = true
	for p := e.pending.Front(); p != nil; p = p.Next() {
		_ = beneath(p.Value.(*Guest).conn).Close()
	}
}

// Open returns how many connections there are.
func (e *Entrance) Open() int {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.open
}

// Pending returns how many of them are pending.
func (e *Entrance) Pending() int {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.pending.Len()
}

// Refused returns how many connections were not let in, Dropped how many pending ones had
// to go for others.
func (e *Entrance) Refused() int64 { return e.refused.Load() }

// Dropped is described at Refused.
func (e *Entrance) Dropped() int64 { return e.dropped.Load() }

// networkBits is how much of an IPv6 address stands for a network, of which one client
// may have all addresses.
const networkBits = 64

// hostOf returns what counts as one address: the zero Addr where there are none.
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
