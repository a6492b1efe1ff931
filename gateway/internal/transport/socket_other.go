//go:build !linux

package transport

import "net"

// socket is implemented only on Linux. Elsewhere all I/O goes through net.Conn.
type socket struct{}

func newSocket(*input) *socket { return nil }

type backlog struct{}

func newBacklog(net.Conn) backlog { return backlog{} }

func (backlog) bytes() int64 { return 0 }

func (*socket) receive() (int, error) { panic("transport: there is no socket") }

func (*socket) send([][]byte, bool) ([][]byte, error) { panic("transport: there is no socket") }
