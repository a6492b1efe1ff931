// Package crash kills a real server with SIGKILL under load, restarts it on the same data, and compares
// its contents with the responses that clients received. It has only tests.
//
//	main_test.go      the binary under test, the number of kills, and the seed
//	session_test.go   the rounds: load, kill, start, verify
//	cluster_test.go   a cluster that grows and shrinks between kills of all its members
//	task_test.go      operations to interrupt: compaction, snapshot, backup, shutdown
//	writer_test.go    the load: random requests of several clients
//	client_test.go    sends one request and records the response
//	op_test.go        requests and responses
//	ledger_test.go    all responses that clients have received
//	watcher_test.go   watches that continue across all kills
//	history_test.go   every revision's events, as watchers received them
//	model_test.go     the states of all keys, derived from these events
//	checker_test.go   compares the responses, the events and the model
//	verify_test.go    compares the restarted server with the model
//	killhistory_test.go
//	                  kills a member while it changes its database of old versions (storage/history)
//	faulty_test.go    faulty histories that the checker must reject
//	report_test.go    the summary at the end of a run
//
// To run it:
//
//	make kill                                                       kills a server 50 times, a cluster 16 times
//	PEBBLEDASH_KILLS=500 go test ./cmd/pebbledash/e2e/crash -count=1 -v -timeout 1h
//	PEBBLEDASH_SEED=7 ...                                           repeats the load of seed 7
//	PEBBLEDASH_CONFORMANCE_TARGET=etcd ...                          tests the real etcd, which must pass
//	PEBBLEDASH_BINARY=/path/of/a/pebbledash ...                     tests another build
//	... -artifacts -outputdir /tmp                                  keeps the data directory and the log
//
// Every value that is written is unique and names its request, so each revision can be traced to the one
// request that made it. The tests check these rules:
//
//  1. An acknowledged write is stored unaltered, at the revision that its response gave. A write that changes nothing
//     creates no revision.
//  2. An unacknowledged write is applied once and completely, or not at all. If it is absent when the restarted server
//     first answers, it never appears later.
//  3. No revision is used twice. Only a kill may leave a gap in the revisions. The gap must lie above every revision
//     that a client saw before the kill.
//  4. A response is correct at the revision in its header. That revision is at least as new as
//     any that a client had seen before the request was sent.
//  5. A watcher gets every event of its keys exactly once, in order, in whole revisions. It
//     gets no event at or below the revision of an earlier progress notification.
//  6. A kill does not change the contents of old revisions, and compacted revisions stay compacted. The tests check
//     this with ranges, a watch and HashKV.
//  7. A granted lease exists until it is revoked or its TTL has passed.
//     All its keys are then deleted in one revision.
//  8. After the server has logged "ready", it returns no errors until the kill.
//  9. Once a member has responded at a revision, it never shows an older state, not even to
//     serializable reads or new watches.
//
// In a cluster, the clients use a single member, and all these rules apply to that member. A leader change relaxes two
// of them: it may leave a gap in the revisions (rule 3), and may cause errors (rule 8).
//
// NB: these tests cannot detect a missing sync, because a killed process loses nothing that it has handed to
// the kernel. The tests of storage/group check that writes are synced before they are acknowledged. Those tests
// use file systems that lose unsynced data.
package crash
