package route

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/pebbledash/pebbledash/pkg/flagtext"
)

// ResourceSetting is a numeric setting for one resource, as in --watch-cache-sizes=pods#5000.
type ResourceSetting struct {
	// Resource is the resource's name as the user wrote it.
	Resource string
	// Path is the resource's key prefix, relative to kube-apiserver's --etcd-prefix. It ends in a slash, as in "pods/".
	Path  string
	Value int
}

// String formats s as on the command line, such as pods#5000.
func (s ResourceSetting) String() string { return s.Resource + "#" + strconv.Itoa(s.Value) }

// ResourceSettings holds one setting per resource, sorted by resource.
type ResourceSettings []ResourceSetting

// ParseResourceSettings parses a list such as "pods#5000,apps/deployments#100". Each number must be in [minN, maxN].
func ParseResourceSettings(text string, minN, maxN int) (ResourceSettings, error) {
	settings, _, err := ParseResourceSettingsWithWarnings(text, minN, maxN)
	return settings, err
}

// ParseResourceSettingsWithWarnings is like [ParseResourceSettings], and also returns the warnings of [ResolveAll].
func ParseResourceSettingsWithWarnings(text string, minN, maxN int) (settings ResourceSettings, warnings []string, err error) {
	items, err := flagtext.ParseItems(text)
	if err != nil {
		return nil, nil, err
	}
	var list []Assignment[int]
	for _, item := range items {
		if item.Name == "" || item.Value == "" {
			return nil, nil, fmt.Errorf("%q is not of the form resource#n; separate several entries with commas, as in events#50,leases#100", item.Text)
		}
		n, err := strconv.Atoi(item.Value)
		if err != nil || n < minN || n > maxN {
			return nil, nil, fmt.Errorf("%q: the value after # must be a number between %d and %d", item.Text, minN, maxN)
		}
		list = append(list, Assignment[int]{Text: item.Text, Resource: item.Name, Value: n})
	}
	list, warnings, err = ResolveAll(list)
	for _, a := range list {
		settings = append(settings, ResourceSetting{a.Resource, a.Path + "/", a.Value})
	}
	slices.SortFunc(settings, func(a, b ResourceSetting) int { return strings.Compare(a.Resource, b.Resource) })
	return settings, warnings, err
}

// String returns the command-line form.
func (settings ResourceSettings) String() string {
	texts := make([]string, 0, len(settings))
	for _, n := range settings {
		texts = append(texts, n.String())
	}
	return strings.Join(texts, ",")
}
