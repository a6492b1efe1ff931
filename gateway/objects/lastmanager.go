package objects

import (
	"bytes"
	"encoding/json"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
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
	for rest, entry := find(metadata, metaFields); entry != nil; rest, entry = find(rest, metaFields) {
		_, manager := find(entry, entryManager)
		_, at := find(entry, entryTime)
		if seconds := number(at, timestampSeconds); name == "" || seconds >= latest {
			name, latest = string(manager), seconds
		}
	}
	return name
}
