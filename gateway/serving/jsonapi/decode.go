package jsonapi

import (
	"bytes"
	"encoding/base64"
	"strconv"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// maxFastDepth bounds the nesting of messages that decodeFast follows.
const maxFastDepth = 32

// decodeFast decodes text into an empty message, and reports whether it could. If not, m may be partly filled. m does not
// refer to text.
func decodeFast(text []byte, m proto.Message) bool {
	p := parser{text}
	ok := p.message(m.ProtoReflect(), maxFastDepth)
	p.skipSpace()
	return ok && len(p.rest) == 0
}

// A parser reads JSON. Its methods report whether they have understood the text.
type parser struct{ rest []byte }

func (p *parser) skipSpace() {
	if len(p.rest) > 0 && p.rest[0] <= ' ' {
		p.rest = bytes.TrimLeft(p.rest, " \t\r\n")
	}
}

// take skips token if it comes next.
func (p *parser) take(token string) (ok bool) {
	p.skipSpace()
	p.rest, ok = bytes.CutPrefix(p.rest, []byte(token))
	return ok
}

// quoted returns the text up to the next quote. The caller must refuse backslashes and control characters.
func (p *parser) quoted() (s []byte, ok bool) {
	if !p.take(`"`) {
		return nil, false
	}
	s, p.rest, ok = bytes.Cut(p.rest, []byte(`"`))
	return s, ok
}

// sequence reads an object or an array, and calls each for its elements.
func (p *parser) sequence(opening, closing string, each func() bool) bool {
	if !p.take(opening) {
		return false
	}
	if p.take(closing) {
		return true
	}
	for each() {
		if !p.take(",") {
			return p.take(closing)
		}
	}
	return false
}

func (p *parser) message(m protoreflect.Message, depth int) bool {
	fields := m.Descriptor().Fields()
	// seen has a bit for each field, because protojson refuses repetitions.
	var seen uint64
	return depth > 0 && fields.Len() <= 64 && isOrdinary(m.Descriptor()) && p.sequence("{", "}", func() bool {
		name, ok := p.quoted()
		field := fields.ByJSONName(string(name))
		if field == nil {
			field = fields.ByTextName(string(name))
		}
		if !ok || field == nil || field.IsMap() || seen&(1<<field.Index()) != 0 || !p.take(":") {
			return false
		}
		seen |= 1 << field.Index()
		if oneof := field.ContainingOneof(); oneof != nil && m.WhichOneof(oneof) != nil {
			return false
		}
		return p.field(m, field, depth)
	})
}

func (p *parser) field(m protoreflect.Message, field protoreflect.FieldDescriptor, depth int) bool {
	isMessage := field.Kind() == protoreflect.MessageKind
	switch {
	case field.IsList():
		list := m.Mutable(field).List()
		return p.sequence("[", "]", func() bool {
			if isMessage {
				return p.message(list.AppendMutable().Message(), depth-1)
			}
			v, ok := p.scalar(field)
			if ok {
				list.Append(v)
			}
			return ok
		})
	case isMessage:
		return p.message(m.Mutable(field).Message(), depth-1)
	}
	v, ok := p.scalar(field)
	if ok {
		m.Set(field, v)
	}
	return ok
}

func (p *parser) scalar(field protoreflect.FieldDescriptor) (_ protoreflect.Value, ok bool) {
	switch field.Kind() { //nolint:exhaustive // protojson has the other kinds.
	case protoreflect.BoolKind:
		isTrue := p.take("true")
		return protoreflect.ValueOfBool(isTrue), isTrue || p.take("false")
	case protoreflect.Int64Kind:
		n, ok := p.integer()
		return protoreflect.ValueOfInt64(n), ok
	case protoreflect.BytesKind:
		s, ok := p.quoted()
		b, err := base64.StdEncoding.AppendDecode(nil, s)
		// The decoder skips line breaks, which JSON forbids.
		return protoreflect.ValueOfBytes(b), ok && err == nil && bytes.IndexByte(s, '\n') < 0 && bytes.IndexByte(s, '\r') < 0
	case protoreflect.StringKind:
		s, ok := p.quoted()
		return protoreflect.ValueOfString(string(s)), ok && isPlainText(string(s))
	case protoreflect.EnumKind:
		s, ok := p.quoted()
		if value := field.Enum().Values().ByName(protoreflect.Name(s)); ok && value != nil {
			return protoreflect.ValueOfEnum(value.Number()), true
		}
	}
	return protoreflect.Value{}, false
}

// integer reads a number, with or without quotes, that is spelled as Go would print it.
func (p *parser) integer() (n int64, ok bool) {
	digits, ok := p.quoted()
	if digits == nil {
		length := len(p.rest) - len(bytes.TrimLeft(p.rest, "-0123456789"))
		digits = p.rest[:length]
		p.rest = p.rest[length:]
		ok = true
	}
	n, err := strconv.ParseInt(string(digits), 10, 64)
	return n, ok && err == nil && strconv.FormatInt(n, 10) == string(digits)
}
