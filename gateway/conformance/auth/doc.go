// Package auth compares the server with etcd when authentication is on: which caller may call which
// method, and which error a refused caller gets.
//
// testdata/matrix.txt has every RPC with every kind of caller: without a token, with an invalid one, with the wrong
// roles, with the right role, as root, and with certificates. testdata/jwt.txt covers tokens that are signed elsewhere,
// and testdata/session.txt is a session with the real etcdctl. The expected output in these files was recorded from
// etcd 3.7.4. The tests compare it with the output of the program that server.Resolve selects:
//
//	PEBBLEDASH_CONFORMANCE_TARGET=etcd go test ./gateway/conformance/auth -rewrite
//	go test ./gateway/conformance/auth
package auth
