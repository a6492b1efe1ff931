// Package preflight finds out what the conversion of a running etcd would meet, for "pebbledash check".
//
//	manifest.go  etcd's command line, from a manifest
//	survey.go    reads the cluster
//	peers.go     reaches the peer URLs, and compares the members
//	dryrun.go    runs the converter on this machine's directory
//	volumes.go   finds missing volumes, and tries the file systems
//	findings.go  judges the result
//	pause.go     estimates how long clients wait
//
// It changes nothing, and reports no stored value. Its functions may be called concurrently.
package preflight
