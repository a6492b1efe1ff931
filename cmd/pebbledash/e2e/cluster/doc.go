// Package cluster tests clusters the way operators use them: members are added, removed, moved, lost and replaced.
// It has only tests. Most are scripts in testdata, which consist mainly of command lines for the real
// etcdctl; TestScripts documents all commands.
//
//	script_test.go    runs the scripts
//	session_test.go   the members and their processes
//	etcdctl_test.go   runs etcdctl, and masks output that differs from run to run
//	handover_test.go  how fast a leader is replaced after SIGTERM
//	waits_test.go     writes while the leader is paused, stopped or removed
//	oneway_test.go    members that can connect in one direction only
//	certs_test.go     certificates for members
//
// The same scripts run against etcd, and must produce the same output:
//
//	go test ./cmd/pebbledash/e2e/cluster -count=1
//	PEBBLEDASH_CONFORMANCE_TARGET=etcd go test ./cmd/pebbledash/e2e/cluster -count=1
//	go test ./cmd/pebbledash/e2e/cluster -count=1 -run 'TestScripts/learner' -v
//	go test ./cmd/pebbledash/e2e/cluster -count=1 -run 'TestScripts/learner' -args -rewrite
//
// If a script's name begins with "pebbledash", the script covers features that etcd does not have.
package cluster
