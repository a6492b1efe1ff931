package serving

import (
	"net/http"
	"slices"

	"k8s.io/apimachinery/pkg/util/version"
	"k8s.io/apiserver/pkg/server/flagz"
	"k8s.io/apiserver/pkg/server/statusz"
	cliflag "k8s.io/component-base/cli/flag"
	"k8s.io/component-base/compatibility"
)

// component is the program name shown on /flagz and /statusz.
const component = "pebbledash"

// Mux is the router on which pages are installed.
type Mux interface {
	Handle(path string, handler http.Handler)
	// Paths returns the registered paths.
	Paths() []string
}

// InstallPages adds /flagz and /statusz to mux. Call it after adding all other pages, because /statusz lists
// them. /flagz hides the value of each flag that has the annotation "classified".
func InstallPages(mux Mux, flags cliflag.NamedFlagSets, binaryVersion, etcdVersion string) {
	flagz.Install(mux, component, flagz.NamedFlagSetsReader{FlagSets: flags})
	v, err := version.ParseSemantic(binaryVersion)
	if err != nil {
		v = version.MajorMinor(0, 0) // The program was built without make, so it has no version.
	}
	effective := compatibility.NewEffectiveVersionFromString(v.String(), "", "")
	if v, err := version.ParseSemantic(etcdVersion); err == nil {
		effective.SetEmulationVersion(v)
	}
	paths := append(mux.Paths(), statusz.DefaultStatuszPath)
	slices.Sort(paths)
	statusz.Install(mux, component, statusz.NewRegistry(effective, statusz.WithListedPaths(paths)))
}
