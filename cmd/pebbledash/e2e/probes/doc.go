// Package probes tests that /livez, /readyz and /health answer as docs/http.md says. Each test puts a member into some
// condition, such as having lost its quorum. It then checks the answers to health probes and to client requests. The
// package has only tests, most of which also run against etcd:
//
//	PEBBLEDASH_CONFORMANCE_TARGET=etcd go test ./cmd/pebbledash/e2e/probes
package probes
