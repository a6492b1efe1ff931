package objects

import (
	"bytes"
	jsonv1 "encoding/json"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

const (
	// maxLabels limits the labels that are read from protobuf.
	maxLabels = 100_000
	// maxUncheckedBytes is the length up to which no JSON costs more than MaxCostBytes.
	maxUncheckedBytes = 64 << 10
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
	obj, err := DecodeLimited(plain)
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
	for rest, label := find(metadata, metaLabels); label != nil && len(m.Labels) < maxLabels; rest, label = find(rest, metaLabels) {
		_, key := find(label, mapKey)
		_, value := find(label, mapValue)
		m.Labels[string(key)] = string(value)
	}
	return m, metadata != nil
}

func metadataOfJSON(text []byte) (Metadata, bool) {
	var metadata struct {
		Labels  map[string]string `json:"labels"`
		Created metav1.Time       `json:"creationTimestamp"`
	}
	kind, ok := decodeJSONHead(text, &metadata)
	return Metadata{Kind: kind, Labels: metadata.Labels, Created: metadata.Created.Time}, ok
}

// decodeJSONHead returns the kind of a JSON object, decodes its metadata, and reports whether it has any. It stops as soon as it
// has both. kube-apiserver sorts the fields, so it does not read spec and status.
func decodeJSONHead(text []byte, metadata any) (kind string, ok bool) {
	d := jsontext.NewDecoder(bytes.NewBuffer(text), jsonv1.DefaultOptionsV1()) // A bytes.Buffer is read without a copy.
	if first, err := d.ReadToken(); err != nil || first.Kind() != '{' {
		return "", false
	}
	for d.PeekKind() == '"' && (!ok || kind == "") {
		name, err := d.ReadToken()
		if err != nil {
			return kind, false
		}
		switch name.String() {
		case "kind":
			err = json.UnmarshalDecode(d, &kind)
		case "metadata":
			err = decodeJSONMetadata(d, len(text), metadata)
			ok = true
		default:
			err = d.SkipValue()
		}
		if err != nil {
			return kind, false
		}
	}
	return kind, ok
}

// decodeJSONMetadata decodes the next value of a text with the given length. It skips a value that costs too much.
func decodeJSONMetadata(d *jsontext.Decoder, textBytes int, metadata any) error {
	if textBytes <= maxUncheckedBytes {
		return json.UnmarshalDecode(d, metadata)
	}
	text, err := d.ReadValue()
	if err != nil || costOfSchemaless(text) > MaxCostBytes {
		return err
	}
	return json.Unmarshal(text, metadata, jsonv1.DefaultOptionsV1())
}
