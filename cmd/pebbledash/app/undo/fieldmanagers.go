package undo

import (
	"bytes"
	"path"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"sigs.k8s.io/structured-merge-diff/v6/fieldpath"
)

// tools lists name patterns for the field managers that write on behalf of people. Every other manager counts as a
// controller.
var tools = []string{
	"kubectl*", "oc", "kubeadm", "calicoctl*", "istioctl", "k9s",
	"helm*", "argocd*", "flux", "kustomize-controller", "kapp", "tanka", "skaffold",
	"terraform*", "hashicorp", "pulumi*", "openapi-generator", // Ansible uses openapi-generator.
	"dashboard", "headlamp", "mozilla", "node-fetch", // web consoles and the Lens IDE
	"curl", "python-*", "before-first-apply", fieldManager,
}

// toolAnnotations are annotations that kubectl and Helm write. A field manager that owns one of these annotations is
// assumed to write on behalf of a person, even if its name is not in [tools].
var toolAnnotations = []string{corev1.LastAppliedConfigAnnotation, "meta.helm.sh/release-name"}

// An owner is a field manager that owns a field or some of its subfields.
type owner struct {
	manager string
	person  bool
	// subfields is the set of owned subfields, or nil if the field is owned as a whole.
	subfields *fieldpath.Set
}

// owners are the field managers of one field, or of an object.
type owners []owner

// ownersOf returns an object's field managers, each classed as a person or a controller. A manager stands for a person
// if it is one of the [tools] that people run, such as kubectl. extraTools holds more name patterns for such tools.
func ownersOf(obj *unstructured.Unstructured, extraTools []string) (all owners) {
	for _, entry := range obj.GetManagedFields() {
		o := owner{manager: entry.Manager, subfields: fieldsOf(entry)}
		o.person = matchesAny(tools, o.manager) || matchesAny(extraTools, o.manager) || o.hasToolAnnotation()
		all = append(all, o)
	}
	return all
}

func fieldsOf(entry metav1.ManagedFieldsEntry) *fieldpath.Set {
	set := fieldpath.NewSet()
	if entry.FieldsV1 != nil {
		_ = set.FromJSON(bytes.NewReader(entry.FieldsV1.GetRawBytes())) // kube-apiserver stores only valid sets.
	}
	return set
}

// matchesAny reports whether a name matches one of the patterns, ignoring case.
func matchesAny(patterns []string, name string) bool {
	// Some managers have slashes in their names, but * in path.Match does not match a slash. So replace slashes
	// with NUL bytes.
	fold := func(s string) string { return strings.ReplaceAll(strings.ToLower(s), "/", "\x00") }
	name = fold(name)
	return slices.ContainsFunc(patterns, func(pattern string) bool {
		ok, _ := path.Match(fold(pattern), name)
		return ok
	})
}

// hasToolAnnotation reports whether the field manager o owns an annotation that identifies o as kubectl or Helm (see
// [toolAnnotations]).
//
// REQUIRES: o describes the whole object, as the results of ownersOf do.
func (o owner) hasToolAnnotation() bool {
	return slices.ContainsFunc(toolAnnotations, func(name string) bool {
		return o.subfields.Has(fieldpath.MakePathOrDie("metadata", "annotations", name))
	})
}

// The at method returns the field managers that own the given subfield or list item, or a part of it. It descends one
// level only.
func (all owners) at(element fieldpath.PathElement) (found owners) {
	for _, o := range all {
		if o.subfields == nil {
			continue
		}
		if below, ok := o.subfields.Children.Get(element); ok || o.subfields.Members.Has(element) {
			o.subfields = below
			found = append(found, o)
		}
	}
	return found
}

// field returns the field managers that own a nested field.
func (all owners) field(names ...string) owners {
	for _, name := range names {
		all = all.at(fieldpath.FieldNameElement(name))
	}
	return all
}

func (all owners) hasPerson() bool {
	return slices.ContainsFunc(all, func(o owner) bool { return o.person })
}

func (all owners) hasController() bool {
	return slices.ContainsFunc(all, func(o owner) bool { return !o.person })
}

func (all owners) onlyControllers() bool { return len(all) > 0 && !all.hasPerson() }

// names returns the names of some of the field managers, separated by commas. It selects people's tools if wantTools is
// set, and otherwise controllers.
func (all owners) names(wantTools bool) string {
	var names []string
	for _, o := range all {
		if o.person == wantTools && !slices.Contains(names, o.manager) {
			names = append(names, o.manager)
		}
	}
	return strings.Join(names, ", ")
}

// isDeclared reports whether obj was written by a person, using a tool such as kubectl, rather than by a controller. An
// object also counts as declared if it has no field managers, or if one of them owns one of the [toolAnnotations].
func (all owners) isDeclared(obj *unstructured.Unstructured) bool {
	// Identify the object's author from the managers of its content, such as its spec. A person who only adds a label
	// to a controller's object is not its author. Metadata and status decide only if the content has no manager, as in
	// a ConfigMap with nothing but labels.
	var content owners
	for name := range obj.Object {
		if name != "metadata" && name != "status" {
			content = append(content, all.field(name)...)
		}
	}
	return slices.ContainsFunc(all, owner.hasToolAnnotation) || !all.onlyControllers() && !content.onlyControllers()
}

// transferFields removes the undo's field manager from an object's managedFields entries, and gives that manager's
// fields back to their earlier owners.
//
// The preferred list holds the controllers' entries from just before the object was deleted. The first of these
// controllers that owned a field becomes the field's only owner. The other fields go to all their owners in fallback,
// which holds the entries at the target time. A field in neither list, such as a defaulted one, stays unowned.
func transferFields(entries, preferred, fallback []metav1.ManagedFieldsEntry) ([]metav1.ManagedFieldsEntry, error) {
	ours := slices.IndexFunc(entries, func(e metav1.ManagedFieldsEntry) bool { return e.Manager == fieldManager })
	if ours < 0 {
		return entries, nil
	}
	written := fieldsOf(entries[ours])
	entries = slices.Delete(entries, ours, ours+1)
	for n, f := range slices.Concat(preferred, fallback) {
		fields := fieldsOf(f).Intersection(written)
		if n < len(preferred) {
			written = written.Difference(fields)
		}
		i := slices.IndexFunc(entries, func(e metav1.ManagedFieldsEntry) bool {
			return e.Manager == f.Manager && e.Operation == f.Operation && e.Subresource == f.Subresource
		})
		switch {
		case fields.Empty():
			continue
		case i < 0:
			i, entries = len(entries), append(entries, f)
		default:
			fields = fields.Union(fieldsOf(entries[i]))
		}
		encoded, err := fields.ToJSON()
		if err != nil {
			return nil, err
		}
		entries[i].FieldsV1 = metav1.NewFieldsV1(string(encoded))
	}
	return entries, nil
}
