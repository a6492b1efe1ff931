package objects

import (
	"reflect"
	"strconv"
	"strings"
	"sync"

	"google.golang.org/protobuf/encoding/protowire"
)

// Field numbers in Kubernetes' protobuf messages.
const (
	unknownRaw       = 2  // runtime.Unknown.Raw, which holds the object
	objectMetadata   = 1  // the metadata field, which has this number in every kind
	metaFields       = 17 // ObjectMeta.ManagedFields
	entryManager     = 1  // ManagedFieldsEntry.Manager
	entryTime        = 4
	timestampSeconds = 1

	unknownType = 1  // runtime.Unknown.TypeMeta
	typeKind    = 2  // TypeMeta.Kind
	metaCreated = 8  // ObjectMeta.CreationTimestamp
	metaLabels  = 11 // ObjectMeta.Labels
	mapKey      = 1
	mapValue    = 2
)

// find looks for the first length-delimited field with the given number. It returns the bytes after the field, and the
// field's content. Both are nil if the field is absent or the message is damaged.
func find(message []byte, field protowire.Number) (rest, content []byte) {
	message = seek(message, field, protowire.BytesType)
	b, n := protowire.ConsumeBytes(message)
	if n < 0 {
		return nil, nil
	}
	return message[n:], b[:len(b):len(b)]
}

// number returns the value of a varint field, or 0 if the field is absent.
func number(message []byte, field protowire.Number) int64 {
	v, _ := protowire.ConsumeVarint(seek(message, field, protowire.VarintType))
	return int64(v)
}

// seek looks for the first field with the given number and wire type, and returns the bytes after its tag. It returns
// nil if the field is absent or the message is damaged.
func seek(message []byte, field protowire.Number, wireType protowire.Type) []byte {
	for len(message) > 0 {
		num, kind, n := protowire.ConsumeTag(message)
		if n < 0 {
			return nil
		}
		message = message[n:]
		if num == field && kind == wireType {
			return message
		}
		if n = protowire.ConsumeFieldValue(num, kind, message); n < 0 {
			return nil
		}
		message = message[n:]
	}
	return nil
}

// fieldsByType caches the results of protobufFields.
var fieldsByType sync.Map

// protobufFields returns the fields of a struct, indexed by protobuf field number.
func protobufFields(typ reflect.Type) map[protowire.Number]reflect.StructField {
	if cached, ok := fieldsByType.Load(typ); ok {
		return cached.(map[protowire.Number]reflect.StructField)
	}
	fields := map[protowire.Number]reflect.StructField{}
	for field := range typ.Fields() {
		_, tag, _ := strings.Cut(field.Tag.Get("protobuf"), ",")
		tag, _, _ = strings.Cut(tag, ",")
		if number, err := strconv.Atoi(tag); err == nil {
			fields[protowire.Number(number)] = field
		}
	}
	fieldsByType.Store(typ, fields)
	return fields
}
