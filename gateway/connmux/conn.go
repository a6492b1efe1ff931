package connmux

import (
	"bytes"
	"crypto/tls"
	"errors"
	"net"
	"syscall"
	"time"

	"github.com/pebbledash/pebbledash/pkg/entrance"
)

// conn is a connection on its way through the door and, if it is gRPC's,
// from then on.
type conn struct {
	net.Conn // What is read and written: raw, or the TLS inside it.
	raw      net.Conn
	guest    *entrance.Guest
	// tls and tlsOptional are the listener's.
	tls         *tls.Config
	tlsOptional bool
	// peeked was read before its time.
	peeked []byte
	// passedToHTTP says that the HTTP server has the connection. It is set by the
	// goroutine that accepted the connection, and read by it.
	passedToHTTP bool
	// offersBoth says that the client has offered HTTP/2 and HTTP/1.1.
	offersBoth bool
}

// sniff says whether the client begins as HTTP/2 does. It reads no more than
// tells.
func (c *conn) sniff() (bool, error) {
	buf := make([]byte, len(http2Preface))
	for n := 0; n < len(buf); {
		m, err := c.Read(buf[n:])
		n += m
		if !bytes.HasPrefix([]byte(http2Preface), buf[:n]) {
			c.peeked = buf[:n]
			return false, nil
		}
		if err != nil {
			return false, err
		}
	}
	c.peeked = buf
	return true, nil
}

func (c *conn) Read(b []byte) (int, error) {
	if len(c.peeked) > 0 {
		n := copy(b, c.peeked)
		c.peeked = c.peeked[n:]
		return n, nil
	}
	return c.Conn.Read(b)
}

// SetDeadline is called by gRPC on what it has accepted: first with the time
// that the connection has to be set up, then, when that is over, with none.
func (c *conn) SetDeadline(t time.Time) error {
	if c.passedToHTTP {
		return nil // The deadlines are the HTTP server's now.
	}
	if t.IsZero() {
		c.guest.Settle()
	}
	return c.Conn.SetDeadline(t)
}

// SyscallConn is for gateway/transport, which reads and writes the socket itself once the
// preface has been read: but not where TLS lies between. It implements syscall.Conn.
func (c *conn) SyscallConn() (syscall.RawConn, error) {
	sc, ok := c.Conn.(syscall.Conn)
	if !ok {
		return nil, errors.ErrUnsupported
	}
	return sc.SyscallConn()
}

// NetConn returns what lies below, as that of a tls.Conn does: gateway/transport asks the socket
// how much of what was sent has reached the client.
func (c *conn) NetConn() net.Conn { return c.raw }

// CloseWrite ends what is sent, and lets the client go on.
func (c *conn) CloseWrite() error {
	half, ok := c.Conn.(interface{ CloseWrite() error })
	if !ok {
		return errors.ErrUnsupported
	}
	return half.CloseWrite()
}

func (c *conn) Close() error {
	c.guest.Leave()
	return c.Conn.Close()
}

// peekedConn is a connection of which the first bytes have been read.
type peekedConn struct {
	net.Conn
	peeked []byte
}

func (u *peekedConn) Read(b []byte) (int, error) {
	if len(u.peeked) > 0 {
		n := copy(b, u.peeked)
		u.peeked = u.peeked[n:]
		return n, nil
	}
	return u.Conn.Read(b)
}

// httpConn is a connection that the HTTP server has.
type httpConn struct {
	peekedConn
	accepted *conn
}

func (c *httpConn) Close() error { return c.accepted.Close() }

// secureHTTPConn is one inside TLS, which the HTTP server shows in its requests.
type secureHTTPConn struct {
	net.Conn
	tls *tls.Conn
}

// ConnectionState is what net/http asks for.
func (c *secureHTTPConn) ConnectionState() tls.ConnectionState { return c.tls.ConnectionState() }
