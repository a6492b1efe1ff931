package objects

import (
	"bytes"
	"errors"
	"reflect"

	"google.golang.org/protobuf/encoding/protowire"
	"k8s.io/apimachinery/pkg/api/resource"
)

// These limits bound the time and memory for decoding a malicious value. Real objects stay far below them.
const (
	// maxInflated limits the size of a value after decompression.
	maxInflated = 16 << 20
	// maxDepth limits the nesting of an object.
	maxDepth = 200
	// maxMessages limits the number of protobuf messages in an object. An empty message takes two bytes, but decodes to
	// a struct of several hundred bytes.
	maxMessages = 200_000
	// maxPathBytes limits the total length of an object's field paths, such as "spec.template.metadata". A diff prints
	// the full path of each field, so a small but deeply nested object could produce huge output.
	maxPathBytes = 64 << 20
	// maxQuantityBytes and maxExponentBytes limit the length of a resource.Quantity and of its exponent. Parsing a
	// quantity such as 1e-2000000000 is very slow.
	maxQuantityBytes = 1 << 10
	maxExponentBytes = 4
	// maxManagerBytes is kube-apiserver's limit for the name of a field manager.
	maxManagerBytes = 128
)

var (
	// ErrTooComplex is returned if decoding a value would take too much time or memory.
	ErrTooComplex = errors.New("the object is too complex to decode: " +
		"it has too many fields, is nested too deeply, or contains a number that is too long")

	errMalformed = errors.New("malformed protobuf")
)

// protobufBudget is the number of protobuf messages that are still allowed in the object being checked.
type protobufBudget int

// checkProtobuf returns an error unless it is safe to decode the message into the Go type typ.
func checkProtobuf(typ reflect.Type, message []byte) error {
	budget := protobufBudget(maxMessages)
	return budget.check(typ, message, 0)
}

func (b *protobufBudget) check(typ reflect.Type, content []byte, depth int) error {
	kind := typ.Kind()
	if kind == reflect.Pointer || kind == reflect.Slice {
		return b.check(typ.Elem(), content, depth)
	}
	if kind != reflect.Struct && kind != reflect.Map {
		return nil
	}
	if *b--; *b < 0 || depth > maxDepth {
		return ErrTooComplex
	}
	for len(content) > 0 {
		number, wireType, n := protowire.ConsumeField(content)
		if n < 0 {
			return errMalformed
		}
		_, field := find(content[:n], number)
		content = content[n:]
		var err error
		switch {
		case wireType != protowire.BytesType:
		case typ == reflect.TypeFor[resource.Quantity]():
			if i := bytes.LastIndexAny(field, "eE"); len(field) > maxQuantityBytes || (i >= 0 && len(field[i+1:]) > maxExponentBytes) {
				err = ErrTooComplex
			}
		case kind == reflect.Map:
			if number == mapValue {
				err = b.check(typ.Elem(), field, depth+1)
			}
		default:
			if f, known := protobufFields(typ)[number]; known {
				err = b.check(f.Type, field, depth+1)
			}
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// pathBytes returns the total length of all field paths in v, such as "spec.replicas". pathLen is the length of the
// path to v itself. If v is nested too deeply, the result exceeds maxPathBytes, so that the caller rejects the object.
func pathBytes(v any, pathLen, depth int64) int64 {
	if depth > maxDepth {
		return maxPathBytes + 1
	}
	total := pathLen
	switch v := v.(type) {
	case map[string]any:
		for name, field := range v {
			total += pathBytes(field, pathLen+int64(len(name))+2, depth+1)
		}
	case []any:
		for _, item := range v {
			var idLen int
			fields, _ := item.(map[string]any)
			for _, name := range idFields {
				id, _ := itemID(fields[name])
				idLen = max(idLen, len(id))
			}
			total += pathBytes(item, pathLen+int64(idLen)+2, depth+1)
		}
	}
	return total
}
