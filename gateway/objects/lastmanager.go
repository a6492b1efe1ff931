package objects

import (
	"bytes"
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
	var newest newestManager
	switch {
	case bytes.HasPrefix(value, protobufMagic):
		return managerOfProtobuf(value[len(protobufMagic):])
	case bytes.HasPrefix(value, cborMagic):
		if obj, err := DecodeLimited(value); err == nil {
			for _, e := range managedFieldsOf(obj) {
				newest.add(e.Name, secondsOf(e.time))
			}
		}
	case bytes.HasPrefix(value, []byte("{")):
		var metadata struct {
			Entries []struct {
				Manager string       `json:"manager"`
				Time    *metav1.Time `json:"time"`
			} `json:"managedFields"`
		}
		if _, ok := decodeJSONHead(value, &metadata); ok {
			for _, e := range metadata.Entries {
				newest.add(e.Manager, secondsOf(e.Time))
			}
		}
	}
	return newest.name
}

func secondsOf(t *metav1.Time) int64 {
	if t == nil {
		return 0
	}
	return t.Unix()
}

func managerOfProtobuf(unknown []byte) string {
	var newest newestManager
	_, metadata := find(unknown, unknownRaw)
	_, metadata = find(metadata, objectMetadata)
	for rest, entry := find(metadata, metaFields); entry != nil; rest, entry = find(rest, metaFields) {
		_, manager := find(entry, entryManager)
		_, at := find(entry, entryTime)
		newest.add(string(manager), number(at, timestampSeconds))
	}
	return newest.name
}

// newestManager selects the newest entry of managedFields. Among entries of the same second, it selects the last.
type newestManager struct {
	name    string
	seconds int64 // the entry's Unix time, or 0 if it has none
}

func (n *newestManager) add(name string, seconds int64) {
	if name != placeholderManager && (n.name == "" || seconds >= n.seconds) {
		n.name = name
		n.seconds = seconds
	}
}

// HasDeletionTimestamp reports whether a value looks like an object that is being deleted. To be quick, it does not
// parse JSON or CBOR, so a nested field of that name counts too.
func HasDeletionTimestamp(value []byte) bool {
	const metaDeletionTimestamp = 9
	value, err := unframe(value)
	switch {
	case err != nil:
		return false
	case bytes.HasPrefix(value, protobufMagic):
		_, field := find(value[len(protobufMagic):], unknownRaw)
		_, field = find(field, objectMetadata)
		_, field = find(field, metaDeletionTimestamp)
		return len(field) > 0
	case bytes.HasPrefix(value, cborMagic):
		return bytes.Contains(value, []byte("deletionTimestamp"))
	}
	return bytes.Contains(value, []byte(`"deletionTimestamp":"`))
}
