package jsonyaml

import (
	"bytes"
	"encoding/json"
	"regexp"
	"strconv"
	"unicode/utf8"
)

var jsonString = regexp.MustCompile(`"(?:[^"\\]|\\.)*"`)

// Normalize rewrites the strings of a JSON text with YAML's escapes, and keeps the line numbers. It returns any other
// text unchanged.
func Normalize(text []byte) []byte {
	plain := bytes.TrimPrefix(text, []byte("\ufeff"))
	if !json.Valid(plain) || !utf8.Valid(plain) {
		return text
	}
	plain = bytes.ReplaceAll(plain, []byte("\t"), []byte(" ")) // Valid JSON has tabs only between its tokens.
	return jsonString.ReplaceAllFunc(plain, func(quoted []byte) []byte {
		var s string
		_ = json.Unmarshal(quoted, &s) // The text is valid.
		return strconv.AppendQuoteToASCII(nil, s)
	})
}
