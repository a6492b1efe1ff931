package undo

import (
	"bytes"
	"path"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"sigs.k8s.io/structured-merge-diff/v6/fieldpath"

	"github.com/pebbledash/pebbledash/gateway/objects"
)

// toolAnnotations lists annotations that kubectl and Helm add to objects. A field manager that wrote one of these
// annotations is taken to be a person's tool rather than a controller.
var toolAnnotations = []string{corev1.LastAppliedConfigAnnotation, "meta.helm.sh/release-name"}

// creatorMark is the path of a label that identifies a namespace's creator. kube-apiserver adds the label to each new
// namespace, and records the creator as the label's owner. The value never changes, so updates do not change the owner.
var creatorMark = fieldpath.MakePathOrDie("metadata", "labels", corev1.LabelMetadataName)

// isCreatedByUndo reports whether an undo has created the namespace.
func isCreatedByUndo(namespace *unstructured.Unstructured) bool {
	return slices.ContainsFunc(namespace.GetManagedFields(), func(e metav1.ManagedFieldsEntry) bool {
		return e.Manager == fieldManager && fieldsOf(e).Has(creatorMark)
	})
}

// HasWritten reports whether an undo has turned one stored value into the next. previous is nil for a creation.
func HasWritten(previous, next []byte) bool {
	return lastWrite(next).After(lastWrite(previous))
}

// lastWrite returns the time that a stored object records for the last write of an undo, or the zero time.
func lastWrite(value []byte) (last time.Time) {
	if plain, _ := objects.Decompress(value); !bytes.Contains(plain, []byte(fieldManager)) {
		return last // Most values need no decoding.
	}
	if obj, _ := objects.Decode(value); obj != nil {
		for _, e := range obj.GetManagedFields() {
			if e.Manager == fieldManager && e.Time != nil && e.Time.After(last) {
				last = e.Time.Time
			}
		}
	}
	return last
}

// An owner is a field manager that owns a field or some of its subfields.
type owner struct {
	manager string
	person  bool
	// subfields is the set of owned subfields, or nil if the field is owned as a whole.
	subfields *fieldpath.Set
}

// owners are the field managers of one field, or of an object.
type owners []owner

// owners returns an object's field managers, each classed as a person or a controller. Tools that people run, such as
// kubectl, count as a person. p.Managers holds name patterns for more such tools.
func (p *Plan) owners(obj *unstructured.Unstructured) (all owners) {
	for _, entry := range obj.GetManagedFields() {
		// Skip the undo's field manager if it owns only creatorMark. Otherwise a namespace that a controller manages
		// would seem to be managed by a person.
		if o := p.ownerOf(entry); o.manager != fieldManager || !o.subfields.Equals(fieldpath.NewSet(creatorMark)) {
			all = append(all, o)
		}
	}
	return all
}

func (p *Plan) ownerOf(entry metav1.ManagedFieldsEntry) owner {
	o := owner{manager: entry.Manager, subfields: fieldsOf(entry)}
	o.person = objects.IsTool(o.manager) || matchesAny(p.Managers, o.manager) || o.hasToolAnnotation()
	return o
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
	// Replace slashes, because * in path.Match does not match them.
	fold := func(s string) string { return strings.ReplaceAll(strings.ToLower(s), "/", "\x00") }
	name = fold(name)
	return slices.ContainsFunc(patterns, func(pattern string) bool {
		ok, _ := path.Match(fold(pattern), name)
		return ok
	})
}

// hasToolAnnotation reports whether the field manager o wrote one of the annotations that kubectl and Helm add.
//
// REQUIRES: the paths in o.subfields start at the root of the object, not at a nested field.
func (o owner) hasToolAnnotation() bool {
	return slices.ContainsFunc(toolAnnotations, func(name string) bool {
		return o.subfields.Has(fieldpath.MakePathOrDie("metadata", "annotations", name))
	})
}

// at returns the field managers that own all or part of a direct subfield or list item.
func (all owners) at(element fieldpath.PathElement) (found owners) {
	for _, o := range all {
		if o.subfields == nil {
			continue
		}
		if children, ok := o.subfields.Children.Get(element); ok || o.subfields.Members.Has(element) {
			o.subfields = children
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

// names returns the comma-separated names of the field managers that act for a person. If forPerson is false, it
// returns the names of the controllers instead.
func (all owners) names(forPerson bool) string {
	var names []string
	for _, o := range all {
		if o.person == forPerson && !slices.Contains(names, o.manager) {
			names = append(names, o.manager)
		}
	}
	return strings.Join(names, ", ")
}

// isWrittenByPerson reports whether a person rather than a controller wrote obj. An object without field managers is
// assumed to come from a person.
func (all owners) isWrittenByPerson(obj *unstructured.Unstructured) bool {
	// Collect the managers of the object's content, which is everything except metadata and status. If controllers
	// wrote all the content, the object counts as theirs even if a person added a label.
	var content owners
	for name := range obj.Object {
		if name != "metadata" && name != "status" {
			content = append(content, all.field(name)...)
		}
	}
	return slices.ContainsFunc(all, owner.hasToolAnnotation) || (!all.onlyControllers() && !content.onlyControllers())
}

// transferFields transfers ownership of obj's fields from the undo to other field managers. The undo keeps only the
// [creatorMark] of a namespace.
//
// The arguments preferred and fallback list the candidates. Each field goes to the first preferred candidate that lists
// the field, or else to every fallback candidate that lists it. The remaining fields get no new owner.
func transferFields(obj *unstructured.Unstructured, preferred, fallback []metav1.ManagedFieldsEntry) error {
	entries := obj.GetManagedFields()
	undoIndex := slices.IndexFunc(entries, func(e metav1.ManagedFieldsEntry) bool { return e.Manager == fieldManager })
	if undoIndex < 0 {
		return nil
	}
	written := fieldsOf(entries[undoIndex])
	if kindOf(obj) == kindNamespace && written.Has(creatorMark) {
		if err := setFields(&entries[undoIndex], fieldpath.NewSet(creatorMark)); err != nil {
			return err
		}
	} else {
		entries = slices.Delete(entries, undoIndex, undoIndex+1)
	}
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
		if err := setFields(&entries[i], fields); err != nil {
			return err
		}
	}
	obj.SetManagedFields(entries)
	return nil
}

func setFields(entry *metav1.ManagedFieldsEntry, fields *fieldpath.Set) error {
	encoded, err := fields.ToJSON()
	if err != nil {
		return err
	}
	entry.FieldsV1 = metav1.NewFieldsV1(string(encoded))
	return nil
}
