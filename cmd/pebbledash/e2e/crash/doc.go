// Package crash kills real servers with SIGKILL under load, restarts them on the same data, and compares their contents
// with the responses that clients received. It has only tests. TestKill kills a single server. TestOutages kills all
// members of a cluster whose members change, like a power cut in a rack.
//
//	main_test.go      the binary under test, the number of kills, and the seed
//	session_test.go   the rounds: load, kill, start, verify
//	task_test.go      operations to interrupt: compaction, snapshot, backup, shutdown
//	writer_test.go    the load: random requests of several clients
//	client_test.go    sends one request and records the response
//	watcher_test.go   watches that continue across all kills
//	ledger_test.go    all responses that clients have received
//	verify_test.go    reads the restarted server, and checks its compactions, hashes and leases
//	report_test.go    the summary at the end of a run
//	rounds_test.go    TestOutages: its flags, rounds and summary
//	scenario_test.go  the changes of members before an outage
//	outage_test.go    plays a scenario, and kills all members
//	restart_test.go   restarts them in stages, and checks what a minority and a majority answer
//	cluster_test.go   the members' processes, and which members form a majority
//	killhistory_test.go
//	                  kills a member while it changes its database of old versions (storage/history)
//
// To run it:
//
//	make kill                                                       kills a server 50 times, a cluster 16 times
//	make outages ROUNDS=100 PROGRAMS=today,upgraded                 only clusters
//	PEBBLEDASH_KILLS=500 go test ./cmd/pebbledash/e2e/crash -count=1 -v -timeout 1h
//	PEBBLEDASH_SEED=7 ...                                           repeats the load of seed 7
//	PEBBLEDASH_CONFORMANCE_TARGET=etcd ...                          tests the real etcd, which must pass
//	PEBBLEDASH_BINARY=/path/of/a/pebbledash ...                     tests another build
//	... -artifacts -outputdir /tmp                                  keeps the data directory and the log
//
// # Rules
//
// Every value that is written is unique and names its request, so each revision can be traced to the one
// request that made it. The tests check these rules:
//
//  1. An acknowledged write is stored unaltered, at the revision that its response gave. A write that changes nothing
//     creates no revision.
//  2. An unacknowledged write is applied once and completely, or not at all. If it is absent when the restarted server
//     first answers, it never appears later.
//  3. No revision is used twice. Only a kill may leave a gap in the revisions. The gap must lie above every revision
//     that a watcher reached before the kill. It can lie below an acknowledged write, which another raft group has taken.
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
// The package cmd/pebbledash/e2e/internal/checker judges all requests and watches at the end of a session. This package
// itself checks errors, compactions, hashes and the list of leases.
//
// # Outages
//
// Each round starts a new cluster, and changes its members under a load that ranges from none to full. All members are
// killed some time after the last change, right after it, or while it is in progress. Often some are killed earlier, and
// the others go on serving. The members then restart in stages: a minority, a majority, the rest. Mostly those that were
// down longest come first; otherwise the order is random. A round of today's program has two such outages.
//
// The load uses a single member, and the rules above apply to that member. A leader change relaxes two of them: it may
// leave a gap in the revisions (rule 3), and may cause errors (rule 8). In addition:
//
//  10. A minority has no leader, and answers no write and no linearizable read.
//  11. Any majority takes writes, and each of its voters has every acknowledged write.
//  12. The cluster lists the voters that the acknowledged changes have made.
//  13. No member exits by itself.
//
// The risky case is a member that is killed when a change of members is in its raft log, but not yet in its database.
// After the restart, this member relies on its saved commit index to apply the change. TestOutages must produce this case
// at least once with today's program, except on etcd or with -short-logs.
//
// The flag -programs selects the builds to test:
//
//   - "today" is the program under test.
//   - "upgraded" runs the previous release before the kill, and today's program afterwards.
//
// NB: these tests cannot detect a missing sync, because a killed process loses nothing that it has handed to
// the kernel. The tests of storage/group check that writes are synced before they are acknowledged. Those tests
// use file systems that lose unsynced data.
package crash
