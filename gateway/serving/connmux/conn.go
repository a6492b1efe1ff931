package connmux

import (
	"bytes"
	"crypto/tls"
	"net"
	"time"

	"github.com/pebbledash/pebbledash/pkg/entrance"
)

// conn is an accepted client connection.
type conn struct {
	// Wrapper holds the raw connection, or a TLS connection on top of it.
	//
	// NB: not all input passes through [conn.Read]. Without TLS, gateway/internal/transport reads directly from the socket after
	// the HTTP/2 preface.
	entrance.Wrapper
	raw  net.Conn
	slot *entrance.Slot
	// optionalTLS is copied from the listener.
	optionalTLS *tls.Config
	// isHTTPOnly is copied from the listener.
	isHTTPOnly bool
	// peeked holds bytes that were read ahead. Read returns them first.
	peeked []byte
	// passedToHTTP is set once the HTTP server has the connection. Only the handshake's goroutine uses this field.
	passedToHTTP bool
}

// sniff reports whether the client starts with the HTTP/2 preface. It stops reading at the first mismatch.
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

// SetDeadline implements net.Conn. gRPC calls it twice: first to set the deadline for the handshake, and afterwards
// to clear it.
func (c *conn) SetDeadline(t time.Time) error {
	if c.passedToHTTP {
		return nil // The HTTP server now controls the deadlines.
	}
	if t.IsZero() {
		c.slot.MarkEstablished()
	}
	return c.Conn.SetDeadline(t)
}

// NetConn returns the underlying connection, like tls.Conn.NetConn. gateway/internal/transport uses it to ask the socket how
// many bytes have reached the client.
func (c *conn) NetConn() net.Conn { return c.raw }

func (c *conn) Close() error {
	c.slot.Release()
	return c.Conn.Close()
}

// peekedConn is a connection whose first bytes were read ahead.
type peekedConn struct {
	net.Conn
	peeked []byte
}

// NetConn returns the underlying connection. gateway/serving uses it to tell whether the connection is still open.
func (c *peekedConn) NetConn() net.Conn { return c.Conn }

func (c *peekedConn) Read(b []byte) (int, error) {
	if len(c.peeked) > 0 {
		n := copy(b, c.peeked)
		c.peeked = c.peeked[n:]
		return n, nil
	}
	return c.Conn.Read(b)
}

// httpConn is a connection that has been handed to the HTTP server.
type httpConn struct {
	peekedConn
	accepted *conn
}

func (c *httpConn) Close() error { return c.accepted.Close() }

// secureHTTPConn is an httpConn with TLS.
type secureHTTPConn struct {
	net.Conn
	tls *tls.Conn
}

// ConnectionState lets net/http choose the protocol, and fill in Request.TLS.
func (c *secureHTTPConn) ConnectionState() tls.ConnectionState { return c.tls.ConnectionState() }
