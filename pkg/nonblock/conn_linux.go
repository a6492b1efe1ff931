package nonblock

import (
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"syscall"
)

// Wrap makes a TCP connection use this package's Read and Write. The result keeps all methods of [net.TCPConn]. Any
// other kind of connection is returned unchanged.
func Wrap(c net.Conn) net.Conn {
	tcp, ok := c.(*net.TCPConn)
	if !ok {
		return c
	}
	raw, err := tcp.SyscallConn()
	if err != nil {
		return c
	}
	w := &conn{TCPConn: tcp}
	w.in.op = "read"
	w.in.wait = raw.Read
	w.in.try = w.in.tryRead
	w.out.op = "write"
	w.out.wait = raw.Write
	w.out.try = w.out.tryWrite
	return w
}

type conn struct {
	*net.TCPConn
	in, out direction
}

// direction holds the state of a connection's reads or of its writes. Every call reuses this state, and so allocates
// nothing.
type direction struct {
	op string
	// wait runs its callback each time the socket is ready, until the callback returns true.
	wait func(try func(fd uintptr) bool) error
	try  func(fd uintptr) bool

	mu   sync.Mutex // held during a call; guards the fields below
	buf  []byte
	done int
	err  error
}

// Read implements net.Conn.
func (c *conn) Read(b []byte) (int, error) {
	if len(b) == 0 {
		return c.TCPConn.Read(b)
	}
	n, err := c.transfer(&c.in, b)
	if n == 0 && err == nil {
		return 0, io.EOF
	}
	return n, err
}

// Write implements net.Conn.
func (c *conn) Write(b []byte) (int, error) { return c.transfer(&c.out, b) }

// transfer performs one read or write. It returns the same errors as package net.
func (c *conn) transfer(d *direction, b []byte) (int, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.buf = b
	d.done = 0
	d.err = nil
	err := d.wait(d.try)
	d.buf = nil
	if err != nil {
		err = errors.Unwrap(err) // Strip the net.OpError that RawConn adds.
	} else {
		err = os.NewSyscallError(d.op, d.err)
	}
	if err != nil {
		return d.done, &net.OpError{Op: d.op, Net: "tcp", Source: c.LocalAddr(), Addr: c.RemoteAddr(), Err: err}
	}
	return d.done, nil
}

func (d *direction) tryRead(fd uintptr) bool {
	for {
		n, err := Read(fd, d.buf)
		switch {
		case errors.Is(err, syscall.EINTR):
		case errors.Is(err, syscall.EAGAIN):
			return false
		default:
			d.done = max(n, 0)
			d.err = err
			return true
		}
	}
}

func (d *direction) tryWrite(fd uintptr) bool {
	for d.done < len(d.buf) && d.err == nil {
		n, err := Write(fd, d.buf[d.done:])
		switch {
		case errors.Is(err, syscall.EINTR):
		case errors.Is(err, syscall.EAGAIN):
			return false
		default:
			d.done += max(n, 0)
			d.err = err
		}
	}
	return true
}
