package tcpproxy

import (
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/pebbledash/pebbledash/pkg/testing/ports"
)

// MaxPieceBytes limits the size of a Piece.
const MaxPieceBytes = 32 << 10

// A Piece describes data that a connection is about to forward.
type Piece struct {
	// IsReply is set if the data comes from the server.
	IsReply bool
	// Bytes is the size of the piece. It is 0 if the sender has closed the connection.
	Bytes int64
	// TotalBytes is the size of all pieces of this connection and direction, including this one.
	TotalBytes int64
}

// Config configures a Proxy.
type Config struct {
	// Target is the URL of the server.
	Target string
	// ListenURL is where the proxy listens. The default is a free port.
	ListenURL string
	// OnPiece, if set, is called before each piece is forwarded. It may block, which delays that direction of the
	// connection. If it returns false, the connection is closed instead. It must return once the test's context has ended.
	OnPiece func(Piece) bool
}

// A Proxy forwards the connections of one listener.
type Proxy struct {
	listener net.Listener
	scheme   string
	onPiece  func(Piece) bool
	running  sync.WaitGroup

	mu     sync.Mutex // guards the fields below
	target func() string
	open   map[*conn]struct{}
	// numAccepted includes numRefused.
	numAccepted, numRefused int
	isRefusing              bool
}

// A conn is a pair of connections.
type conn struct {
	client, server net.Conn
	// isSilent makes the connection lose all data for ever.
	isSilent atomic.Bool
}

// New starts a proxy that runs until the test ends.
func New(tb testing.TB, cfg Config) *Proxy {
	tb.Helper()
	listen := ports.Listen
	if cfg.ListenURL != "" {
		listen = func() (net.Listener, error) { return net.Listen("tcp", addressOf(cfg.ListenURL)) }
	}
	l, err := listen()
	if err != nil {
		tb.Fatal(err)
	}
	p := newProxy(l, func() string { return cfg.Target })
	p.scheme, _, _ = strings.Cut(cfg.Target, "://")
	p.onPiece = cfg.OnPiece
	p.running.Go(p.accept)
	tb.Cleanup(func() {
		p.Refuse(true)
		p.CloseListener()
		p.eachOpen((*conn).close)
		p.running.Wait()
	})
	return p
}

// Serve forwards the connections of l, until l is closed. It calls target for the URL of each connection's server.
func Serve(l net.Listener, target func() string) { newProxy(l, target).accept() }

func newProxy(l net.Listener, target func() string) *Proxy {
	return &Proxy{listener: l, target: target, open: map[*conn]struct{}{}}
}

func addressOf(url string) string {
	_, address, _ := strings.Cut(url, "://")
	return address
}

// URL returns the proxy's address, with the scheme of Config.Target.
func (p *Proxy) URL() string { return p.scheme + "://" + p.listener.Addr().String() }

// SetTarget sends new connections to another server. Open connections stay as they are.
func (p *Proxy) SetTarget(url string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.target = func() string { return url }
}

// Refuse sets whether new connections are closed at once.
func (p *Proxy) Refuse(isRefusing bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.isRefusing = isRefusing
}

// CloseListener makes the kernel refuse new connections for ever. Open connections stay as they are.
func (p *Proxy) CloseListener() { _ = p.listener.Close() }

// Cut closes the open connections, except those that are silent.
func (p *Proxy) Cut() {
	p.eachOpen(func(c *conn) {
		if !c.isSilent.Load() {
			c.close()
		}
	})
}

// CutSilent closes the connections that are silent, as TCP's keepalive would do in the end.
func (p *Proxy) CutSilent() {
	p.eachOpen(func(c *conn) {
		if c.isSilent.Load() {
			c.close()
		}
	})
}

// Silence makes the open connections lose all data for ever. Neither side is told, not even if the other one closes.
func (p *Proxy) Silence() { p.eachOpen(func(c *conn) { c.isSilent.Store(true) }) }

// NumAccepted returns the number of all connections so far, including the refused ones.
func (p *Proxy) NumAccepted() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.numAccepted
}

// NumRefused returns the number of connections that were closed because of Refuse.
func (p *Proxy) NumRefused() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.numRefused
}

func (p *Proxy) eachOpen(f func(*conn)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for c := range p.open {
		f(c)
	}
}

func (p *Proxy) accept() {
	for {
		client, err := p.listener.Accept()
		if err != nil {
			return
		}
		p.running.Go(func() { p.serve(client) })
	}
}

func (p *Proxy) serve(client net.Conn) {
	c := p.connect(client)
	if c == nil {
		_ = client.Close()
		return
	}
	var replies sync.WaitGroup
	replies.Go(func() { p.forward(c, c.server, c.client) })
	p.forward(c, c.client, c.server)
	replies.Wait()
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.open, c)
}

// connect returns nil if the proxy refuses the client, or cannot reach the server.
func (p *Proxy) connect(client net.Conn) *conn {
	p.mu.Lock()
	p.numAccepted++
	target := p.target
	isRefused := p.maybeRefuseLocked()
	p.mu.Unlock()
	if isRefused {
		return nil
	}
	server, err := net.Dial("tcp", addressOf(target()))
	if err != nil {
		return nil
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	// Check again, so that no connection escapes a Refuse that is followed by a Cut.
	if p.maybeRefuseLocked() {
		_ = server.Close()
		return nil
	}
	c := &conn{client: client, server: server}
	p.open[c] = struct{}{}
	return c
}

func (p *Proxy) maybeRefuseLocked() bool {
	if p.isRefusing {
		p.numRefused++
	}
	return p.isRefusing
}

// forward copies one direction of c, until either side fails.
func (p *Proxy) forward(c *conn, from, to net.Conn) {
	buffer := make([]byte, MaxPieceBytes)
	piece := Piece{IsReply: from == c.server}
	for {
		n, err := from.Read(buffer)
		piece.Bytes = int64(n)
		piece.TotalBytes += piece.Bytes
		if p.onPiece != nil && !p.onPiece(piece) {
			break
		}
		if err == nil && !c.isSilent.Load() {
			_, err = to.Write(buffer[:n])
		}
		if err != nil {
			break
		}
	}
	_ = from.Close()
	if !c.isSilent.Load() {
		_ = to.Close()
	}
}

func (c *conn) close() {
	_ = c.client.Close()
	_ = c.server.Close()
}
