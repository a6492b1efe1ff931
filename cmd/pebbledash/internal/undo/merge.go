package undo

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"

	"sigs.k8s.io/structured-merge-diff/v6/fieldpath"
	"sigs.k8s.io/structured-merge-diff/v6/value"
)

// A field holds the value and the owners of one field, in either the old or the current version of an object.
type field struct {
	value  any
	exists bool
	owners owners
}

func (f field) child(name string) field {
	fields, _ := f.value.(map[string]any)
	v, ok := fields[name]
	return field{v, ok, f.owners.field(name)}
}

// A merger combines two versions of an object. It takes user-owned fields from the old version and controller-owned
// fields from the current version. The results share memory with the inputs.
type merger struct {
	// keptFields lists the changed fields that the merge did not revert. Each entry has the form "path (managers)".
	keptFields []string
}

func (m *merger) merge(path string, old, current field) field {
	allOwners := slices.Concat(old.owners, current.owners)
	if !allOwners.hasController() || (old.exists == current.exists && reflect.DeepEqual(old.value, current.value)) {
		return old
	}
	// If the elements of a map or list have their own field managers, merge each element separately. Otherwise choose
	// either the old or the current value as a whole.
	if element, hasElements := anyElement(allOwners); hasElements && allOwners.hasPerson() {
		if element.FieldName != nil && isTypeOrAbsent[map[string]any](old) && isTypeOrAbsent[map[string]any](current) {
			return m.mergeMaps(path, old, current)
		}
		if merged, ok := m.mergeLists(path, element, old, current); ok {
			return merged
		}
	}
	return m.choose(path, old, current)
}

func isTypeOrAbsent[T any](f field) bool {
	_, ok := f.value.(T)
	return ok || !f.exists
}

// anyElement returns an arbitrary map key or list item that is owned by one of the given field managers.
func anyElement(all owners) (element fieldpath.PathElement, ok bool) {
	setElement := func(e fieldpath.PathElement) {
		element = e
		ok = true
	}
	for _, o := range all {
		if o.subfields != nil {
			o.subfields.Members.Iterate(setElement)
			o.subfields.Children.Iterate(setElement)
		}
	}
	return element, ok
}

// choose returns the old version of a field. If the field was changed only by controllers, it returns the current
// version instead.
func (m *merger) choose(path string, old, current field) field {
	// Find the field managers that changed the field. Normally these are its current owners. If the field was removed,
	// assume that its former owners removed it, because Kubernetes does not record who did.
	writers := current.owners
	if !current.exists || len(writers) == 0 {
		writers = old.owners
	}
	if !writers.onlyControllers() {
		return old
	}
	m.keptFields = append(m.keptFields, strings.TrimLeft(fmt.Sprintf("%s (%s)", path, writers.names(false)), ". "))
	return current
}

func (m *merger) mergeMaps(path string, old, current field) field {
	before, _ := old.value.(map[string]any)
	after, _ := current.value.(map[string]any)
	merged := map[string]any{}
	maps.Copy(merged, before)
	maps.Copy(merged, after)
	for _, name := range slices.Sorted(maps.Keys(merged)) {
		if f := m.merge(path+"."+name, old.child(name), current.child(name)); f.exists {
			merged[name] = f.value
		} else {
			delete(merged, name)
		}
	}
	return field{value: merged, exists: len(merged) > 0 || (old.exists && (current.exists || len(before) == 0))}
}

// mergeLists merges the old and the current version of a list, item by item. It returns false if a version is not a
// list, or has duplicate items.
//
// Items of the two versions are paired by their key fields, which are taken from sampleItem. For example, if sampleItem
// is [name="web"], items with the same name are paired.
func (m *merger) mergeLists(path string, sampleItem fieldpath.PathElement, old, current field) (field, bool) {
	before, orderBefore, okBefore := itemsOf(old, sampleItem)
	after, orderAfter, okAfter := itemsOf(current, sampleItem)
	if !okBefore || !okAfter {
		return field{}, false
	}
	merged := []any{}
	for _, id := range orderBefore {
		join := m.merge
		if !after[id].exists {
			join = m.choose // The item was removed. Restore it whole or not at all: a partial item would be invalid.
		}
		if f := join(path+id, before[id], after[id]); f.exists {
			merged = append(merged, f.value)
		}
	}
	for i, id := range orderAfter {
		if !before[id].exists && m.choose(path+id, field{}, after[id]).exists {
			merged = slices.Insert(merged, min(i, len(merged)), after[id].value)
		}
	}
	return field{value: merged, exists: len(merged) > 0 || (old.exists && (current.exists || len(before) == 0))}, true
}

// itemsOf indexes the items of a list by their IDs in managedFields, such as [name="web"]. It also returns the IDs in
// list order.
func itemsOf(list field, sampleItem fieldpath.PathElement) (items map[string]field, order []string, ok bool) {
	values, _ := list.value.([]any)
	items = make(map[string]field, len(values))
	for _, v := range values {
		// Build the item's ID in the same form as sampleItem. In a list with key fields, an ID looks like [name="web"].
		// In other lists, the item's value is its ID.
		element := fieldpath.ValueElement(value.NewValueInterface(v))
		if sampleItem.Key != nil {
			fields, _ := v.(map[string]any)
			key := slices.Clone(*sampleItem.Key)
			for i := range key {
				key[i].Value = value.NewValueInterface(fields[key[i].Name])
			}
			element = fieldpath.KeyElement(key...)
		}
		id := element.String()
		items[id] = field{v, true, list.owners.at(element)}
		order = append(order, id)
	}
	return items, order, isTypeOrAbsent[[]any](list) && len(items) == len(values)
}
