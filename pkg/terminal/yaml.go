package terminal

import (
	"cmp"
	"encoding/json"
	"slices"
	"strings"

	"go.yaml.in/yaml/v2"
)

// YAML converts the JSON encoding of v to YAML, with sorted keys. It escapes characters that a terminal would interpret
// or that a YAML parser would reject.
func YAML(v any) ([]byte, error) {
	text, err := json.Marshal(v)
	if err != nil {
		return nil, err
	}
	// The YAML parser rejects some characters that JSON allows. Escape them first.
	escaped := strings.NewReplacer("\ufffe", `\ufffe`, "\uffff", `\uffff`).Replace(EscapeText(string(text)))
	var tree any
	if err := yaml.Unmarshal([]byte(escaped), &tree); err != nil {
		return nil, err
	}
	return yaml.Marshal(sortKeys(tree))
}

// sortKeys replaces the maps in tree with sorted lists of fields. The YAML library's own order varies between calls if
// keys mix digits and letters, so a diff would show unchanged lines as moved.
func sortKeys(tree any) any {
	switch tree := tree.(type) {
	case map[any]any:
		fields := make(yaml.MapSlice, 0, len(tree))
		for key, value := range tree {
			fields = append(fields, yaml.MapItem{Key: key, Value: sortKeys(value)})
		}
		// The tree comes from JSON, so its keys are strings.
		slices.SortFunc(fields, func(a, b yaml.MapItem) int { return cmp.Compare(a.Key.(string), b.Key.(string)) })
		return fields
	case []any:
		for i, item := range tree {
			tree[i] = sortKeys(item)
		}
	}
	return tree
}
