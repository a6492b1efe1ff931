// Package faults runs a cluster of real processes on networks and disks that fail, while clients write, read and watch.
// It then checks all responses. The package contains only tests, which run unchanged on Pebbledash and on etcd.
//
//	main_test.go        flags, and one test for each fault
//	fault_test.go       the faults: how each begins, lasts and ends
//	degraded_test.go    faults during which every group must keep serving
//	stage_test.go       rare operations: restores, membership changes, ...
//	interruption_test.go  failures in the middle of those operations
//	logscanner_test.go  reads the members' logs and metrics
//	session_test.go     one run of a cluster under load and under one kind of fault
//	cluster_test.go     members: start, kill, pause, replace
//	network_test.go     a namespace for each member, and links that can be cut one way
//	delay_test.go       delays the packets between members
//	namespace_test.go   runs a function in a network namespace
//	disk_test.go        disks that are slow, hang, or are full
//	clocks_test.go      members whose clocks are skewed
//	harness_test.go     tests of the network and the disks
//	load_test.go        the load: random requests over keys of several groups
//	client_test.go      sends one request and records its outcome
//	watcher_test.go     long-lived watches, resumed watches, and watches from old revisions
//	report_test.go      the summary at the end of a run
//
// # The checker
//
// The package cmd/pebbledash/e2e/internal/checker checks that the history is strictly serializable. The final list of
// events comes from a watch at each member, and all members must agree on it. That watch cannot read compacted
// revisions. For those, the test uses the events that a watch received before the compaction.
//
// # The faults
//
// A session is one run of a cluster under one kind of fault. Some sessions keep the raft logs very short, so that a
// member needs a snapshot after a brief absence. The -short-logs flag shortens the logs in all sessions.
//
// Some faults start a rare operation and then interrupt it. These operations are restores, startups, shutdowns,
// membership changes, compactions, snapshots and backups. An interruption may come too late, after the operation has
// finished. A session passes only if each of its operations was interrupted at least once while it was running. The
// last table of the report counts these interruptions.
package faults
