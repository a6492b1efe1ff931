package terminal

import (
	"encoding/json"
	"strings"

	"sigs.k8s.io/yaml"
)

// YAML is yaml.Marshal for untrusted objects. yaml.Marshal parses its own JSON as YAML, and so fails on characters
// that must be escaped in YAML but not in JSON.
func YAML(v any) ([]byte, error) {
	text, err := json.Marshal(v)
	if err != nil {
		return nil, err
	}
	return yaml.JSONToYAML([]byte(strings.NewReplacer("\ufffe", `\ufffe`, "\uffff", `\uffff`).Replace(Text(string(text)))))
}
