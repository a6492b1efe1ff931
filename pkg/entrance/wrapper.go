package entrance

import (
	"errors"
	"net"
	"syscall"
)

// Wrapper is embedded by types that wrap a connection. It forwards the optional methods that an embedded net.Conn would
// hide. Each method returns errors.ErrUnsupported if the connection lacks it.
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
	half, ok := w.Conn.(interface{ CloseWrite() error })
	if !ok {
		return errors.ErrUnsupported
	}
	return half.CloseWrite()
}
