// Package e2e checks from outside that Pebbledash behaves like etcd 3.7.5. The tests run a
// server process and talk to its client port.
//
//	client_*_test.go   the etcd API itself, written like a specification: a
//	                   request, and what etcd answers
//	skips_test.go      the skipped cases, by target, with reasons
//
// The same tests must pass unchanged against the real etcd. If etcd fails one, either the test is wrong, or etcd has a
// bug that skips_test.go lists. See README.md for how to run the tests, and the package pkg/testing/server for how the
// server process is started.
package e2e
