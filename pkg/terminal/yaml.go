package terminal

import (
	"encoding/json"
	"strings"

	"sigs.k8s.io/yaml"
)

// YAML is yaml.Marshal for untrusted objects. yaml.Marshal parses its own JSON as YAML, and fails
// at the characters that JSON allows unescaped and YAML does not.
func YAML(v any) ([]byte, error) {
	text, err := json.Marshal(v)
	if err != nil {
		return nil, err
	}
	return yaml.JSONToYAML([]byte(strings.NewReplacer("\ufffe", `\ufffe`, "\uffff", `\uffff`).Replace(Text(string(text)))))
}
