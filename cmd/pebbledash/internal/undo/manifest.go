package undo

import (
	"maps"
	"reflect"
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"sigs.k8s.io/structured-merge-diff/v6/fieldpath"
	"sigs.k8s.io/structured-merge-diff/v6/value"

	"github.com/pebbledash/pebbledash/gateway/objects"
)

// manifest returns a copy of obj with only the fields that an undo may change in an existing object.
func manifest(obj *unstructured.Unstructured) *unstructured.Unstructured {
	m := objects.Manifest(obj)
	// Leave out the finalizers, so that the undo never changes them. Bringing back a finalizer would repeat a finished
	// cleanup, and removing one would skip a pending cleanup.
	m.SetFinalizers(nil)
	// Keep this annotation: "kubectl apply" uses it to decide which fields to remove.
	copyField(m, obj, "metadata", "annotations", corev1.LastAppliedConfigAnnotation)
	if kindOf(obj) == kindVolume {
		unstructured.RemoveNestedField(m.Object, "spec", "claimRef")
	}
	return m
}

// assignedFields lists, by kind, the spec fields that the control plane fills in unless the user sets them.
var assignedFields = map[string][]string{kindService: {"clusterIP", "clusterIPs", "healthCheckNodePort"}, kindPod: {"nodeName"}}

// Manifest returns a manifest of obj for "kubectl apply". It keeps the same [assignedFields] as an undo that recreates obj.
func Manifest(obj *unstructured.Unstructured) *unstructured.Unstructured {
	m := objects.Manifest(obj)
	keepChosenFields(m, obj, new(Plan).owners(obj))
	return m
}

// keepChosenFields copies the [assignedFields] that were chosen on purpose from old to its manifest m. Kubernetes
// assigns new values to the others.
func keepChosenFields(m, old *unstructured.Unstructured, by owners) {
	// A clusterIP counts as chosen if any client set it. A nodeName counts only if a person set it, because controllers
	// also place pods on nodes.
	for _, name := range assignedFields[kindOf(old)] {
		if set := by.field("spec", name); set.hasPerson() || (kindOf(old) == kindService && len(set) > 0) {
			copyField(m, old, "spec", name)
		}
	}
}

// forCreation prepares the manifest m for recreating a deleted object. It adds finalizers, and any [assignedFields]
// that were set explicitly.
func forCreation(m, old *unstructured.Unstructured, by owners) {
	keepChosenFields(m, old, by)
	// Restore the finalizers, except those that belong to controllers.
	finalizers := slices.DeleteFunc(objects.Manifest(old).GetFinalizers(), func(name string) bool {
		return by.field("metadata", "finalizers").at(fieldpath.ValueElement(value.NewValueInterface(name))).onlyControllers()
	})
	if len(finalizers) > 0 {
		m.SetFinalizers(finalizers)
	}
}

// dropControllerAnnotations prepares manifest m for recreating a deleted object. It removes the controllers'
// annotations, because they hold state that would be wrong for the new object.
func dropControllerAnnotations(m *unstructured.Unstructured, by owners) {
	annotations := m.GetAnnotations()
	maps.DeleteFunc(annotations, func(name, _ string) bool { return by.field("metadata", "annotations", name).onlyControllers() })
	if len(annotations) == 0 {
		annotations = nil
	}
	m.SetAnnotations(annotations)
}

// withChanges applies the differences between oldManifest and newManifest to a copy of the live object, and returns the
// copy.
func withChanges(live, oldManifest, newManifest *unstructured.Unstructured) *unstructured.Unstructured {
	obj := live.DeepCopy()
	overlay(obj.Object, oldManifest.Object, newManifest.DeepCopy().Object)
	if kindOf(obj) != kindPod {
		return obj
	}
	// Copy the volume mounts from the live pod, because Kubernetes rejects any change to them. The overlay above may
	// have dropped the mount of the service account token, which manifests omit.
	for _, list := range []string{"containers", "initContainers"} {
		old := itemsAt(live, "spec", list)
		now := itemsAt(obj, "spec", list)
		for i := range min(len(old), len(now)) {
			copyField(now[i], old[i], "volumeMounts")
		}
	}
	return obj
}

func equal(a, b *unstructured.Unstructured) bool { return reflect.DeepEqual(a.Object, b.Object) }

// kindOf returns the kind and API group of an object, as in Deployment.apps.
func kindOf(obj *unstructured.Unstructured) string {
	return obj.GroupVersionKind().GroupKind().String()
}

// nested returns the field of obj at the given path. It returns nil if obj is nil or has no such field.
func nested(obj *unstructured.Unstructured, path ...string) any {
	if obj == nil {
		return nil
	}
	v, _, _ := unstructured.NestedFieldNoCopy(obj.Object, path...)
	return v
}

func nestedString(obj *unstructured.Unstructured, path ...string) string {
	s, _ := nested(obj, path...).(string)
	return s
}

// itemsAt returns the maps in the list at the given path, and skips other items. The maps share memory with obj.
func itemsAt(obj *unstructured.Unstructured, path ...string) (items []*unstructured.Unstructured) {
	list, _ := nested(obj, path...).([]any)
	for _, item := range list {
		if fields, ok := item.(map[string]any); ok {
			items = append(items, &unstructured.Unstructured{Object: fields})
		}
	}
	return items
}

// trueConditions returns the message of each true condition in obj's status whose type matches one of the patterns.
func trueConditions(obj *unstructured.Unstructured, patterns ...string) (messages []string) {
	for _, c := range itemsAt(obj, "status", "conditions") {
		if nestedString(c, "status") == "True" && matchesAny(patterns, nestedString(c, "type")) {
			messages = append(messages, nestedString(c, "message"))
		}
	}
	return messages
}

func replicasOf(obj *unstructured.Unstructured) int64 {
	n, _ := nested(obj, "spec", "replicas").(int64)
	return n
}

// copyField copies a field from one object to the other. The path selects the field. copyField does nothing if the
// source lacks the field.
func copyField(to, from *unstructured.Unstructured, path ...string) {
	if v := nested(from, path...); v != nil {
		_ = unstructured.SetNestedField(to.Object, v, path...) // Cannot fail: both objects have the same kind, so the fields along path are maps.
	}
}

// overlay applies the difference between oldManifest and newManifest to obj. It does not touch the fields that appear
// in neither manifest.
func overlay(obj, oldManifest, newManifest map[string]any) {
	for name, oldValue := range oldManifest {
		if _, inNew := newManifest[name]; inNew {
			continue
		}
		child, isMap := obj[name].(map[string]any)
		if oldValue, ok := oldValue.(map[string]any); ok && isMap {
			overlay(child, oldValue, nil)
		}
		if len(child) == 0 {
			delete(obj, name)
		}
	}
	for name, v := range newManifest {
		oldValue, existed := oldManifest[name]
		child, isMap := obj[name].(map[string]any)
		if fields, ok := v.(map[string]any); ok && isMap {
			oldValue, _ := oldValue.(map[string]any)
			overlay(child, oldValue, fields)
		} else if !existed || !reflect.DeepEqual(oldValue, v) {
			obj[name] = v
		}
	}
}
