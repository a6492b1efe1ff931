package rows

import "strings"

// pages returns the rows of HTTP's pages. In a path, $REVISION stands for the store's Revision.
func pages() (all []*Row) {
	add := func(kind Row, paths ...string) {
		for _, path := range paths {
			r := kind
			r.Name = "page " + strings.NewReplacer("/registry/", "", "/apis/pebbledash.github.io/v1alpha1", "API").Replace(path)
			r.Page = path
			all = append(all, &r)
		}
	}
	const api = "/apis/pebbledash.github.io/v1alpha1/"
	pod := string(podKey(0))
	thing := string(thingKey(0))
	add(Row{}, "/health", "/livez", "/readyz", "/version", "/metrics", "/debug/vars")
	add(Row{IsOwn: true},
		"/apis", "/openapi/v2", "/statusz", api+"clustermembers", api+"controlplanes", api+"raftgroups", api+"storedresources",
		api+"namespaces/ns-0003/objectversions?fieldSelector=resource=pods", api+"namespaces/default/objectversions?limit=1",
		"/console/", "/console/state", "/console/console.css", "/console/console.js", "/console/icon.svg", "/console/store", "/console/planes",
		"/console/keys?prefix="+events+"ns-0003/", "/console/object?key="+pod, "/console/object?key="+thing,
		"/console/versions?key="+pod, "/console/versions?key="+thing, "/console/diff?key="+pod, "/console/diff?key="+thing,
		"/console/changed?of=ns-0000&from=$REVISION", "/console/live?prefix="+pods, "/console/live/changes?prefix="+pods)
	add(Row{IsOwn: true, Grows: true}, "/console/find?q=item-777", "/console/keys?prefix=/registry/", "/console/changed?of=/registry/&from=$REVISION")
	add(Row{IsOwn: true, Waits: true}, api+"raftgroups?watch=true")
	return all
}
