package jsonyaml

import (
	"encoding/json"
	"testing"
	"unicode/utf8"

	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"
)

// FuzzNormalize checks that a YAML parser reads a string as a JSON parser does.
func FuzzNormalize(f *testing.F) {
	for _, s := range []string{`\ud83d\ude00`, `\ud800`, `http:\/\/a`, `\u0000\"\\`, "\u0085\u2028\x7f"} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, s string) {
		var want string
		if json.Unmarshal([]byte(`"`+s+`"`), &want) != nil || !utf8.ValidString(s) {
			return
		}
		var got map[string]string
		require.NoError(t, yaml.Unmarshal(Normalize([]byte("\ufeff{\r\n\t\"name\":\""+s+"\"}")), &got))
		require.Equal(t, want, got["name"])
	})
}
