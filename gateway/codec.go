package gateway

import (
	"fmt"
	"sync/atomic"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/pkg/bufferpool"
)

// A wireMessage is a response that is already encoded, so that many streams can share it.
type wireMessage interface {
	// WireBuffers returns the encoding. The caller owns one reference to each buffer, and must release these references
	// once the bytes are sent.
	WireBuffers() mem.BufferSlice
}

// codec encodes and decodes protobuf in pooled buffers. It counts the bytes sent and received, as etcd does.
type codec struct {
	sent, received atomic.Int64
	buffers        bufferpool.Pool
}

var _ encoding.CodecV2 = (*codec)(nil)

// Name returns the gRPC content subtype that selects this codec.
func (*codec) Name() string { return "proto" }

// Marshal encodes v into pooled buffers.
func (c *codec) Marshal(v any) (mem.BufferSlice, error) {
	buffers, err := c.encode(v)
	c.sent.Add(int64(buffers.Len()))
	return buffers, err
}

// encode is like Marshal, but does not count the bytes as sent.
func (c *codec) encode(v any) (mem.BufferSlice, error) {
	if w, ok := v.(wireMessage); ok {
		return w.WireBuffers(), nil
	}
	m, ok := v.(proto.Message)
	if !ok {
		return nil, fmt.Errorf("gateway: %T is not a protobuf message", v)
	}
	if r, ok := m.(*pb.RangeResponse); ok {
		buffers, _ := encodeRange(r, &c.buffers)
		return buffers, nil
	}
	// proto.Size caches sizes inside m, and MarshalAppend reuses them. This is safe because m does not change between
	// the two calls.
	size := proto.Size(m)
	b := c.buffers.Get(size)
	encoded, err := proto.MarshalOptions{UseCachedSize: true}.MarshalAppend((*b)[:0], m)
	if err != nil {
		c.buffers.Put(b)
		return nil, err
	}
	*b = encoded
	return mem.BufferSlice{mem.NewBuffer(b, &c.buffers)}, nil
}

// Unmarshal decodes data into v. It copies the bytes, because the buffers in data are reused after the call.
func (c *codec) Unmarshal(data mem.BufferSlice, v any) error {
	m, ok := v.(proto.Message)
	if !ok {
		return fmt.Errorf("gateway: %T is not a protobuf message", v)
	}
	c.received.Add(int64(data.Len()))
	b := data.MaterializeToBuffer(&c.buffers)
	defer b.Free()
	return proto.Unmarshal(b.ReadOnlyData(), m)
}
