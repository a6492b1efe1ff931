package terminal

import (
	"encoding/json"
	"io"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/stretchr/testify/require"
)

func TestWriter(t *testing.T) {
	var out strings.Builder
	w := &Writer{To: &out, Allowed: []string{"\x1b[0m"}}
	_, err := io.WriteString(w, "ä\ufffd\t\x1b[0m\x1b[2J\r\u009b\x9b\n")
	require.NoError(t, err)
	require.Equal(t, "ä\ufffd\t\x1b[0m"+`\x1b[2J\r\u009b\x9b`+"\n", out.String())
	require.Same(t, &out, Raw(w))
}

func TestYAML(t *testing.T) {
	text, err := YAML(map[string]string{"a": "\x1b\x7f\u0085\u009b\uffff"})
	require.NoError(t, err)
	require.Equal(t, `a: "\e\x7F\N\x9B\uFFFF"`+"\n", string(text))
}

func TestYAMLSortsKeys(t *testing.T) {
	text, err := YAML([]any{map[string]any{"a2": 1, "a10": map[string]any{}, "1": nil, "true": 1.5}})
	require.NoError(t, err)
	require.Equal(t, "- \"1\": null\n  a10: {}\n  a2: 1\n  \"true\": 1.5\n", string(text))
}

// FuzzYAML checks that no key makes YAML panic.
func FuzzYAML(f *testing.F) {
	for _, seed := range []string{"", "1", "null", "<<", "~", "? a", "\u2028"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, key string) {
		if text, err := YAML(map[string]any{key: map[string]int{"a": 1}, "other": 2}); err == nil {
			require.Regexp(t, `^[\P{Cc}\n]*$`, string(text))
		}
	})
}

func FuzzEscape(f *testing.F) {
	for _, seed := range []string{"", "plain ä", "\x1b]0;title\a", "a\nb\r", "\x7f\u009b\x9b", "\u202e"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, s string) {
		require.True(t, utf8.ValidString(EscapeText(s)) && utf8.ValidString(EscapeLine(s)))
		require.Regexp(t, `^[\P{Cc}\n\t]*$`, EscapeText(s))
		require.NotRegexp(t, `[\p{Cc}\p{Cf}]`, EscapeLine(s))
		encoded, err := json.Marshal(s)
		require.NoError(t, err)
		require.JSONEq(t, string(encoded), EscapeText(string(encoded)))
	})
}
