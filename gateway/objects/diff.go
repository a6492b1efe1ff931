package objects

import (
	"fmt"
	"maps"
	"math"
	"strings"

	"github.com/rogpeppe/go-internal/diff"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/pebbledash/pebbledash/pkg/terminal"
)

// Diff returns a unified diff of two versions of an object, as YAML. It omits managed fields and hides the data of
// Secrets. Pass nil for a version that does not exist.
func Diff(before, after *unstructured.Unstructured, nameBefore, nameAfter string) (string, error) {
	a, b, _, err := Texts(before, after, false, math.MaxInt)
	if err != nil {
		return "", err
	}
	text := diff.Diff(nameBefore, a, nameAfter, b)
	return strings.TrimPrefix(string(text), "diff "+nameBefore+" "+nameAfter+"\n"), nil
}

// Texts returns the texts that Diff compares, up to about maxBytes of each. It hides the data of Secrets unless reveal is set.
func Texts(before, after *unstructured.Unstructured, reveal bool, maxBytes int) (a, b []byte, isTruncated bool, err error) {
	before = forDiff(before)
	after = forDiff(after)
	if !reveal {
		redactSecretPair(before, after)
	}
	var texts [2][]byte
	for i, obj := range []*unstructured.Unstructured{before, after} {
		if obj == nil {
			continue
		}
		text, isPartial, err := terminal.TruncatedYAML(obj.Object, maxBytes)
		if err != nil {
			return nil, nil, false, fmt.Errorf("cannot write an object as YAML: %w", err)
		}
		texts[i] = text
		isTruncated = isTruncated || isPartial
	}
	return texts[0], texts[1], isTruncated, nil
}

// forDiff returns a copy of obj without the fields that a diff omits. It copies only the maps that it or redactSecretPair changes.
func forDiff(obj *unstructured.Unstructured) *unstructured.Unstructured {
	if obj == nil {
		return nil
	}
	top := maps.Clone(obj.Object)
	cloneField(top, "data")
	cloneField(top, "stringData")
	metadata := cloneField(top, "metadata")
	delete(metadata, "managedFields")
	// Leave out this annotation, because it repeats the whole manifest in one line.
	delete(cloneField(metadata, "annotations"), corev1.LastAppliedConfigAnnotation)
	return &unstructured.Unstructured{Object: top}
}

// cloneField replaces a field by a shallow copy, and returns that. It returns nil if the field is no map.
func cloneField(parent map[string]any, name string) map[string]any {
	fields, ok := parent[name].(map[string]any)
	if ok {
		fields = maps.Clone(fields)
		parent[name] = fields
	}
	return fields
}
