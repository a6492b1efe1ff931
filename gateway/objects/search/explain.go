package search

import (
	"bytes"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/pebbledash/pebbledash/gateway/objects"
)

// explain finds a field that contains the search word. It returns the field's path with an excerpt, or "" if no field
// matches.
func explain(plain, word []byte) string {
	obj, err := objects.DecodeLimited(plain)
	if err != nil {
		return excerpt(string(plain), word)
	}
	// Search the metadata last, because a match in another field is more informative.
	metadata := obj.Object["metadata"]
	delete(obj.Object, "metadata")
	found := explainField("", obj.Object, word)
	if found == "" {
		found = explainField(".metadata", metadata, word)
	}
	return strings.TrimPrefix(found, ".")
}

// maxPathBytes limits the length of a field's path, which also limits how deep explainField recurses.
const maxPathBytes = 200

func explainField(path string, value any, word []byte) string {
	if len(path) > maxPathBytes {
		return ""
	}
	switch value := value.(type) {
	case string:
		if text := excerpt(value, word); text != "" {
			return path + ": " + text
		}
	case []any:
		for i, item := range value {
			if found := explainField(fmt.Sprintf("%s[%d]", path, i), item, word); found != "" {
				return found
			}
		}
	case map[string]any:
		for _, name := range slices.Sorted(maps.Keys(value)) {
			if found := explainField(path+"."+name, value[name], word); found != "" {
				return found
			}
			if len(name) <= maxPathBytes && excerpt(name, word) != "" {
				return path + "." + name
			}
		}
	}
	return ""
}

// excerpt returns the word and its surrounding text on one line. It returns "" if text does not contain the word.
func excerpt(text string, word []byte) string {
	const contextBytes = 30
	i := bytes.Index(lowerASCII(nil, []byte(text)), word)
	if i < 0 {
		return ""
	}
	from := max(0, i-contextBytes)
	to := min(len(text), i+len(word)+contextBytes)
	part := strings.Join(strings.Fields(strings.ToValidUTF8(text[from:to], "")), " ")
	if from > 0 {
		part = "…" + part
	}
	if to < len(text) {
		part += "…"
	}
	return part
}
