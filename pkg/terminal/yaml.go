package terminal

import (
	"encoding/json"
	"strings"

	"sigs.k8s.io/yaml"
)

// YAML is like yaml.Marshal, but escapes characters that a terminal would interpret or that a YAML parser would reject.
func YAML(v any) ([]byte, error) {
	text, err := json.Marshal(v)
	if err != nil {
		return nil, err
	}
	// JSONToYAML uses a YAML parser, which rejects some characters that JSON allows. Escape them first.
	return yaml.JSONToYAML([]byte(strings.NewReplacer("\ufffe", `\ufffe`, "\uffff", `\uffff`).Replace(EscapeText(string(text)))))
}
