package route

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/pebbledash/pebbledash/pkg/flagtext"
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
	t, _, err := ParseWithWarnings(resourceGroups, etcdPrefix)
	return t, err
}

// ParseWithWarnings is like [Parse], and also warns of names that probably match no keys.
func ParseWithWarnings(resourceGroups, etcdPrefix string) (_ *Table, warnings []string, _ error) {
	pattern, err := ParsePattern(etcdPrefix)
	if err != nil {
		return nil, nil, err
	}
	entries, err := parseEntries(resourceGroups)
	if err == nil {
		entries, warnings, err = resolveRoutes(entries)
	}
	var t *Table
	if err == nil {
		t, err = tableOf(entries, pattern)
	}
	if err == nil {
		return t, warnings, nil
	}
	// A cluster that was created with this flag must still start.
	if literal, ok := parseLiteral(resourceGroups, pattern); ok {
		return literal, []string{fmt.Sprintf("singular and short names match no keys of Kubernetes, because %v", err)}, nil
	}
	return nil, nil, fmt.Errorf("--resource-groups: %w", err)
}

// IsLiteralFor reports whether t differs from the table of resourceGroups only because it takes each name literally, as
// [PathOf] does. Some clusters have stored such a table: for them pod#pods routes the keys below /registry/pod/.
func (t *Table) IsLiteralFor(resourceGroups string) bool {
	literal, ok := parseLiteral(resourceGroups, Prefix(t.prefix))
	intended, err := Parse(resourceGroups, t.prefix)
	return ok && literal.Equal(t) && err == nil && !intended.Equal(t)
}

func parseLiteral(resourceGroups string, pattern Prefix) (_ *Table, ok bool) {
	entries, err := parseEntries(resourceGroups)
	groupOf := map[string]string{}
	for i := range entries {
		e := &entries[i]
		if e.Path, err = PathOf(e.Resource); err != nil || cmp.Or(groupOf[e.Path], e.Value) != e.Value {
			return nil, false
		}
		groupOf[e.Path] = e.Value
	}
	if err != nil {
		return nil, false
	}
	t, err := tableOf(entries, pattern)
	return t, err == nil
}

func tableOf(entries []entry, pattern Prefix) (*Table, error) {
	byName := map[string][]string{}
	for _, e := range entries {
		if at := pattern.Root() + e.Path; e.Value != CoreName {
			byName[e.Value] = append(byName[e.Value], at, at+"/")
		}
	}
	if len(byName) > MaxGroups-1 {
		return nil, fmt.Errorf("%d groups are named, but at most %d are allowed besides core; put several resources into one group", len(byName), MaxGroups-1)
	}
	if len(byName) == 0 {
		return CoreOnly(), nil
	}
	var groups []groupRoutes
	for i, name := range slices.Sorted(maps.Keys(byName)) {
		id := mvcc.CoreGroup + 1 + mvcc.GroupID(i)
		slices.Sort(byName[name])
		groups = append(groups, groupRoutes{Group{id, name}, slices.Compact(byName[name])})
	}
	return build(string(pattern), groups)
}

// entry is one resource#group pair of --resource-groups.
type entry = Assignment[string]

// parseEntries splits --resource-groups into its entries.
func parseEntries(value string) (entries []entry, _ error) {
	items, err := flagtext.ParseItems(value)
	if err != nil {
		return nil, err
	}
	for _, item := range items {
		if item.Name == "" || item.Value == "" || strings.Contains(item.Value, "#") {
			return nil, fmt.Errorf("%q is not of the form resource#group; separate several entries with semicolons, as in %s",
				item.Text, DefaultResourceGroups)
		}
		if err := checkLabel(item.Value); err != nil {
			return nil, fmt.Errorf("invalid group name in %q: %w", item.Text, err)
		}
		entries = append(entries, entry{Text: item.Text, Resource: item.Name, Value: item.Value})
	}
	return entries, nil
}

// resolveRoutes is like [ResolveAll], but keeps the meaning of each flag with which a cluster may have been created.
// So it never takes a part of a custom resource's name for a version. And if two names of a resource differ for
// [PathOf], the one that PathOf understands wins, or else the first. The other one is taken literally.
func resolveRoutes(list []entry) (resolved []entry, warnings []string, err error) {
	// Take the literal names first, so that they win.
	var first, later []entry
	for _, e := range list {
		if e.Path, err = Resolve(e.Resource); err != nil {
			return nil, nil, err
		}
		if other, _ := Resolve(WithoutVersion(e.Resource)); other != e.Path && other != "" {
			warnings = append(warnings, fmt.Sprintf("%q matches only keys below <etcd-prefix>/%s/; unless the API group's name "+
				"begins with a version, write %s", e.Resource, e.Path, KubectlName(other)))
		} else if err := checkKnown(e.Path); err != nil {
			warnings = append(warnings, fmt.Sprintf("%q %v", e.Resource, err))
		}
		if literal, err := PathOf(e.Resource); err == nil && literal != e.Path {
			later = append(later, e)
		} else {
			first = append(first, e)
		}
	}
	for _, e := range slices.Concat(first, later) {
		if i := indexOfPath(resolved, e.Path); i >= 0 && resolved[i].Value != e.Value {
			literal, err := PathOf(e.Resource)
			winnerLiteral, winnerErr := PathOf(resolved[i].Resource)
			if err == nil && winnerErr == nil && literal != winnerLiteral && literal != e.Path {
				warnings = append(warnings, fmt.Sprintf("%s is ignored, because %s also names the resource %s; remove one of the two",
					e.Text, resolved[i].Text, KubectlName(e.Path)))
				e.Path = literal
			}
		}
		resolved = assign(resolved, e)
	}
	return resolved, warnings, nil
}

// isPlain reports whether s has only characters that are safe in the text form of a Table (see Table.String).
func isPlain(s string) bool {
	return strings.IndexFunc(s, func(r rune) bool {
		return !isLowerAlnum(r) && (r < 'A' || r > 'Z') && !strings.ContainsRune("._-~:@+/", r)
	}) < 0
}

func isLowerAlnum(r rune) bool { return ('0' <= r && r <= '9') || ('a' <= r && r <= 'z') }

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
