package route

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// ResourceSetting is a numeric setting for one resource, as in --watch-cache-sizes=pods#5000.
type ResourceSetting struct {
	// Resource is the resource's name as the user wrote it: <resource>, or <API group>/<resource>.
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
	if strings.TrimSpace(text) == "" {
		return nil, nil
	}
	var settings ResourceSettings
	seen := map[string]string{} // seen maps each path to the entry that named it.
	for s := range strings.SplitSeq(text, ",") {
		s = strings.TrimSpace(s)
		resource, number, ok := strings.Cut(s, "#")
		if !ok || resource == "" || number == "" {
			return nil, fmt.Errorf("%q is not of the form resource#n; separate several entries with commas, as in events#50,leases#100", s)
		}
		n, err := strconv.Atoi(number)
		if err != nil || n < minN || n > maxN {
			return nil, fmt.Errorf("%q: the value after # must be a number between %d and %d", s, minN, maxN)
		}
		path, err := PathOf(resource)
		if err != nil {
			return nil, err
		}
		if before, ok := seen[path]; ok {
			return nil, fmt.Errorf("both %s and %s refer to the keys under %s/; remove one of the two", before, s, path)
		}
		seen[path] = s
		settings = append(settings, ResourceSetting{resource, path + "/", n})
	}
	slices.SortFunc(settings, func(a, b ResourceSetting) int { return strings.Compare(a.Resource, b.Resource) })
	return settings, nil
}

// String returns the command-line form.
func (settings ResourceSettings) String() string {
	texts := make([]string, 0, len(settings))
	for _, n := range settings {
		texts = append(texts, n.String())
	}
	return strings.Join(texts, ",")
}
