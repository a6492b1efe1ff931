package terminal

import (
	"bytes"
	"encoding/json"
	"math"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"
)

const (
	yamlIndent = 2
	// maxInlineKeyBytes is the length above which a key gets a line of its own, after a question mark.
	maxInlineKeyBytes = 128
)

// YAML converts the JSON encoding of v to YAML, with sorted keys. It escapes characters that a terminal would interpret
// or that a YAML parser would reject.
func YAML(v any) ([]byte, error) {
	text, _, err := TruncatedYAML(v, math.MaxInt)
	return text, err
}

// TruncatedYAML is like [YAML], but stops soon after maxBytes. Indentation can make YAML hundreds of times longer than JSON.
func TruncatedYAML(v any, maxBytes int) (text []byte, isTruncated bool, err error) {
	w := yamlWriter{maxBytes: maxBytes, isAfterSpace: true, isInMargin: true}
	if err := w.value(v, -yamlIndent); err != nil {
		return nil, false, err
	}
	isTruncated = w.isFull()
	w.startLine(0)
	return w.out.Bytes(), isTruncated, nil
}

// yamlWriter writes the same text as go.yaml.in/yaml/v2, which kubectl uses. FuzzYAMLEqualsLibrary compares the two.
//
// NB: versions 2 to 4 of that library keep every event of a document in memory, which takes a hundred times its size.
type yamlWriter struct {
	out      bytes.Buffer
	maxBytes int
	// column is the number of characters in the current line.
	column int
	// isAfterSpace is set if the next word needs no space before it.
	isAfterSpace bool
	// isInMargin is set if the line has only indentation and the marks of enclosing collections so far.
	isInMargin bool
	// keys is a stack of the sorted keys of all open maps.
	keys []string
}

func (w *yamlWriter) isFull() bool { return w.out.Len() > w.maxBytes }

// value writes v as a part of a collection with the given indentation.
func (w *yamlWriter) value(v any, outer int) error {
	var buf [32]byte
	switch v := v.(type) {
	case nil:
		w.word("null")
	case bool:
		w.word(strconv.FormatBool(v))
	case int64:
		w.word(string(strconv.AppendInt(buf[:0], v, 10)))
	case json.Number:
		w.word(yamlNumber(string(v)))
	case float64:
		text, err := json.Marshal(v)
		w.word(yamlNumber(string(text)))
		return err
	case string:
		if !utf8.ValidString(v) {
			v = string([]rune(v)) // JSON replaces each invalid byte.
		}
		w.text(v, max(outer, 0)+yamlIndent, true)
	case []any:
		return w.list(v, outer)
	case map[string]any:
		return w.fields(v, outer)
	default:
		return w.viaJSON(v, outer)
	}
	return nil
}

// viaJSON writes what the JSON encoding of v decodes to.
func (w *yamlWriter) viaJSON(v any, outer int) error {
	text, err := json.Marshal(v)
	if err != nil {
		return err
	}
	d := json.NewDecoder(bytes.NewReader(text))
	d.UseNumber()
	var tree any
	if err := d.Decode(&tree); err != nil {
		return err
	}
	return w.value(tree, outer)
}

// yamlNumber converts a JSON number.
func yamlNumber(text string) string {
	if text == "-0" {
		return "0"
	}
	if !strings.ContainsAny(text, ".eE") && isInteger(text) {
		return text
	}
	f, err := strconv.ParseFloat(text, 64)
	if err != nil {
		return text
	}
	return strconv.FormatFloat(f, 'g', -1, 64)
}

func (w *yamlWriter) list(items []any, outer int) error {
	switch {
	case items == nil:
		w.word("null")
	case len(items) == 0:
		w.word("[]")
	}
	indent := outer
	if w.isInMargin { // The dashes of a list after a key are not indented.
		indent += yamlIndent
	}
	for _, item := range items {
		if w.isFull() {
			break
		}
		w.mark("-", indent)
		if err := w.value(item, indent); err != nil {
			return err
		}
	}
	return nil
}

func (w *yamlWriter) fields(fields map[string]any, outer int) error {
	switch {
	case fields == nil:
		w.word("null")
	case len(fields) == 0:
		w.word("{}")
	}
	start := len(w.keys)
	defer func() { w.keys = w.keys[:start] }()
	w.keys = slices.Grow(w.keys, len(fields))
	for key := range fields {
		if !utf8.ValidString(key) {
			return w.viaJSON(fields, outer)
		}
		w.keys = append(w.keys, key)
	}
	keys := w.keys[start:]
	slices.Sort(keys)
	indent := outer + yamlIndent
	for _, key := range keys {
		if w.isFull() {
			break
		}
		if len(key) <= maxInlineKeyBytes && !strings.ContainsFunc(key, isBreak) {
			w.startLine(indent)
			w.text(key, indent+yamlIndent, false)
			w.put(':')
		} else {
			w.mark("?", indent)
			w.text(key, indent+yamlIndent, true)
			w.mark(":", indent)
		}
		if err := w.value(fields[key], indent); err != nil {
			return err
		}
	}
	return nil
}

// startLine moves to the given column. It stays in the current line if that has only a shorter margin.
func (w *yamlWriter) startLine(indent int) {
	if !w.isInMargin || w.column > indent {
		w.lineBreak('\n')
	}
	for ; w.column < indent; w.column++ {
		w.out.WriteByte(' ')
	}
	w.isAfterSpace = true
}

// mark writes the sign with which an element of a collection begins.
func (w *yamlWriter) mark(sign string, indent int) {
	w.startLine(indent)
	w.word(sign)
	w.isInMargin = true
}

// word writes ASCII text, after a space if it needs one.
func (w *yamlWriter) word(s string) {
	if !w.isAfterSpace {
		w.put(' ')
	}
	for i := range len(s) {
		w.put(rune(s[i]))
	}
}

func (w *yamlWriter) put(r rune) {
	w.out.WriteRune(r)
	w.column++
	w.isAfterSpace = false
	w.isInMargin = false
}

func (w *yamlWriter) lineBreak(r rune) {
	w.out.WriteRune(r)
	w.column = 0
	w.isInMargin = true
}
