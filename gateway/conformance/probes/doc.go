// Package probes puts members into the states of the table of probes in docs/http.md, and asks them
// as a kubelet and a client do. It has tests only. They also run on etcd:
//
//	PEBBLEDASH_CONFORMANCE_TARGET=etcd go test ./gateway/conformance/probes
package probes
