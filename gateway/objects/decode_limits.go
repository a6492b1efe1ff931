package objects

import (
	"bytes"
	"errors"
	"reflect"

	"google.golang.org/protobuf/encoding/protowire"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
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

// protobufTally measures an encoded object.
type protobufTally struct {
	numMessages int
	// costBytes is the part of the object's [Cost] that its length does not tell.
	costBytes int
}

// checkProtobuf returns an error unless it is safe to decode the message into the Go type typ.
func checkProtobuf(typ reflect.Type, message []byte) error {
	return new(protobufTally).add(typ, message, 0)
}

// add counts the content of a length-delimited field. It stops as soon as it is not safe to decode the object.
func (t *protobufTally) add(typ reflect.Type, content []byte, depth int) error {
	switch typ.Kind() {
	case reflect.Pointer, reflect.Slice:
		return t.add(typ.Elem(), content, depth)
	case reflect.String:
		t.costBytes += costOfEscapes(content)
	case reflect.Int32, reflect.Int64: // Each byte of a packed list may be a number.
		t.costBytes += fieldBytes * len(content)
	case reflect.Map:
		return t.addMessage(typ, content, depth)
	case reflect.Struct:
		t.costBytes += mapBytes + structCopies*int(typ.Size())
		return t.addMessage(typ, content, depth)
	default:
	}
	return nil
}

func (t *protobufTally) addMessage(typ reflect.Type, content []byte, depth int) error {
	if t.numMessages++; t.numMessages > maxMessages || depth > maxDepth {
		return ErrTooComplex
	}
	for len(content) > 0 {
		number, wireType, n := protowire.ConsumeField(content)
		if n < 0 {
			return errMalformed
		}
		_, field := find(content[:n], number)
		content = content[n:]
		t.costBytes += fieldBytes
		var fieldType reflect.Type
		switch {
		case typ == reflect.TypeFor[resource.Quantity]():
			if i := bytes.LastIndexAny(field, "eE"); len(field) > maxQuantityBytes || (i >= 0 && len(field[i+1:]) > maxExponentBytes) {
				return ErrTooComplex
			}
		case typ == reflect.TypeFor[metav1.FieldsV1](), typ == reflect.TypeFor[runtime.RawExtension]():
			t.costBytes += costOfSchemaless(field)
		case typ.Kind() != reflect.Map:
			fields := protobufFields(typ)
			if fieldType = fields[number].Type; fieldType == nil && len(fields) > 0 {
				t.costBytes += lossBytes
			}
		case number == mapValue:
			fieldType = typ.Elem()
		default:
			fieldType = typ.Key()
		}
		if fieldType == nil || wireType != protowire.BytesType {
			continue
		}
		if err := t.add(fieldType, field, depth+1); err != nil {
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
