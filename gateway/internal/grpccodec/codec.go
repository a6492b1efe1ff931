package grpccodec

import (
	"fmt"
	"sync/atomic"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/pkg/bufferpool"
)

// A WireMessage is a response that is already encoded, so that many streams can share it.
type WireMessage interface {
	// WireBuffers returns the encoding. The caller owns one reference to each buffer, and must release these references
	// once the bytes are sent.
	WireBuffers() mem.BufferSlice
}

// Codec encodes and decodes protobuf in pooled buffers. It counts the bytes sent and received, as etcd does.
type Codec struct {
	Sent, Received atomic.Int64
	Buffers        bufferpool.Pool
	// MaxTotalTxnOps is the number of comparisons and operations beyond which a transaction is not decoded. 0 means no limit.
	MaxTotalTxnOps int
}

var _ encoding.CodecV2 = (*Codec)(nil)

// Name returns the gRPC content subtype that selects this codec.
func (*Codec) Name() string { return "proto" }

// Marshal encodes v into pooled buffers.
func (c *Codec) Marshal(v any) (mem.BufferSlice, error) {
	buffers, err := c.Encode(v)
	c.Sent.Add(int64(buffers.Len()))
	return buffers, err
}

// Encode is like Marshal, but does not count the bytes as sent.
func (c *Codec) Encode(v any) (mem.BufferSlice, error) {
	if w, ok := v.(WireMessage); ok {
		return w.WireBuffers(), nil
	}
	m, ok := v.(proto.Message)
	if !ok {
		return nil, fmt.Errorf("gateway: %T is not a protobuf message", v)
	}
	if r, ok := m.(*pb.RangeResponse); ok {
		buffers, _ := EncodeRange(r, &c.Buffers)
		return buffers, nil
	}
	if buffers := encodeLongWrite(m, &c.Buffers); buffers != nil {
		return buffers, nil
	}
	// proto.Size caches sizes inside m, and MarshalAppend reuses them. This is safe because m does not change between
	// the two calls.
	size := proto.Size(m)
	b := c.Buffers.Get(size)
	encoded, err := proto.MarshalOptions{UseCachedSize: true}.MarshalAppend((*b)[:0], m)
	if err != nil {
		c.Buffers.Put(b)
		return nil, err
	}
	*b = encoded
	return mem.BufferSlice{mem.NewBuffer(b, &c.Buffers)}, nil
}

// Unmarshal decodes data into v. It copies the bytes, because the buffers in data are reused after the call.
func (c *Codec) Unmarshal(data mem.BufferSlice, v any) error {
	m, ok := v.(proto.Message)
	if !ok {
		return fmt.Errorf("gateway: %T is not a protobuf message", v)
	}
	c.Received.Add(int64(data.Len()))
	b := data.MaterializeToBuffer(&c.Buffers)
	defer b.Free()
	return c.unmarshal(b.ReadOnlyData(), m)
}
