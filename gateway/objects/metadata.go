package objects

import (
	"bytes"
	"encoding/json"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// Metadata holds the fields of an object that are needed to list it and to match selectors.
type Metadata struct {
	Kind   string
	Labels map[string]string
	// Created is zero if the object has no creation timestamp.
	Created time.Time
}

// MetadataOf decodes the metadata of a value returned by Decompress, and reports whether the value is an object. It is
// much faster than Decode, and does not check the rest of the value.
func MetadataOf(plain []byte) (Metadata, bool) {
	if unknown, ok := bytes.CutPrefix(plain, protobufMagic); ok {
		return metadataOfProtobuf(unknown)
	}
	if !bytes.HasPrefix(plain, cborMagic) {
		return metadataOfJSON(plain)
	}
	obj, err := Decode(plain)
	if err != nil {
		return Metadata{}, false
	}
	return Metadata{Kind: obj.GetKind(), Labels: obj.GetLabels(), Created: obj.GetCreationTimestamp().Time}, true
}

func metadataOfProtobuf(unknown []byte) (Metadata, bool) {
	_, kind := find(unknown, unknownType)
	_, kind = find(kind, typeKind)
	_, metadata := find(unknown, unknownRaw)
	_, metadata = find(metadata, objectMetadata)
	m := Metadata{Kind: string(kind), Labels: map[string]string{}}
	if _, created := find(metadata, metaCreated); len(created) > 0 {
		m.Created = time.Unix(number(created, timestampSeconds), 0)
	}
	for rest, label := find(metadata, metaLabels); label != nil; rest, label = find(rest, metaLabels) {
		_, key := find(label, mapKey)
		_, value := find(label, mapValue)
		m.Labels[string(key)] = string(value)
	}
	return m, metadata != nil
}

// metadataOfJSON extracts the kind and the metadata from a JSON object. It stops parsing as soon as it has both.
func metadataOfJSON(text []byte) (m Metadata, ok bool) {
	d := json.NewDecoder(bytes.NewReader(text))
	if first, err := d.Token(); err != nil || first != json.Delim('{') {
		return m, false
	}
	for d.More() && (!ok || m.Kind == "") {
		name, err := d.Token()
		switch {
		case err != nil:
		case name == "kind":
			err = d.Decode(&m.Kind)
		case name == "metadata":
			var metadata struct {
				Labels  map[string]string `json:"labels"`
				Created metav1.Time       `json:"creationTimestamp"`
			}
			err = d.Decode(&metadata)
			m.Labels = metadata.Labels
			m.Created = metadata.Created.Time
			ok = true
		default:
			err = d.Decode(new(json.RawMessage))
		}
		if err != nil {
			return m, false
		}
	}
	return m, ok
}
