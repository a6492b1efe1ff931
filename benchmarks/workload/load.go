package workload

import (
	"fmt"
	"slices"
	"strings"
)

// Load describes one kind of request with one value size.
type Load struct {
	// Name is a short identifier without spaces. Title is a human-readable description.
	Name, Title string
	// Writes is set if the load's requests are writes, each of which creates one revision.
	Writes bool

	kind       kind
	valueBytes int
	// resources lists the Kubernetes resources that the keys are spread over. If it is empty, all keys share one
	// resource.
	resources []string
}

type kind int

const (
	put kind = iota
	txn
	get
	serializableGet
)

// readValueBytes is the size of the values that Prepare puts.
const readValueBytes = 1 << 10

// Loads are the loads for a single member. The reads come last, so that they run on a store that
// has been written to.
var Loads = []Load{
	{Name: "put256", Title: "put, 256 B", Writes: true, kind: put, valueBytes: 256},
	{Name: "put1k", Title: "put, 1 KiB", Writes: true, kind: put, valueBytes: 1 << 10},
	{Name: "txn1k", Title: "Kubernetes txn (if MOD=N then PUT else RANGE), 1 KiB", Writes: true, kind: txn, valueBytes: 1 << 10},
	{Name: "get1k", Title: "get, linearizable, 1 KiB", kind: get, valueBytes: readValueBytes},
	{Name: "get1k-serializable", Title: "get, serializable, 1 KiB", kind: serializableGet, valueBytes: readValueBytes},
}

// Grouped lists the loads that spread their writes evenly over four raft groups. They write config maps, events, leases
// and pods.
var Grouped = []Load{
	{
		Name: "put256-groups", Title: "put, 256 B, keys of four groups",
		Writes: true, kind: put, valueBytes: 256, resources: groupedResources,
	},
	{
		Name: "put1k-groups", Title: "put, 1 KiB, keys of four groups",
		Writes: true, kind: put, valueBytes: 1 << 10, resources: groupedResources,
	},
	{
		Name: "txn1k-groups", Title: "Kubernetes txn, 1 KiB, keys of four groups",
		Writes: true, kind: txn, valueBytes: 1 << 10, resources: groupedResources,
	},
}

// groupedResources has one resource from each raft group. "configmaps" is in core.
var groupedResources = []string{"configmaps", "events", "leases", "pods"}

// Large lists the loads with unusually large values, like a large config map or custom resource. They run only if
// the -loads flag names them.
var Large = []Load{
	{Name: "put16k", Title: "put, 16 KiB", Writes: true, kind: put, valueBytes: 16 << 10},
	{Name: "put100k", Title: "put, 100 KiB", Writes: true, kind: put, valueBytes: 100 << 10},
	{Name: "put1m", Title: "put, 1 MiB", Writes: true, kind: put, valueBytes: 1 << 20},
}

// All returns every benchmark load, including those that do not run by default.
func All() []Load { return slices.Concat(Loads, Large, Grouped) }

// Reads reports whether any of the loads reads keys. If so, the caller must first create the keys with [Prepare].
func Reads(loads []Load) bool {
	return slices.ContainsFunc(loads, func(l Load) bool { return !l.Writes })
}

// folders returns a key prefix for each of the load's resources, such as "/registry/pods/benchmark/".
func (l Load) folders() []string {
	if len(l.resources) == 0 {
		return []string{"/registry/benchmark/"}
	}
	var folders []string
	for _, r := range l.resources {
		folders = append(folders, "/registry/"+r+"/benchmark/")
	}
	return folders
}

// ParseLoads returns the loads with the given comma-separated names.
func ParseLoads(names string) ([]Load, error) {
	return Pick("load", All(), func(l Load) string { return l.Name }, names)
}

// Names returns the names of loads, separated by commas.
func Names(loads []Load) string { return NamesOf(loads, func(l Load) string { return l.Name }) }

// Pick returns the elements with the given comma-separated names. The noun, such as "load", is used in error messages.
func Pick[T any](noun string, all []T, nameOf func(T) string, names string) (picked []T, err error) {
	for name := range strings.SplitSeq(names, ",") {
		i := slices.IndexFunc(all, func(one T) bool { return nameOf(one) == name })
		if i < 0 {
			return nil, fmt.Errorf("unknown %s %q; choose from %s", noun, name, NamesOf(all, nameOf))
		}
		picked = append(picked, all[i])
	}
	return picked, nil
}

// NamesOf returns the names of the elements, separated by commas.
func NamesOf[T any](all []T, nameOf func(T) string) string {
	names := make([]string, len(all))
	for i, one := range all {
		names[i] = nameOf(one)
	}
	return strings.Join(names, ",")
}
