package raw

import (
	"slices"

	"google.golang.org/grpc"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/encoding/proto"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/encoding/protowire"
)

// Message is an undecoded gRPC message.
type Message struct{ buffers mem.BufferSlice }

// Size returns the message's length in bytes.
func (m *Message) Size() int { return m.buffers.Len() }

// Take returns the message's bytes and frees the message.
func (m *Message) Take() []byte { return m.TakeInto(nil) }

// TakeInto is like Take, but reuses a buffer.
func (m *Message) TakeInto(buffer []byte) []byte {
	data := slices.Grow(buffer[:0], m.Size())[:m.Size()]
	m.buffers.CopyTo(data)
	m.Free()
	return data
}

// Free releases the message's buffers.
func (m *Message) Free() {
	m.buffers.Free()
	m.buffers = nil
}

// codec leaves a Message undecoded, and decodes all other types as protobuf.
type codec struct{ encoding.CodecV2 }

func (c codec) Unmarshal(data mem.BufferSlice, v any) error {
	if m, ok := v.(*Message); ok {
		data.Ref()
		m.buffers = data
		return nil
	}
	return c.CodecV2.Unmarshal(data, v)
}

// Option makes a call skip decoding if the response is a *Message. Other response types are decoded as usual.
func Option() grpc.CallOption { return grpc.ForceCodecV2(codec{encoding.GetCodecV2(proto.Name)}) }

// Fields iterates over the fields of a protobuf message. The callback receives each field's bytes or its varint value.
func Fields(data []byte, yield func(number protowire.Number, value []byte, varint uint64)) error {
	for len(data) > 0 {
		number, kind, size := protowire.ConsumeTag(data)
		if size < 0 {
			return protowire.ParseError(size)
		}
		data = data[size:]
		var value []byte
		var varint uint64
		switch kind {
		case protowire.BytesType:
			value, size = protowire.ConsumeBytes(data)
		case protowire.VarintType:
			varint, size = protowire.ConsumeVarint(data)
		default:
			size = protowire.ConsumeFieldValue(number, kind, data)
		}
		if size < 0 {
			return protowire.ParseError(size)
		}
		data = data[size:]
		yield(number, value, varint)
	}
	return nil
}

// Bytes returns a length-delimited field of a message, or nil if it is missing.
func Bytes(message []byte, number protowire.Number) []byte {
	var found []byte
	err := Fields(message, func(n protowire.Number, value []byte, _ uint64) {
		if n == number && value != nil && found == nil {
			found = value
		}
	})
	if err != nil {
		return nil
	}
	return found
}

// Varint returns a varint field of a message, or 0 if the field is missing.
func Varint(message []byte, number protowire.Number) int64 {
	var found uint64
	err := Fields(message, func(n protowire.Number, value []byte, varint uint64) {
		if n == number && value == nil {
			found = varint
		}
	})
	if err != nil {
		return 0
	}
	return int64(found)
}
