package options

import (
	"fmt"
	"strings"

	"github.com/pebbledash/pebbledash/gateway/objects"
)

// warnOfAliases warns if a flag names a resource by its singular or short name, such as "secret" or "deploy".
// Such a name is valid, but matches none of Kubernetes' keys. list is the flag's value, and its elements have
// the form resource#value.
func (c *CompletedConfig) warnOfAliases(flag, list string) {
	for element := range strings.FieldsFuncSeq(list, func(r rune) bool { return r == ',' || r == ';' }) {
		name, _, ok := strings.Cut(strings.TrimSpace(element), "#")
		if !ok || strings.Contains(name, "/") {
			continue
		}
		if plural := objects.Resource(name); plural != name {
			c.Warnings = append(c.Warnings, fmt.Sprintf("--%s: %q does not match the Kubernetes resource %s; use %q "+
				"instead", flag, name, plural, plural))
		}
	}
}
