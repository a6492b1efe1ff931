package route

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// The defaults of the flags. DefaultEtcdPrefix equals kube-apiserver's default.
const (
	DefaultResourceGroups = "events#events;leases#leases;pods#pods"
	DefaultEtcdPrefix     = "/registry"
)

const (
	maxLabelBytes  = 63
	maxDomainBytes = 253
)

// Parse builds a routing table from --resource-groups and --etcd-prefix. resourceGroups is a list of "resource#group"
// pairs, separated by semicolons.
//
// Core has group ID 1. The other groups follow in the order of their names.
func Parse(resourceGroups, etcdPrefix string) (*Table, error) {
	pattern, err := ParsePattern(etcdPrefix)
	if err != nil {
		return nil, err
	}
	prefix := string(pattern)
	owners, err := parseEntries(resourceGroups, prefix)
	if err != nil {
		return nil, fmt.Errorf("--resource-groups: %w", err)
	}
	byName := map[string][]string{}
	for at, e := range owners {
		if e.group != CoreName {
			byName[e.group] = append(byName[e.group], at, at+"/")
		}
	}
	if len(byName) > MaxGroups-1 {
		return nil, fmt.Errorf("--resource-groups names %d groups, but at most %d are allowed besides core; put several resources into one group", len(byName), MaxGroups-1)
	}
	if len(byName) == 0 {
		return CoreOnly(), nil
	}
	var groups []groupRoutes
	for i, name := range slices.Sorted(maps.Keys(byName)) {
		id := mvcc.CoreGroup + 1 + mvcc.GroupID(i)
		slices.Sort(byName[name])
		groups = append(groups, groupRoutes{Group{id, name}, byName[name]})
	}
	t, err := build(prefix, groups)
	if err != nil {
		return nil, fmt.Errorf("--resource-groups: %w", err)
	}
	return t, nil
}

// entry is one resource#group pair of --resource-groups.
type entry struct{ resource, group string }

// parseEntries parses --resource-groups. The result is keyed by each resource's full path, without a trailing
// slash.
func parseEntries(value, prefix string) (map[string]entry, error) {
	owners := map[string]entry{}
	if strings.TrimSpace(value) == "" {
		return owners, nil
	}
	for s := range strings.SplitSeq(value, ";") {
		e, err := parseEntry(strings.TrimSpace(s))
		if err != nil {
			return nil, err
		}
		relPath, err := PathOf(e.resource)
		if err != nil {
			return nil, err
		}
		at := Prefix(prefix).Root() + relPath
		if other, ok := owners[at]; ok && other.group != e.group {
			return nil, fmt.Errorf("%s#%s and %s#%s assign the same key prefix %s/ to different groups; remove one of the two entries",
				other.resource, other.group, e.resource, e.group, at)
		}
		owners[at] = e
	}
	return owners, nil
}

func parseEntry(s string) (entry, error) {
	resource, group, ok := strings.Cut(s, "#")
	if !ok || resource == "" || group == "" || strings.ContainsAny(group, "#,") {
		return entry{}, fmt.Errorf("%q is not of the form resource#group; separate several entries with semicolons, as in %s",
			s, DefaultResourceGroups)
	}
	if err := checkLabel(group); err != nil {
		return entry{}, fmt.Errorf("invalid group name in %q: %w", s, err)
	}
	return entry{resource, group}, nil
}

// isPlain reports whether s has only characters that are safe in the text form of a Table (see Table.String).
func isPlain(s string) bool {
	return strings.IndexFunc(s, func(r rune) bool {
		return !isLowerAlnum(r) && (r < 'A' || r > 'Z') && !strings.ContainsRune("._-~:@+/", r)
	}) < 0
}

func isLowerAlnum(r rune) bool { return '0' <= r && r <= '9' || 'a' <= r && r <= 'z' }

// checkLabel returns an error unless s is a lower-case DNS label.
func checkLabel(s string) error {
	isInvalid := func(r rune) bool { return !isLowerAlnum(r) && r != '-' }
	if s == "" || len(s) > maxLabelBytes || strings.IndexFunc(s, isInvalid) >= 0 || s[0] == '-' || s[len(s)-1] == '-' {
		return fmt.Errorf("%q is not a valid name; use up to %d lower-case letters, digits and hyphens, with no hyphen at either end", s, maxLabelBytes)
	}
	return nil
}

// checkDomain returns an error unless s is a dot-separated sequence of lower-case DNS labels.
func checkDomain(s string) error {
	if len(s) > maxDomainBytes {
		return fmt.Errorf("the name is longer than %d characters", maxDomainBytes)
	}
	for label := range strings.SplitSeq(s, ".") {
		if err := checkLabel(label); err != nil {
			return err
		}
	}
	return nil
}
