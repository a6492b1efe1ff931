package connmux

import (
	"crypto/tls"
	"syscall"

	"github.com/pebbledash/pebbledash/pkg/entrance"
)

// minCorkBytes is the size of four TLS records. A shorter write does not repay two more system calls.
const minCorkBytes = 64 << 10

// Write lets the kernel send a long write in full packets. TLS writes each record of 16 KiB by itself, and each would
// otherwise pass through the network stack alone, and wake the receiver.
func (c *conn) Write(b []byte) (int, error) {
	if t, isTLS := c.Conn.(*tls.Conn); isTLS && len(b) >= minCorkBytes {
		setCork(t, 1)
		defer setCork(t, 0)
	}
	return c.Conn.Write(b)
}

// setCork sets TCP_CORK. It does nothing if the connection is closed, or has no TCP socket.
func setCork(t *tls.Conn, value int) {
	if socket, err := (entrance.Wrapper{Conn: t.NetConn()}).SyscallConn(); err == nil {
		_ = socket.Control(func(fd uintptr) { _ = syscall.SetsockoptInt(int(fd), syscall.IPPROTO_TCP, syscall.TCP_CORK, value) })
	}
}
