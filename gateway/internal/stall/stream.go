package stall

import (
	"google.golang.org/grpc"

	"github.com/pebbledash/pebbledash/gateway/internal/transport"
)

// A Stream is a gRPC stream whose call is ended if it waits too long for its client.
type Stream struct {
	grpc.ServerStream
	Guard Guard
}

// SendMsg implements grpc.ServerStream. NB: after an error, another goroutine might still be reading m.
func (s *Stream) SendMsg(m any) error {
	if r, ok := s.ServerStream.(transport.Readier); ok && r.Ready() {
		s.Guard.charge(0)
		return s.ServerStream.SendMsg(m)
	}
	return s.Guard.Wait(func() error { return s.ServerStream.SendMsg(m) })
}

// RecvMsg implements grpc.ServerStream.
func (s *Stream) RecvMsg(m any) error {
	return s.Guard.Wait(func() error { return s.ServerStream.RecvMsg(m) })
}
