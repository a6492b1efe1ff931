package objects

import (
	"bytes"
	"encoding/json"
	"reflect"
	"slices"
	"strings"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"sigs.k8s.io/structured-merge-diff/v6/fieldpath"
	"sigs.k8s.io/structured-merge-diff/v6/value"
)

// Manager is a field manager: the tool that has changed an object.
type Manager struct {
	Name string `json:"name"`
	// Operation is Apply or Update. Subresource is a name such as "status", or empty.
	Operation   string `json:"operation"`
	Subresource string `json:"subresource,omitempty"`
}

// String formats a manager, for example as "kubectl" or "kubelet(status)".
func (m Manager) String() string {
	if m.Subresource != "" {
		return m.Name + "(" + m.Subresource + ")"
	}
	return m.Name
}

// UndoManager is the field manager of "pebbledash history apply".
const UndoManager = "pebbledash-history"

// toolManagers matches the names of the field managers that write on behalf of people. Every other manager counts as a
// controller. A star stands for any ending.
var toolManagers = []string{
	"kubectl*", "oc", "kubeadm", "calicoctl*", "istioctl", "k9s",
	"helm*", "argocd*", "flux", "kustomize-controller", "kapp", "tanka", "skaffold",
	"terraform*", "hashicorp", "pulumi*", "openapi-generator", // Ansible's field manager is named openapi-generator.
	"dashboard", "headlamp", "mozilla", "node-fetch", // web consoles and the Lens IDE
	"curl", "python-*", "before-first-apply", UndoManager,
}

// IsTool reports whether a field manager writes on behalf of people. It ignores case.
func IsTool(manager string) bool {
	manager = strings.ToLower(manager)
	return slices.ContainsFunc(toolManagers, func(pattern string) bool {
		prefix, hasStar := strings.CutSuffix(pattern, "*")
		return manager == pattern || (hasStar && strings.HasPrefix(manager, prefix))
	})
}

// A managedEntry is an item of an object's managedFields.
type managedEntry struct {
	Manager
	// time is nil if the entry has none.
	time *metav1.Time
	// fields is the entry's fieldsV1.
	fields any
}

const (
	// placeholderManager is a dummy field manager. Kubernetes uses it for fields that predate an object's first apply.
	placeholderManager = "before-first-apply"
	// maxCreateDelay is how far a managedFields entry may predate its object's creationTimestamp. A small difference is
	// normal, because a create request takes time. Older entries are ignored, because they were probably copied from a
	// manifest.
	maxCreateDelay = time.Minute
	// maxSearchedItems limits the length of the lists that are searched for changes, because the search takes quadratic
	// time.
	maxSearchedItems = 1000
)

// Managers returns the field managers that changed prev into obj, or nil if they are unknown. prev may be nil.
func Managers(prev, obj *unstructured.Unstructured) (all []Manager) {
	var old []managedEntry
	since := obj.GetCreationTimestamp().Add(-maxCreateDelay)
	if prev != nil {
		if MarksForDeletion(prev, obj) {
			return nil // A delete request has no field manager.
		}
		old = managedFieldsOf(prev)
		since = time.Time{}
	}
	for _, e := range old {
		if e.time != nil && e.time.After(since) {
			since = e.time.Time
		}
	}
	// Drop the managedFields entries that are too old to come from this write. Keep entries without a timestamp,
	// because a write to the scale subresource records no time.
	recent := slices.DeleteFunc(managedFieldsOf(obj), func(e managedEntry) bool {
		return e.Name == placeholderManager || (e.time != nil && e.time.Time.Before(since))
	})
	add := func(wrote func(managedEntry) bool) {
		for _, e := range recent {
			if !slices.Contains(all, e.Manager) && wrote(e) {
				all = append(all, e.Manager)
			}
		}
	}
	add(func(e managedEntry) bool {
		return (prev != nil || e.Subresource != "scale") && !slices.ContainsFunc(old, func(o managedEntry) bool {
			return o.Manager == e.Manager && o.time.Equal(e.time)
		})
	})
	if len(all) > 0 || prev == nil {
		return all
	}
	if obj.GetKind() == "Pod" && nodeOf(prev) != nodeOf(obj) {
		return nil // Binding a Pod to a node records no manager, so do not guess one.
	}
	// No recent entry has a new timestamp. This can happen if two writes fall in the same second. Assume that the
	// writer is the manager that owns the changed fields.
	add(func(e managedEntry) bool { return ownsChange(e, prev, obj) })
	if len(all) > 1 {
		return nil
	}
	return all
}

