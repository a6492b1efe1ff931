// Package faults runs a cluster of real processes on networks and disks that fail, while clients write, read and watch.
// It then checks all responses. The package contains only tests, which run unchanged on Pebbledash and on etcd.
//
//	main_test.go        flags, and one test for each fault
//	fault_test.go       the faults: how each begins, lasts and ends
//	degraded_test.go    faults during which every group must keep serving
//	stage_test.go       rare operations: restores, membership changes, ...
//	interruption_test.go  failures in the middle of those operations
//	changes_test.go     members are added and removed, step by step
//	outage_test.go      kills and restarts all members after a membership change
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
//	op_test.go          requests and responses
//	recorder_test.go    all requests, with their times
//	watchlog_test.go    a watcher's deliveries
//	finalhistory_test.go  the final history, read by a watch of all keys
//	model_test.go       the specification of the store
//	judge_test.go       checks requests against the final history, in linear time
//	porcupine_test.go   checks the requests again, by searching for a valid order
//	watchjudge_test.go  checks watches against the final history
//	checkers_test.go    faulty histories that the checkers must reject
//	report_test.go      the summary at the end of a run
//
// # The checker
//
// The checker treats the store as one object, which consists of a revision and all keys at that revision. Each change
// creates the next revision, and every response carries its revision. So the order of all answered requests is known.
// Each written value contains the id of its request. So a final watch of the whole history reveals the revision at
// which each unanswered request took effect, if it did. The history is strictly serializable if
//
//  1. each revision results from applying one whole request to the previous revision, and the
//     request's response agrees with that result;
//  2. each acknowledged change has a revision of its own, and an unacknowledged change occurs at most once;
//  3. each read is correct at the revision in its header, or at the revision that it asked for;
//  4. the order of revisions agrees with real time across all members, groups and watchers: if any client
//     has seen a revision, a request that is sent later sees that revision or a newer one.
//
// The final watch cannot read compacted revisions. For those, the checker uses the events that watches received before
// the compaction. All watches must agree on these events.
//
// The checker in judge_test.go checks the history in one pass. Independently, porcupine uses its own model to search
// for a valid order of the same requests. A search that times out is a failure too.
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
//
// Three faults, called outages, check that members remember the cluster's membership after a crash. These faults change
// the membership, kill all members, and restart them in the order in which they were killed. Until a majority is up,
// only serializable reads may be answered. Soon after a majority is up, writes must succeed.
//
// The risky case is a member that is killed when the membership change is in its raft log, but not yet in its database.
// After the restart, this member relies on its saved commit index to apply the change. A session with an outage fault
// must produce this case at least once, except on etcd or with -short-logs.
//
// The load is paused during most membership changes, to test that a member saves its commit index even when no client
// writes afterwards.
package faults
