package jsonapi

import (
	"encoding/base64"
	"strconv"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// protojson takes several passes over each value, and copies it in each. encodeFast and decodeFast take one, but know only
// the usual messages and spellings. They leave everything else, and all errors, to protojson.

// encodeFast returns the text of a response, or of a stream's {"result": response}. It reports whether it could.
func encodeFast(v any) (text []byte, ok bool) {
	prefix := ""
	suffix := ""
	if chunk, ok := v.(map[string]any); ok && len(chunk) == 1 {
		v = chunk["result"]
		prefix = `{"result":`
		suffix = "}"
	}
	m, ok := v.(proto.Message)
	if !ok {
		return nil, false
	}
	size := proto.Size(m)
	// Base64 adds a third. The rest is for the names of the fields, and suffices if the values are not short.
	text = append(make([]byte, 0, size+size/3+size/8+256), prefix...)
	text, ok = appendMessage(text, m.ProtoReflect())
	return append(text, suffix...), ok
}

// isOrdinary reports whether a message has no JSON form of its own.
func isOrdinary(d protoreflect.MessageDescriptor) bool {
	return !d.IsMapEntry() && !strings.HasPrefix(string(d.FullName()), "google.protobuf.")
}

// isPlainText reports whether s needs no escapes.
func isPlainText(s string) bool {
	return !strings.ContainsFunc(s, func(r rune) bool { return r < ' ' || r > '~' || strings.ContainsRune(`"\<>&`, r) })
}

func appendMessage(b []byte, m protoreflect.Message) (_ []byte, ok bool) {
	if !isOrdinary(m.Descriptor()) {
		return b, false
	}
	b = append(b, '{')
	fields := m.Descriptor().Fields()
	for i := range fields.Len() {
		field := fields.Get(i)
		if !m.Has(field) {
			continue
		}
		b = append(append(append(appendComma(b), '"'), field.Name()...), `":`...)
		if b, ok = appendField(b, field, m.Get(field)); !ok {
			return b, false
		}
	}
	return append(b, '}'), true
}

// appendComma appends a comma, unless an object or an array has just begun.
func appendComma(b []byte) []byte {
	if last := b[len(b)-1]; last == '{' || last == '[' {
		return b
	}
	return append(b, ',')
}

func appendField(b []byte, field protoreflect.FieldDescriptor, v protoreflect.Value) (_ []byte, ok bool) {
	if !field.IsList() {
		return appendValue(b, field, v)
	}
	b = append(b, '[')
	list := v.List()
	for i := range list.Len() {
		if b, ok = appendValue(appendComma(b), field, list.Get(i)); !ok {
			return b, false
		}
	}
	return append(b, ']'), true
}

func appendValue(b []byte, field protoreflect.FieldDescriptor, v protoreflect.Value) (_ []byte, ok bool) {
	switch field.Kind() { //nolint:exhaustive // protojson has the other kinds.
	case protoreflect.BoolKind:
		return strconv.AppendBool(b, v.Bool()), true
	case protoreflect.Int64Kind:
		return append(strconv.AppendInt(append(b, '"'), v.Int(), 10), '"'), true
	case protoreflect.Uint64Kind:
		return append(strconv.AppendUint(append(b, '"'), v.Uint(), 10), '"'), true
	case protoreflect.BytesKind:
		return append(base64.StdEncoding.AppendEncode(append(b, '"'), v.Bytes()), '"'), true
	case protoreflect.StringKind:
		return append(append(append(b, '"'), v.String()...), '"'), isPlainText(v.String())
	case protoreflect.EnumKind:
		if value := field.Enum().Values().ByNumber(v.Enum()); value != nil {
			return append(append(append(b, '"'), value.Name()...), '"'), true
		}
	case protoreflect.MessageKind:
		if !field.IsMap() {
			return appendMessage(b, v.Message())
		}
	}
	return b, false
}
