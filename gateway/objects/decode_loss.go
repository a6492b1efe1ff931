package objects

import (
	"bytes"
	"cmp"
	"fmt"
	"reflect"
	"strings"
	"unicode/utf8"

	"google.golang.org/protobuf/encoding/protowire"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/kubernetes/scheme"
)

// A Loss is data that Decode drops from a stored value.
type Loss struct {
	// Reason describes the dropped part, for example "this program does not know field 45 of spec".
	Reason string
	// content holds the dropped data, so that two Loss values are equal only if the same data was dropped.
	content string
}

// metaClusterName is the field number of the obsolete ObjectMeta.clusterName. The field was always empty, so dropping
// it loses no data.
const metaClusterName = 15

// Losses returns the parts of value that Decode drops, such as fields of a newer Kubernetes. Writing the decoded
// object back would lose them. Losses ignores the status, which is never written back.
//
// REQUIRES: Decode has accepted the value.
func Losses(value []byte) []Loss {
	value, _ = unframe(value)
	message, isProtobuf := bytes.CutPrefix(value, protobufMagic)
	var envelope runtime.Unknown
	if !isProtobuf || envelope.Unmarshal(message) != nil {
		return nil // JSON and CBOR are decoded without a schema, so nothing is lost.
	}
	var l losses
	if typ, ok := scheme.Scheme.AllKnownTypes()[envelope.GroupVersionKind()]; ok {
		l.message(make([]reflect.StructTag, 0, usualDepth), typ, envelope.Raw)
	}
	return l
}

// MayHideChange reports whether two stored values may differ in a part that Decode drops. A comparison of the decoded
// objects would miss such a change.
//
// REQUIRES: Decode returns an object for both values.
func MayHideChange(before, after []byte) bool {
	isLossy := func(value []byte) bool {
		plain, _ := unframe(value)
		if !bytes.HasPrefix(plain, protobufMagic) {
			return false
		}
		_, err := fromProtobuf(plain)
		return err != nil || len(Losses(plain)) > 0
	}
	return !bytes.Equal(before, after) && (isLossy(before) || isLossy(after))
}

type losses []Loss

// usualDepth is the nesting that few objects exceed.
const usualDepth = 16

// pathOf returns the path of a field, from the tags of the fields that lead to it. Only a loss needs it.
func pathOf(tags []reflect.StructTag) string {
	var names []string
	for _, tag := range tags {
		if name, _, _ := strings.Cut(tag.Get("json"), ","); name != "" {
			names = append(names, name)
		}
	}
	return strings.Join(names, ".")
}

// message checks an encoded protobuf message, and records a Loss for each field that the Go struct type lacks.
func (l *losses) message(path []reflect.StructTag, typ reflect.Type, message []byte) {
	fields := protobufFields(typ)
	if len(fields) == 0 {
		return // The type has a custom encoding, as Time and Quantity do.
	}
	for len(message) > 0 {
		number, _, n := protowire.ConsumeField(message)
		if n < 0 {
			return
		}
		encoded := message[:n]
		message = message[n:]
		field, known := fields[number]
		switch {
		case known && field.Name == "Status" && pathOf(append(path, field.Tag)) == "status":
		case known:
			_, content := find(encoded, number)
			l.value(append(path, field.Tag), field.Type, content)
		case number != metaClusterName || typ != reflect.TypeFor[metav1.ObjectMeta]():
			reason := fmt.Sprintf("this program does not know field %d of %s", number, cmp.Or(pathOf(path), typ.Name()))
			*l = append(*l, Loss{reason, string(encoded)})
		}
	}
}

func (l *losses) value(path []reflect.StructTag, typ reflect.Type, content []byte) {
	switch typ.Kind() {
	case reflect.Pointer, reflect.Slice:
		l.value(path, typ.Elem(), content)
	case reflect.Map:
		// Check the map's values, unless they are slices. Protobuf encodes a slice in a map with an extra wrapper
		// message, so the encoded bytes would not match the Go type.
		if typ.Elem().Kind() != reflect.Slice {
			_, content = find(content, mapValue)
			l.value(path, typ.Elem(), content)
		}
	case reflect.Struct:
		l.message(path, typ, content)
	case reflect.String:
		if !utf8.Valid(content) {
			*l = append(*l, Loss{pathOf(path) + " is not UTF-8", string(content)})
		}
	default:
	}
}
