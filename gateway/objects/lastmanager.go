package objects

import (
	"bytes"
	"encoding/json"
	"strings"

	"google.golang.org/protobuf/encoding/protowire"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// Field numbers in Kubernetes' protobuf messages.
const (
	unknownRaw       = 2  // runtime.Unknown.Raw, which holds the object
	objectMetadata   = 1  // the metadata field, which has this number in every kind
	metaFields       = 17 // ObjectMeta.ManagedFields
	entryManager     = 1  // ManagedFieldsEntry.Manager
	entryTime        = 4
	timestampSeconds = 1
)

// LastManager returns an object's most recent field manager, or "". It decodes as little as possible, because it is
// called for every object in the store.
func LastManager(value []byte) string {
	name := lastManager(value)
	if len(name) > maxManagerBytes {
		return strings.Clone(name[:maxManagerBytes])
	}
	return name
}

func lastManager(value []byte) string {
	value, err := unframe(value)
	if err != nil {
		return ""
	}
	var entries []metav1.ManagedFieldsEntry
	switch {
	case bytes.HasPrefix(value, protobufMagic):
		return managerOfProtobuf(value[len(protobufMagic):])
	case bytes.HasPrefix(value, cborMagic):
		if obj, err := Decode(value); err == nil {
			entries = obj.GetManagedFields()
		}
	case bytes.HasPrefix(value, []byte("{")):
		var o metav1.PartialObjectMetadata
		if json.Unmarshal(value, &o) == nil {
			entries = o.ManagedFields
		}
	}
	name, latest := "", metav1.Time{}
	for _, e := range entries {
		if name == "" || e.Time != nil && !e.Time.Before(&latest) {
			name = e.Manager
			if e.Time != nil {
				latest = *e.Time
			}
		}
	}
	return name
}

func managerOfProtobuf(unknown []byte) string {
	name, latest := "", int64(0)
	_, metadata := find(unknown, unknownRaw)
	_, metadata = find(metadata, objectMetadata)
	for len(metadata) > 0 {
		rest, entry := find(metadata, metaFields)
		if entry == nil {
			break
		}
		metadata = rest
		_, manager := find(entry, entryManager)
		_, at := find(entry, entryTime)
		if seconds := number(at, timestampSeconds); name == "" || seconds >= latest {
			name, latest = string(manager), seconds
		}
	}
	return name
}

// find looks for the first length-delimited field with the given number. It returns the bytes after the field, and the
// field's content. Both are nil if the field is absent or the message is damaged.
func find(message []byte, field protowire.Number) (rest, content []byte) {
	for len(message) > 0 {
		num, kind, n := protowire.ConsumeTag(message)
		if n < 0 {
			return nil, nil
		}
		message = message[n:]
		if num == field && kind == protowire.BytesType {
			b, n := protowire.ConsumeBytes(message)
			if n < 0 {
				return nil, nil
			}
			return message[n:], b[:len(b):len(b)]
		}
		if n = protowire.ConsumeFieldValue(num, kind, message); n < 0 {
			return nil, nil
		}
		message = message[n:]
	}
	return nil, nil
}

// number returns the value of a varint field, or 0 if the field is absent.
func number(message []byte, field protowire.Number) int64 {
	for len(message) > 0 {
		num, kind, n := protowire.ConsumeTag(message)
		if n < 0 {
			return 0
		}
		message = message[n:]
		if num == field && kind == protowire.VarintType {
			v, _ := protowire.ConsumeVarint(message)
			return int64(v)
		}
		if n = protowire.ConsumeFieldValue(num, kind, message); n < 0 {
			return 0
		}
		message = message[n:]
	}
	return 0
}
