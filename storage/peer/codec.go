package peer

import (
	"fmt"

	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/mem"
)

// message is an opaque gRPC message.
type message struct {
	// buffers holds the message's bytes. gRPC frees outgoing messages. The receiver must release an incoming message,
	// with take() or free().
	buffers mem.BufferSlice
}

// outgoing returns a gRPC message that sends b without copying it. The caller must not modify b afterwards.
func outgoing(b []byte) *message {
	return &message{buffers: mem.BufferSlice{mem.SliceBuffer(b)}}
}

// take returns a copy of the bytes of a received message, and frees the message.
func (m *message) take() []byte {
	b := m.buffers.Materialize()
	m.free()
	return b
}

func (m *message) free() {
	m.buffers.Free()
	clear(m.buffers)
	m.buffers = m.buffers[:0]
}

// codec passes messages through unchanged.
type codec struct{}

var _ encoding.CodecV2 = codec{}

// Name returns the codec's name, which gRPC puts in the content-type header.
func (codec) Name() string { return "pebbledash-peer" }

// Marshal returns the message's buffers without copying them. gRPC then owns the buffers, and frees them.
func (codec) Marshal(v any) (mem.BufferSlice, error) {
	m, ok := v.(*message)
	if !ok {
		return nil, fmt.Errorf("peer: the codec cannot encode type %T", v)
	}
	return m.buffers, nil
}

// Unmarshal stores the received buffers in v without copying them. It increments their reference counts, because gRPC
// releases the buffers when Unmarshal returns.
func (codec) Unmarshal(data mem.BufferSlice, v any) error {
	m, ok := v.(*message)
	if !ok {
		return fmt.Errorf("peer: the codec cannot decode into type %T", v)
	}
	data.Ref()
	m.buffers = append(m.buffers[:0], data...)
	return nil
}
