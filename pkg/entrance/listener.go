package entrance

import (
	"net"
	"sync/atomic"

	"github.com/pebbledash/pebbledash/pkg/nonblock"
)

// listener wraps each accepted connection, to record whether its client has sent data.
type listener struct{ net.Listener }

// Listen wraps l, so that a Limiter can tell which connections have sent no data. Call Listen before wrapping l in
// TLS.
func Listen(l net.Listener) net.Listener { return listener{l} }

// Accept implements net.Listener.
func (l listener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &conn{Wrapper: Wrapper{nonblock.Wrap(c)}}, nil
}

// conn wraps a net.Conn, and records whether any data has been read from it.
type conn struct {
	Wrapper
	// gotData is set once Read has returned data. Reads through SyscallConn need not set the flag, because they come
	// after the handshake, which uses Read.
	gotData atomic.Bool
}

// Read implements net.Conn.
func (c *conn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if n > 0 && !c.gotData.Load() {
		c.gotData.Store(true)
	}
	return n, err
}

// underlying returns the underlying connection if c is a TLS connection, and otherwise c.
func underlying(c net.Conn) net.Conn {
	if t, ok := c.(interface{ NetConn() net.Conn }); ok {
		return t.NetConn()
	}
	return c
}

// hasSentData reports whether data has been read from c. It returns false if c does not come from Listen.
func hasSentData(c net.Conn) bool {
	known, ok := underlying(c).(*conn)
	return ok && known.gotData.Load()
}
