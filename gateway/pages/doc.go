// Package pages routes the plain HTTP requests of a listener, and serves etcd's small pages: /version, /metrics,
// /debug/vars and /debug/pprof. Package gateway creates one [Mux] for the client ports and one for the metrics
// listeners. gateway/health, gateway/jsonapi and gateway/serving add their pages to them. docs/http.md lists all
// pages.
//
// A Mux may serve requests concurrently, once all pages are added.
package pages
