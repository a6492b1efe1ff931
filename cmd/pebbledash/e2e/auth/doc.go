// Package auth compares the server with etcd when authentication is on: which caller may call which
// method, and which error a refused caller gets.
//
// testdata/matrix.txt calls every RPC as every kind of caller: without a token, with an invalid token, with the wrong
// roles, with the right role, as root, and with certificates. testdata/jwt.txt covers tokens that the server did not
// issue itself. testdata/session.txt runs the real etcdctl.
//
// The expected output in these files was recorded from etcd 3.7.5. The first command below records it again, and the
// second tests Pebbledash against it:
//
//	PEBBLEDASH_CONFORMANCE_TARGET=etcd go test ./cmd/pebbledash/e2e/auth -rewrite
//	go test ./cmd/pebbledash/e2e/auth
package auth
