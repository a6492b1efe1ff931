package objects

import (
	"encoding/json"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
)

// Change is a field that differs between two versions of an object.
type Change struct {
	// Path is the field's path, such as spec.template.spec.containers[web].image. If the items of a list have
	// changed their order, the path selects all of their names, as in spec.initContainers[*].name.
	Path string `json:"path"`
	// Before and After are the field's values, or nil if it is absent.
	Before any `json:"before,omitempty"`
	After  any `json:"after,omitempty"`
}

// IsReordering reports whether c describes a new order of a list's items.
func (c Change) IsReordering() bool {
	_, ok := c.After.([]string) // Lists in decoded objects have the type []any.
	return ok
}

const annotationsPath = "metadata.annotations"

// bookkeeping is the set of fields that change as a side effect of an update. [Changes] ignores them.
var bookkeeping = map[string]bool{
	"metadata.managedFields": true, "metadata.resourceVersion": true, "metadata.generation": true,
	annotationsPath + "." + corev1.LastAppliedConfigAnnotation: true,
}

// Changes returns the differences between two versions of an object, sorted by path. It hides the data of
// Secrets.
func Changes(before, after *unstructured.Unstructured) []Change {
	var c comparison
	c.maps("", before.Object, after.Object)
	if IsSecret(before) || IsSecret(after) {
		for i := range c.all {
			if holdsSecret(c.all[i].Path) {
				c.all[i].Before = hide(c.all[i].Before)
				c.all[i].After = hide(c.all[i].After)
			}
		}
	}
	return c.all
}

type comparison struct{ all []Change }

func (c *comparison) maps(path string, before, after map[string]any) {
	names := slices.Collect(maps.Keys(before))
	for name := range after {
		if _, ok := before[name]; !ok {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	for _, name := range names {
		fieldPath := name
		if path != "" {
			fieldPath = path + "." + name
		}
		switch {
		case bookkeeping[fieldPath]:
		case fieldPath == annotationsPath:
			b, _ := before[name].(map[string]any)
			a, _ := after[name].(map[string]any)
			c.maps(fieldPath, b, a) // Compare annotations one by one, even if one of the two objects has none.
		default:
			c.values(fieldPath, fieldValue(before, name), fieldValue(after, name))
		}
	}
}

// fieldValue returns nil only for an absent field. A custom resource can also have a field that is null.
func fieldValue(fields map[string]any, name string) any {
	value, ok := fields[name]
	if ok && value == nil {
		return json.RawMessage("null")
	}
	return value
}

func (c *comparison) values(path string, before, after any) {
	if isEqual(before, after) {
		return
	}
	switch b := before.(type) {
	case map[string]any:
		if a, ok := after.(map[string]any); ok {
			c.maps(path, b, a)
			return
		}
	case []any:
		if a, ok := after.([]any); ok && c.lists(path, b, a) {
			return
		}
	}
	c.all = append(c.all, Change{Path: path, Before: before, After: after})
}

// isEqual is like reflect.DeepEqual, which allocates for each map and list.
func isEqual(before, after any) bool {
	switch b := before.(type) {
	case map[string]any:
		a, ok := after.(map[string]any)
		return ok && maps.EqualFunc(b, a, isEqual)
	case []any:
		a, ok := after.([]any)
		return ok && slices.EqualFunc(b, a, isEqual)
	}
	return reflect.DeepEqual(before, after)
}

// idFields lists the fields that can identify a list item, in order of preference.
var idFields = []string{"name", "type", "key", "containerPort", "port", "uid", "ip"}

// lists finds the differences between two JSON arrays. It matches old and new items by an identifying field, such as
// "name", and compares each pair. It returns false if the items have no such field.
func (c *comparison) lists(path string, before, after []any) bool {
	for _, field := range idFields {
		b, order, ok := byField(before, field)
		if !ok {
			continue
		}
		a, orderAfter, ok := byField(after, field)
		if !ok {
			continue
		}
		if !slices.Equal(namesIn(order, a), namesIn(orderAfter, b)) {
			c.all = append(c.all, Change{Path: path + "[*]." + field, Before: order, After: slices.Clone(orderAfter)})
		}
		added := slices.DeleteFunc(orderAfter, func(name string) bool { return b[name] != nil })
		for _, name := range append(order, added...) {
			if !isEqual(b[name], a[name]) {
				c.values(path+"["+name+"]", b[name], a[name])
			}
		}
		return true
	}
	return false
}

// namesIn returns the names that are keys of items, in their given order.
func namesIn(names []string, items map[string]any) []string {
	return slices.DeleteFunc(slices.Clone(names), func(name string) bool { return items[name] == nil })
}

// byField indexes the list's items by the given field. It returns false unless every item has a distinct value in that
// field.
func byField(list []any, field string) (items map[string]any, order []string, ok bool) {
	items = map[string]any{}
	for _, item := range list {
		fields, _ := item.(map[string]any)
		name, ok := itemID(fields[field])
		if !ok || items[name] != nil {
			return nil, nil, false
		}
		items[name] = item
		order = append(order, name)
	}
	return items, order, true
}

// itemID formats the value of an identifying field (see idFields). It returns false unless the value is a scalar.
func itemID(value any) (string, bool) {
	switch value := value.(type) {
	case string:
		return value, true
	case nil, map[string]any, []any:
		return "", false
	}
	return fmt.Sprint(value), true
}

// OnlyStatus reports whether all changes are in the object's status.
func OnlyStatus(changes []Change) bool {
	return !slices.ContainsFunc(changes, func(c Change) bool {
		return c.Path != "status" && !strings.HasPrefix(c.Path, "status.")
	})
}

// valueLen is the length, in characters, at which Change.String truncates a value.
const valueLen = 48

// String formats a change in one line.
func (c Change) String() string {
	switch {
	case c.Before == nil:
		return c.Path + ": + " + formatValue(c.After)
	case c.After == nil:
		return c.Path + ": - " + formatValue(c.Before)
	case c.Before == secretPlaceholder:
		return c.Path + ": changed"
	}
	return c.Path + ": " + formatValue(c.Before) + " → " + formatValue(c.After)
}

func formatValue(value any) string {
	text, ok := value.(string)
	if !ok || text == "" || strings.ContainsFunc(text, func(r rune) bool { return !strconv.IsPrint(r) }) {
		b, err := json.Marshal(value)
		if err != nil {
			return "?"
		}
		text = string(b)
	}
	if r := []rune(text[:min(len(text), (valueLen+1)*utf8.UTFMax)]); len(r) > valueLen {
		return string(r[:valueLen]) + "…"
	}
	return text
}
