// Package pages routes the plain HTTP requests of a listener. It also serves etcd's small pages: /version, /metrics,
// /debug/vars and /debug/pprof. docs/http.md lists all pages.
//
// Package gateway creates one [Mux] for the client ports and another for the metrics listeners. More pages come from
// gateway/admission, gateway/serving/health, gateway/serving/jsonapi and gateway/serving.
//
// Add all pages first. After that, a Mux may serve requests concurrently.
package pages
