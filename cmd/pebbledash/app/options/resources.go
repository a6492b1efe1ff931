package options

import (
	"fmt"
	"strings"

	"github.com/pebbledash/pebbledash/gateway/objects"
)

// warnOfAliases warns if a flag uses a resource's singular or short name, such as "secret" or "deploy". Such a name
// matches nothing, because Kubernetes keys use the full plural.
func (c *CompletedConfig) warnOfAliases(flag, flagValue string) {
	for element := range strings.FieldsFuncSeq(flagValue, func(r rune) bool { return r == ',' || r == ';' }) {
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
