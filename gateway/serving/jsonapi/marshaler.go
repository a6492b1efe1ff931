package jsonapi

import (
	"bytes"
	"errors"
	"io"
	"slices"

	"github.com/grpc-ecosystem/grpc-gateway/v2/runtime"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
)

// marshaler converts between JSON and messages. It limits the size of each message in a request body. The body itself may
// be an endless stream.
type marshaler struct{ *runtime.HTTPBodyMarshaler }

func newMarshaler() marshaler {
	return marshaler{&runtime.HTTPBodyMarshaler{Marshaler: &runtime.JSONPb{
		MarshalOptions:   protojson.MarshalOptions{UseProtoNames: true},
		UnmarshalOptions: protojson.UnmarshalOptions{DiscardUnknown: true},
	}}}
}

// Marshal implements runtime.Marshaler.
func (m marshaler) Marshal(v any) ([]byte, error) {
	if text, ok := encodeFast(v); ok {
		return text, nil
	}
	return m.HTTPBodyMarshaler.Marshal(v)
}

// NewDecoder implements runtime.Marshaler.
func (m marshaler) NewDecoder(r io.Reader) runtime.Decoder {
	body, ok := r.(*boundedBody)
	if !ok {
		return m.HTTPBodyMarshaler.NewDecoder(r)
	}
	if !body.isStream && body.length > 0 {
		return runtime.DecoderFunc(func(v any) error { return m.decodeWhole(body, v.(proto.Message)) })
	}
	d := m.HTTPBodyMarshaler.NewDecoder(r)
	return runtime.DecoderFunc(func(v any) error {
		body.remaining = body.max
		err := d.Decode(v)
		if err != nil && body.isStream && !errors.Is(err, io.EOF) {
			// As in etcd, the call stays open after a decoding error. Keep reading, to notice when the client leaves.
			go func() { _, _ = io.Copy(io.Discard, body.ReadCloser) }()
		}
		return err
	})
}

// The buffer for a body begins with at most firstReadBytes, and grows by bodyGrowth whenever it is full. So a client
// cannot take memory by merely announcing a length.
const (
	firstReadBytes = 4 << 10
	bodyGrowth     = 4
)

// decodeWhole decodes a body of a known length that has one request.
func (m marshaler) decodeWhole(body *boundedBody, into proto.Message) error {
	var text []byte
	var err error
	for err == nil {
		if len(text) == cap(text) {
			missing := max(min(body.length, body.max)-int64(len(text)), 0) + 1 // One more byte finds the end.
			text = slices.Grow(text, int(min(missing, int64(max((bodyGrowth-1)*len(text), firstReadBytes)))))
		}
		var n int
		n, err = body.Read(text[len(text):cap(text)])
		text = text[:len(text)+n]
	}
	if decodeFast(text, into) {
		return nil
	}
	proto.Reset(into)
	return m.HTTPBodyMarshaler.NewDecoder(io.MultiReader(bytes.NewReader(text), failingReader{err})).Decode(into)
}

// failingReader repeats the error that has ended a body.
type failingReader struct{ err error }

func (r failingReader) Read([]byte) (int, error) { return 0, r.err }

// boundedBody is a request body that fails when its byte budget is used up. It is not safe for concurrent use.
type boundedBody struct {
	io.ReadCloser
	max, remaining int64
	// length is the length that the client has announced. It is not positive if that is unknown.
	length int64
	// isStream is set if the body holds a stream of requests.
	isStream bool
}

func (b *boundedBody) Read(p []byte) (int, error) {
	if b.remaining <= 0 {
		return 0, errTooLargeJSON
	}
	n, err := b.ReadCloser.Read(p[:min(int64(len(p)), b.remaining)])
	b.remaining -= int64(n)
	return n, err
}
