package jsonapi

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"io"

	"github.com/grpc-ecosystem/grpc-gateway/v2/runtime"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
)

// marshaler converts between JSON and messages.
type marshaler struct{ *runtime.HTTPBodyMarshaler }

func newMarshaler() marshaler {
	return marshaler{&runtime.HTTPBodyMarshaler{Marshaler: &runtime.JSONPb{
		MarshalOptions:   protojson.MarshalOptions{UseProtoNames: true},
		UnmarshalOptions: unmarshalOptions(),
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
	body, ok := r.(*body)
	if !ok {
		return m.HTTPBodyMarshaler.NewDecoder(r)
	}
	return runtime.DecoderFunc(func(v any) error {
		err := body.next(func(text []byte, readErr error) error { return m.decode(text, readErr, v.(proto.Message)) })
		if err != nil && body.isStream && !errors.Is(err, io.EOF) {
			// As in etcd, the call stays open after a decoding error. Keep reading, to notice when the client leaves.
			go func() { _, _ = io.Copy(io.Discard, body.ReadCloser) }()
		}
		return err
	})
}

// decode decodes one message. readErr is the error that has cut the text short, or nil.
func (m marshaler) decode(text []byte, readErr error, into proto.Message) error {
	if decodeFast(text, into) {
		return nil
	}
	proto.Reset(into)
	if readErr == nil && json.Valid(text) {
		return unmarshalOptions().Unmarshal(text, into)
	}
	// The library's decoder copies the text several times, so it serves only to word the error.
	return m.HTTPBodyMarshaler.NewDecoder(io.MultiReader(bytes.NewReader(text), failingReader{cmp.Or(readErr, io.EOF)})).Decode(into)
}

func unmarshalOptions() protojson.UnmarshalOptions {
	return protojson.UnmarshalOptions{DiscardUnknown: true}
}

// failingReader repeats the error that has ended a body.
type failingReader struct{ err error }

func (r failingReader) Read([]byte) (int, error) { return 0, r.err }
