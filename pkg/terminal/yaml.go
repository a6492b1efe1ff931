package terminal

import (
	"encoding/json"
	"strings"

	"sigs.k8s.io/yaml"
)

// YAML is like yaml.Marshal, but works for untrusted objects. yaml.Marshal encodes an object as JSON and parses the
// result as YAML, so it fails on characters that must be escaped in YAML but not in JSON. This function escapes them
// between the two steps.
func YAML(v any) ([]byte, error) {
	text, err := json.Marshal(v)
	if err != nil {
		return nil, err
	}
	return yaml.JSONToYAML([]byte(strings.NewReplacer("\ufffe", `\ufffe`, "\uffff", `\uffff`).Replace(Text(string(text)))))
}
