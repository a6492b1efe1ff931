package loopback

import (
	"context"

	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// clientStream is the caller's end of a stream whose handler has a goroutine of its own.
type clientStream struct {
	ctx    context.Context //nolint:containedctx // It is the call's.
	server *serverStream
	// responses has no buffer.
	responses chan mem.BufferSlice
	// ended is closed when the handler has returned.
	ended chan struct{}
	// err is the outcome of the call. It may be read once ended is closed.
	err error

	// first is the response that Header has waited for, if hasFirst is set. Both belong to the goroutine that receives.
	first    mem.BufferSlice
	hasFirst bool
}

// deliver implements serverStream.deliver.
func (c *clientStream) deliver(data mem.BufferSlice) error {
	select {
	case c.responses <- data:
		return nil
	case <-c.server.ctx.Done():
		data.Free()
		return status.FromContextError(c.server.ctx.Err()).Err()
	}
}

func (c *clientStream) next() (mem.BufferSlice, error) {
	if c.hasFirst {
		data := c.first
		c.first = nil
		c.hasFirst = false
		return data, nil
	}
	select {
	case data := <-c.responses:
		return data, nil
	case <-c.ended:
		return nil, c.err
	case <-c.ctx.Done():
		return nil, toStatus(c.ctx, c.ctx.Err())
	}
}

// Header implements grpc.ClientStream. As in gRPC, a call that ends without a response has no header, and RecvMsg
// returns its error.
//
// REQUIRES: RecvMsg has not been called yet, and is called next.
func (c *clientStream) Header() (metadata.MD, error) {
	data, err := c.next()
	if err != nil {
		return nil, nil //nolint:nilerr // See above.
	}
	c.first = data
	c.hasFirst = true
	return responseHeader(), nil
}

// RecvMsg implements grpc.ClientStream.
func (c *clientStream) RecvMsg(m any) error {
	data, err := c.next()
	if err != nil {
		return err
	}
	defer data.Free()
	return c.server.loopback.decodeResponse(data, m)
}

// SendMsg implements grpc.ClientStream.
func (c *clientStream) SendMsg(m any) error { return c.server.push(m) }

// CloseSend implements grpc.ClientStream.
func (c *clientStream) CloseSend() error {
	c.server.closeSend()
	return nil
}

// Trailer implements grpc.ClientStream.
func (*clientStream) Trailer() metadata.MD { return nil }

// Context implements grpc.ClientStream.
func (c *clientStream) Context() context.Context { return c.ctx }
