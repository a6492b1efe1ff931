package objects

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"reflect"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/serializer/cbor/direct"
	utiljson "k8s.io/apimachinery/pkg/util/json"
	"k8s.io/client-go/kubernetes/scheme"
)

// These prefixes identify the encoding of a value.
var (
	protobufMagic   = []byte("k8s\x00") // a runtime.Unknown follows
	cborMagic       = []byte("\xd9\xd9\xf7")
	encryptedPrefix = []byte("k8s:enc:") // followed by the provider, its version and the key's name, separated by colons
	frameMagic      = []byte("\x00k8s")  // see unframe
)

var (
	// ErrNotObject means that a value is not a Kubernetes object.
	ErrNotObject = errors.New("not a Kubernetes object")
	// ErrMetadataOnly means that only the metadata of an object can be read.
	ErrMetadataOnly = errors.New("this binary does not know the object's kind, so it can read only the metadata")

	errDamaged = errors.New("the value looks like a Kubernetes object, but cannot be decoded")
)

// EncryptedError means that kube-apiserver has encrypted a value.
type EncryptedError struct {
	// Provider identifies the encryption provider, its version and the name of the encryption key, as in
	// aescbc:v1:key1.
	Provider string
}

// IsPurged reports whether the value is not ciphertext, but history.PurgedValue.
func (e *EncryptedError) IsPurged() bool { return strings.HasPrefix(e.Provider, "purged:") }

// IsEncrypted reports whether kube-apiserver has encrypted a value.
func IsEncrypted(value []byte) bool {
	rest, ok := bytes.CutPrefix(value, encryptedPrefix)
	return ok && !(&EncryptedError{providerOf(rest)}).IsPurged()
}

func (e *EncryptedError) Error() string {
	if e.IsPurged() {
		return `the value was erased by "history purge"`
	}
	return "the value is encrypted by kube-apiserver (" + e.Provider + ")"
}

// Decode decodes a stored object. If the error is ErrMetadataOnly, the returned object holds only the metadata.
func Decode(value []byte) (*unstructured.Unstructured, error) {
	plain, err := Decompress(value)
	if err != nil {
		return nil, err
	}
	return decodePlain(plain, maxPathBytes)
}

// decodePlain decodes a decompressed value, whose field paths must not be longer than pathLimit together.
func decodePlain(value []byte, pathLimit int64) (obj *unstructured.Unstructured, err error) {
	obj = &unstructured.Unstructured{}
	failure := errDamaged
	switch {
	case bytes.HasPrefix(value, protobufMagic):
		obj, err = fromProtobuf(value)
	case bytes.HasPrefix(value, cborMagic):
		err = direct.Unmarshal(value, &obj.Object)
	default:
		err = utiljson.Unmarshal(value, &obj.Object)
		// kube-apiserver's JSON begins with one of these fields.
		if !bytes.HasPrefix(value, []byte(`{"apiVersion":"`)) && !bytes.HasPrefix(value, []byte(`{"kind":"`)) {
			failure = ErrNotObject
		}
	}
	switch {
	case errors.Is(err, ErrTooComplex):
		return nil, err
	case err != nil && !errors.Is(err, ErrMetadataOnly):
		return nil, fmt.Errorf("%w: %w", failure, err)
	case obj.Object == nil:
		return nil, ErrNotObject
	case pathBytes(obj.Object, 0, 0) > pathLimit:
		return nil, ErrTooComplex
	}
	dropNulls(obj)
	return obj, err
}

// providerOf returns the "provider:version:keyname" part of an encrypted value. The caller must strip the encryption
// prefix first.
func providerOf(payload []byte) string {
	fields := bytes.SplitN(payload[:min(len(payload), 512)], []byte(":"), 4)
	if len(fields) < 4 {
		return "unknown provider"
	}
	return string(bytes.Join(fields[:3], []byte(":")))
}

func fromProtobuf(value []byte) (*unstructured.Unstructured, error) {
	var u runtime.Unknown
	if err := u.Unmarshal(value[len(protobufMagic):]); err != nil || u.Kind == "" {
		return nil, cmp.Or(err, errors.New("the stored object does not specify its kind"))
	}
	if typ, known := scheme.Scheme.AllKnownTypes()[u.GroupVersionKind()]; known {
		obj, err := fromTyped(typ, u.Raw)
		if err == nil {
			obj.SetGroupVersionKind(u.GroupVersionKind())
		}
		if err == nil || errors.Is(err, ErrTooComplex) {
			return obj, err
		}
	}
	// In protobuf, the metadata is field 1 of every kind of object. So it can be decoded without knowing the kind.
	var part metav1.PartialObjectMetadata
	_, metadata := find(u.Raw, objectMetadata)
	switch err := checkProtobuf(reflect.TypeOf(part.ObjectMeta), metadata); {
	case err == nil:
		_ = part.ObjectMeta.Unmarshal(metadata) // On an error the metadata stays incomplete.
	case errors.Is(err, ErrTooComplex):
		return nil, err
	}
	part.APIVersion = u.APIVersion
	part.Kind = u.Kind
	content, err := runtime.DefaultUnstructuredConverter.ToUnstructured(&part)
	if err != nil {
		return nil, err
	}
	return &unstructured.Unstructured{Object: content}, ErrMetadataOnly
}

// fromTyped decodes a protobuf message into the Go type typ, and converts the result to an unstructured object.
func fromTyped(typ reflect.Type, message []byte) (*unstructured.Unstructured, error) {
	typed, ok := reflect.New(typ).Interface().(interface{ Unmarshal([]byte) error })
	if !ok {
		return nil, errMalformed
	}
	if err := checkProtobuf(typ, message); err != nil {
		return nil, err
	}
	if err := typed.Unmarshal(message); err != nil {
		return nil, err
	}
	content, err := runtime.DefaultUnstructuredConverter.ToUnstructured(typed)
	return &unstructured.Unstructured{Object: content}, err
}

// dropNulls removes null values that merely stand for absent fields. In a custom resource it cleans only the metadata,
// because null may be meaningful in the other fields.
func dropNulls(obj *unstructured.Unstructured) {
	fields := obj.Object
	if !scheme.Scheme.Recognizes(obj.GroupVersionKind()) {
		fields, _ = fields["metadata"].(map[string]any)
	}
	withoutNulls(fields)
}

// withoutNulls recursively removes the fields whose value is null.
func withoutNulls(fields map[string]any) {
	for name, v := range fields {
		switch v := v.(type) {
		case nil:
			delete(fields, name)
		case map[string]any:
			withoutNulls(v)
		case []any:
			for _, item := range v {
				if m, ok := item.(map[string]any); ok {
					withoutNulls(m)
				}
			}
		}
	}
}