// managedFieldsOf returns an object's managedFields, or nil if they are malformed or too many to search. Unlike
// GetManagedFields, it does not encode their sets of fields, which are often half of the object.
func managedFieldsOf(obj *unstructured.Unstructured) []managedEntry {
	field, _, _ := unstructured.NestedFieldNoCopy(obj.Object, "metadata", "managedFields")
	items, _ := field.([]any)
	if len(items) > maxSearchedItems {
		return nil
	}
	all := make([]managedEntry, len(items))
	for i, item := range items {
		entry, isValid := item.(map[string]any)
		text := func(name string) string {
			s, ok := entry[name].(string)
			isValid = isValid && (ok || entry[name] == nil)
			return s
		}
		all[i] = managedEntry{Manager: Manager{text("manager"), text("operation"), text("subresource")}, fields: entry["fieldsV1"]}
		if entry["time"] != nil {
			at, err := time.Parse(time.RFC3339, text("time"))
			isValid = isValid && err == nil
			all[i].time = &metav1.Time{Time: at}
		}
		if !isValid {
			return nil
		}
	}
	return all
}

func nodeOf(pod *unstructured.Unstructured) string {
	name, _, _ := unstructured.NestedString(pod.Object, "spec", "nodeName")
	return name
}

// MarksForDeletion reports whether the change from prev to obj marked the object for deletion.
func MarksForDeletion(prev, obj *unstructured.Unstructured) bool {
	return !prev.GetDeletionTimestamp().Equal(obj.GetDeletionTimestamp()) ||
		!reflect.DeepEqual(prev.GetDeletionGracePeriodSeconds(), obj.GetDeletionGracePeriodSeconds())
}

// ownsChange reports whether the entry e owns a field whose value has changed.
func ownsChange(e managedEntry, before, after *unstructured.Unstructured) bool {
	var owned fieldpath.Set
	text, err := json.Marshal(e.fields)
	if e.fields == nil || err != nil || owned.FromJSON(bytes.NewReader(text)) != nil {
		return false
	}
	return changedIn(&owned, before.Object, after.Object)
}

// changedIn reports whether any leaf field in the given set has changed between two versions of a value.
func changedIn(owned *fieldpath.Set, before, after any) (changed bool) {
	old, _ := before.([]any)
	items, _ := after.([]any)
	if max(len(old), len(items)) > maxSearchedItems {
		return false
	}
	owned.Members.Iterate(func(step fieldpath.PathElement) {
		_, hasChildren := owned.Children.Get(step)
		newValue := child(after, step)
		// Do not count a map as a leaf, because other managers may own the fields inside it.
		if _, isMap := newValue.(map[string]any); !hasChildren && !isMap && newValue != nil && !reflect.DeepEqual(child(before, step), newValue) {
			changed = true
		}
	})
	owned.Children.Iterate(func(step fieldpath.PathElement) {
		ownedChildren, _ := owned.Children.Get(step)
		changed = changed || changedIn(ownedChildren, child(before, step), child(after, step))
	})
	return changed
}

// child returns the map field or list item that the path element selects in the parent value, or nil.
func child(parent any, step fieldpath.PathElement) any {
	if fields, ok := parent.(map[string]any); ok && step.FieldName != nil {
		return fields[*step.FieldName]
	}
	items, _ := parent.([]any)
	for _, item := range items {
		fields, _ := item.(map[string]any)
		differs := func(f value.Field) bool { return !value.Equals(f.Value, value.NewValueInterface(fields[f.Name])) }
		if (step.Key != nil && !slices.ContainsFunc(*step.Key, differs)) || (step.Value != nil && value.Equals(*step.Value, value.NewValueInterface(item))) {
			return item
		}
	}
	return nil
}
