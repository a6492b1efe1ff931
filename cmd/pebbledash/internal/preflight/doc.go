// Package preflight finds out what the conversion of a running etcd would meet, for "pebbledash check".
//
//	manifest.go  etcd's command line, from a manifest
//	survey.go    reads the cluster
//	findings.go  judges the result
//
// It writes nothing, and reports no stored value. Its functions may be called concurrently.
package preflight
