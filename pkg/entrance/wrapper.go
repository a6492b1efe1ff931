package entrance

import (
	"errors"
	"net"
	"syscall"
)

// Wrapper is a base for types that wrap a connection. It forwards methods that are not part of the net.Conn interface,
// such as CloseWrite. If the wrapped connection lacks such a method, the call returns errors.ErrUnsupported.
type Wrapper struct{ net.Conn }

// SyscallConn implements syscall.Conn.
func (w Wrapper) SyscallConn() (syscall.RawConn, error) {
	sc, ok := w.Conn.(syscall.Conn)
	if !ok {
		return nil, errors.ErrUnsupported
	}
	return sc.SyscallConn()
}

// CloseWrite shuts down the sending side.
func (w Wrapper) CloseWrite() error {
	halfCloser, ok := w.Conn.(interface{ CloseWrite() error })
	if !ok {
		return errors.ErrUnsupported
	}
	return halfCloser.CloseWrite()
}
