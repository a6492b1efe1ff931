// Package json runs the scripts in testdata, which have requests to the JSON API and their responses. They
// run against the server that package server resolves. With PEBBLEDASH_CONFORMANCE_TARGET=etcd they check
// etcd, and -rewrite records its responses.
package json
