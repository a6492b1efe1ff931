// Package refusals tests that the same flags admit nobody whom etcd refuses. The package has only tests.
//
// Each draw chooses flags for URLs, TLS, allowed names and revocation, and passes them as flags, variables or a file.
// It starts etcd and Pebbledash with them. Every caller then tries every route at every listener of both: without
// users, with users, and with a damaged revocation list. Pebbledash must refuse what etcd refuses. It must also admit what
// etcd admits, except where it is stricter on purpose.
//
//	go test ./cmd/pebbledash/e2e/refusals -draws 200
//	PEBBLEDASH_SEED=17 go test ./cmd/pebbledash/e2e/refusals -draws 1 -v
package refusals
