package route

import (
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// maxTextBytes limits the length of an encoded [Table], so that it fits into the data directory's VERSION file.
const maxTextBytes = 32 << 10

// A routing [Table] is encoded as one line of space-separated fields, for example:
//
//	etcd-prefix=/registry core=1 events=2:/registry/events,/registry/events/
//
// The etcd-prefix field is for information only, unless it is a pattern: then every KEY begins with it.
// The field "core=1" is constant. Each further field describes one group, as
// NAME=ID:KEY,KEY,... The groups are listed in ascending order of ID, and each ID is 2 or greater. A KEY that ends in a
// slash stands for all keys with that prefix.
//
// Each group's keys are listed in byte order. Each table has exactly one encoding. As a special case, a table without
// routes omits the etcd-prefix field. The encoding is part of the file format, and should not be changed.
const (
	prefixField = "etcd-prefix="
	coreField   = CoreName + "=1"
)

// String returns the table as text that [Decode] understands.
func (t *Table) String() string { return t.text }

func encode(prefix string, groups []groupRoutes) string {
	if len(groups) == 0 {
		return coreField
	}
	var b strings.Builder
	b.WriteString(prefixField + prefix + " " + coreField)
	for _, g := range groups {
		fmt.Fprintf(&b, " %s=%d:%s", g.Name, g.ID, strings.Join(g.names, ","))
	}
	return b.String()
}

// Decode parses the result of [Table.String]. An empty text yields a table without routes. Data directories from before
// routing was added have an empty text.
func Decode(text string) (*Table, error) {
	t, err := decode(text)
	if err != nil {
		return nil, fmt.Errorf("cannot parse the key-to-group assignment %q: %w", text[:min(len(text), 200)], err)
	}
	return t, nil
}

func decode(text string) (*Table, error) {
	if text == "" || text == coreField {
		return CoreOnly(), nil
	}
	if len(text) > maxTextBytes {
		return nil, fmt.Errorf("the routing table is too long: %d bytes, limit %d", len(text), maxTextBytes)
	}
	fields := strings.Split(text, " ")
	prefix, ok := strings.CutPrefix(fields[0], prefixField)
	if !ok || len(fields) < 3 || fields[1] != coreField {
		return nil, fmt.Errorf("the routing table must have the form \"%s<prefix> %s <group>...\"",
			prefixField, coreField)
	}
	if normal, err := ParsePattern(prefix); err != nil || string(normal) != prefix {
		return nil, fmt.Errorf("%q is not a valid key prefix", prefix)
	}
	var groups []groupRoutes
	last := mvcc.CoreGroup
	names := map[string]bool{CoreName: true}
	for _, field := range fields[2:] {
		g, err := decodeGroup(field, Prefix(prefix))
		if err != nil {
			return nil, fmt.Errorf("%q: %w", field, err)
		}
		if g.ID <= last || names[g.Name] {
			return nil, fmt.Errorf("raft group %q is listed twice or out of order", field)
		}
		last = g.ID
		names[g.Name] = true
		groups = append(groups, g)
	}
	t, err := build(prefix, groups)
	if err == nil && t.text != text {
		err = fmt.Errorf("the list of raft groups is not in canonical form: want %q", t.text)
	}
	return t, err
}

func decodeGroup(field string, prefix Prefix) (groupRoutes, error) {
	name, rest, _ := strings.Cut(field, "=")
	number, list, ok := strings.Cut(rest, ":")
	if !ok {
		return groupRoutes{}, errors.New("expected a raft group in the form name=number:keys")
	}
	if err := checkLabel(name); err != nil {
		return groupRoutes{}, err
	}
	id, err := strconv.ParseUint(number, 10, 16)
	if err != nil || id > MaxGroups {
		return groupRoutes{}, fmt.Errorf("%q is not a group ID", number)
	}
	names := strings.Split(list, ",")
	for i, n := range names {
		below, isBelow := strings.CutPrefix(n, prefix.Root())
		if prefix.IsPattern() && (!isBelow || below == "") {
			return groupRoutes{}, fmt.Errorf("key %q is not below the pattern %s", n, prefix)
		}
		if !strings.HasPrefix(n, "/") || !isPlain(below) || (i > 0 && names[i-1] >= n) {
			return groupRoutes{}, fmt.Errorf("invalid key %q: a group's keys must start with a slash, "+
				"be in ascending order, and contain only letters, digits and these characters: ._-~:@+/", n)
		}
	}
	return groupRoutes{Group{mvcc.GroupID(id), name}, names}, nil
}
