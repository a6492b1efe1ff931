package workload

import (
	"fmt"
)

// Population describes a set of keys that are spread over a number of resources.
type Population struct {
	Keys, ValueBytes int
	// Resources is the number of resources. If it is 0, all keys share the default resource.
	Resources int
}

// Resource returns the name of resource number i.
func Resource(i int) string { return fmt.Sprintf("resource%02d", i) }

// populationFolder is the folder that holds the keys of a [Population], as in /registry/benchmark/population/00000042.
const populationFolder = "population"

// Key returns key i.
func (p Population) Key(i int) []byte {
	folders := Load{resources: p.resources()}.folders()
	return fmt.Appendf(nil, "%s%s/%0*d", folders[i%len(folders)], populationFolder, keyDigits, i)
}

func (p Population) resources() []string {
	var names []string
	for i := range p.Resources {
		names = append(names, Resource(i))
	}
	return names
}

// Loads returns two loads on random keys of the population: one writes, and the other reads. Before running them,
// create the keys with fill.Run and p.Key.
func (p Population) Loads() (putLoad, getLoad Load) {
	l := Load{valueBytes: p.ValueBytes, keys: p.Keys, folder: populationFolder, resources: p.resources()}
	putLoad, getLoad = l, l
	putLoad.Name, putLoad.Writes, putLoad.kind = "put", true, put
	getLoad.Name, getLoad.kind = "get", get
	return putLoad, getLoad
}
