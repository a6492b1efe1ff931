// Package probes tests the table of probes in docs/http.md. It puts members into most states that the table lists, and
// sends the requests of a kubelet and of a client. It has only tests, most of which also run against etcd:
//
//	PEBBLEDASH_CONFORMANCE_TARGET=etcd go test ./gateway/conformance/probes
package probes
