// Package outage kills all members of a cluster at once, like a power cut in a rack, while the cluster grows and takes
// writes. It has only tests.
//
// Each round runs a new cluster of real processes. Three members form the cluster. Two more are added, either as voters
// or as learners that are then promoted. Clients write all the time. At a random moment all members get SIGKILL. In
// some rounds, a minority is killed a little before the rest. In some rounds, the kill comes during or just after a
// membership change. Then the members restart in random order, and some stay down. Each round checks these rules:
//
//  1. Without a majority there is no leader, and no linearizable read is answered.
//  2. With any majority there is a leader.
//  3. Every acknowledged write is present, with the same value and revision.
//  4. No member exits by itself.
//
// Unsynced writes survive SIGKILL, so this test is weaker than a power cut.
//
//	go test ./cmd/pebbledash/e2e/outage -count=1 -v -args -rounds=100 -programs=today
//	PEBBLEDASH_SEED=7 go test ./cmd/pebbledash/e2e/outage -count=1 -v -args -rounds=1
//
// The -programs flag selects one or more builds to test:
//
//   - "today" is the current code.
//   - "released" is the release at commit c6eac26.
//   - "upgraded" runs that release before the kill, and the current code afterwards. In this case, a leader is required
//     only once all members are running.
//
// The files are:
//
//	main_test.go     flags, the main loop, and the summary of results
//	round_test.go    the events of a round
//	cluster_test.go  the members' processes, and which members form a majority
//	writer_test.go   clients, and their acknowledged writes
package outage
