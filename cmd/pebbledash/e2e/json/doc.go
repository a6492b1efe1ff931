// Package json tests the JSON API with the scripts in testdata. Each script lists requests and their expected
// responses.
//
// With PEBBLEDASH_CONFORMANCE_TARGET=etcd the scripts run against etcd (see package server), and -rewrite records
// etcd's responses.
package json
