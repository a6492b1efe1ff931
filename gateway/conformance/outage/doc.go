// Package outage kills all members of a cluster at once, as a power cut of a rack does, while the cluster
// grows and takes writes. It has only tests.
//
// A round is a cluster of its own, of real processes. Three members form it, and two more are added, as
// voters or as learners that are promoted. Clients write all the time. At some moment, which the seed
// chooses, all members are killed (SIGKILL): some a little earlier than the others, or all just after a
// change of members was acknowledged, or during one. Then they are started again in any order, and some
// stay away. A round requires:
//
//  1. Without a majority nobody leads, and no linearizable read is answered.
//  2. With any majority there is a leader.
//  3. Every write that was acknowledged is there, with the same value and revision.
//  4. No member ends by itself.
//
// Writes that are not synced survive SIGKILL, so this is less than a power cut.
//
//	go test ./gateway/conformance/outage -count=1 -v -args -rounds=100 -programs=today
//	PEBBLEDASH_SEED=7 go test ./gateway/conformance/outage -count=1 -v -args -rounds=1
//
// -programs has one or more of: today, the program under test; released, the one of c6eac26; upgraded,
// where the program under test opens the data directories that members of c6eac26 have left when they
// were killed. For upgraded, the second requirement is that there is a leader when all members run.
//
//	main_test.go     flags, rounds and the table
//	round_test.go    the events of a round
//	cluster_test.go  the members, their processes and their votes
//	writer_test.go   clients, and their acknowledged writes
package outage
