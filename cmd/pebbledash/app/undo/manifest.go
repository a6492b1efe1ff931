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

// manifest returns the fields of an existing object that an undo may change. It excludes finalizers, which must not be
// reverted: one that has since been removed has done its work, and one that has since been added still has work to do.
func manifest(obj *unstructured.Unstructured) *unstructured.Unstructured {
	m := objects.Manifest(obj)
	m.SetFinalizers(nil)
	// Keep this annotation: "kubectl apply" uses it to decide which fields to remove.
	copyField(m, obj, "metadata", "annotations", corev1.LastAppliedConfigAnnotation)
	if kindOf(obj) == kindVolume {
		unstructured.RemoveNestedField(m.Object, "spec", "claimRef")
	}
	return m
}

// assigned lists, by kind, the spec fields that the control plane fills in unless the user sets them.
var assigned = map[string][]string{kindService: {"clusterIP", "clusterIPs", "healthCheckNodePort"}, kindPod: {"nodeName"}}

// forCreation completes the manifest m of a deleted object. It copies two things from the old version, "was": the
// finalizers that do not belong to controllers, and the fields that the control plane normally assigns, if a person had
// set them.
func forCreation(m, was *unstructured.Unstructured, by owners) {
	for _, name := range assigned[kindOf(was)] {
		if by.field("spec", name).hasPerson() {
			copyField(m, was, "spec", name)
		}
	}
	finalizers := slices.DeleteFunc(objects.Manifest(was).GetFinalizers(), func(name string) bool {
		return by.field("metadata", "finalizers").at(fieldpath.ValueElement(value.NewValueInterface(name))).onlyControllers()
	})
	if len(finalizers) > 0 {
		m.SetFinalizers(finalizers)
	}
}

// dropControllerAnnotations removes the controllers' annotations from m, the manifest of a deleted object. They
// describe the deleted object, and not the one that will be created.
func dropControllerAnnotations(m *unstructured.Unstructured, by owners) {
	annotations := m.GetAnnotations()
	maps.DeleteFunc(annotations, func(name, _ string) bool { return by.field("metadata", "annotations", name).onlyControllers() })
	if len(annotations) == 0 {
		annotations = nil
	}
	m.SetAnnotations(annotations)
}

// changed returns a copy of the live object, with the differences between the manifests "before" and "after" applied to
// it.
func changed(live, before, after *unstructured.Unstructured) *unstructured.Unstructured {
	obj := live.DeepCopy()
	overlay(obj.Object, before.Object, after.DeepCopy().Object)
	if kindOf(obj) != kindPod {
		return obj
	}
	// Manifests omit the mount of the service account token, and a pod's mounts are immutable, so keep the live
	// mounts.
	for _, list := range []string{"containers", "initContainers"} {
		old, now := itemsAt(live, "spec", list), itemsAt(obj, "spec", list)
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

// nested returns the field of obj at path. It returns nil if obj is nil or has no such field.
func nested(obj *unstructured.Unstructured, path ...string) any {
	if obj == nil {
		return nil
	}
	v, _, _ := unstructured.NestedFieldNoCopy(obj.Object, path...)
	return v
}

func text(obj *unstructured.Unstructured, path ...string) string {
	s, _ := nested(obj, path...).(string)
	return s
}

// itemsAt returns the items of the list at path that are maps. They share memory with obj.
func itemsAt(obj *unstructured.Unstructured, path ...string) (items []*unstructured.Unstructured) {
	list, _ := nested(obj, path...).([]any)
	for _, item := range list {
		if fields, ok := item.(map[string]any); ok {
			items = append(items, &unstructured.Unstructured{Object: fields})
		}
	}
	return items
}

func replicasOf(obj *unstructured.Unstructured) int64 {
	n, _ := nested(obj, "spec", "replicas").(int64)
	return n
}

// copyField copies the field at path from one object to the other. It does nothing if the source lacks the field.
func copyField(to, from *unstructured.Unstructured, path ...string) {
	if v := nested(from, path...); v != nil {
		_ = unstructured.SetNestedField(to.Object, v, path...) // Both objects have the same kind, so the parents are maps.
	}
}
